"""The routes for maps and values. An entry's version serves as its HTTP ETag."""

import base64
import json
import re
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from typing import Annotated, Any, Literal, NotRequired, TypeVar

import anyio
from fastapi import Header, Path, Query, Response
from typing_extensions import TypedDict

import folkmoot
from folkmoot.gateway.binding import Caller, router_for
from folkmoot.gateway.call import Call
from folkmoot.gateway.feeds import Data, HistorySource, Source
from folkmoot.gateway.leases import named_lease
from folkmoot.gateway.problems import Problem, invalid
from folkmoot.gateway.schemas import (
    Codec,
    Expiry,
    Fence,
    LastEventId,
    Lease,
    Name,
    Value,
    Wait,
    Written,
    parse_fence,
)
from folkmoot.gateway.settings import PAGE_KEYS_MAX
from folkmoot.gateway.streams import EventStream, watch_stream
from folkmoot.gateway.values import ToJson, from_json, loads

maps = router_for("maps")
values = router_for("values")

Key = Annotated[
    str, Path(description="The key. It may contain slashes. In the URL, `,` is the empty key.")
]
_TAG = r'((W/)?"[!#-~]*"|[1-9][0-9]{0,17})'
_VERSION = re.compile(r"[1-9][0-9]{0,17}")
IfMatch = Annotated[
    str | None,
    Header(
        pattern=rf"^(\*|{_TAG}([ \t]*,[ \t,]*{_TAG})*)$",
        description="Write only if the ETag is among these, or with `*` if there is a value.",
    ),
]
IfAbsent = Annotated[Literal["*"] | None, Header(description="Write only if there is no value.")]
IfChanged = Annotated[str | None, Header(description="Return 304 if the ETag is among these.")]
IfValue = Annotated[str | None, Query(description="Delete only if the value equals this JSON.")]
Equals = Annotated[str | None, Query(description="Require, or with `wait` wait for, this JSON.")]
_NOT_MODIFIED: dict[int | str, dict[str, Any]] = {304: {"description": "Not modified"}}
_REPLACE_ATTEMPTS = 100


class Entry(TypedDict):
    """A value, its version, and the seconds until it expires."""

    value: Any
    version: int
    ttl: float | None


class Item(TypedDict):
    """A key and its value. `version` and `ttl` need `versions=true`."""

    key: str
    value: Any
    version: NotRequired[int]
    ttl: NotRequired[float | None]


class Page(TypedDict):
    """Items in key order. Unless `next` is null, pass it as `cursor` to continue."""

    items: list[Item]
    next: str | None
    revision: int


class Deletion(TypedDict):
    """Whether there was a value to delete."""

    deleted: bool


@maps.put("/{name}/keys/{key:path}")
async def set_key(
    call: Caller,
    name: Name,
    key: Key,
    body: Value,
    ttl: Expiry = None,
    fence: Fence = None,
    codec: Codec = None,
    lease: Lease = None,
    if_match: IfMatch = None,
    if_none_match: IfAbsent = None,
) -> Written:
    """Set a key to the body.

    The status is 412 if a condition fails. In If-Match, weak tags match too.
    """
    proxy = call.client.keep_open(call.cluster.map(name, codec=codec))
    owner = await named_lease(call, lease)
    write = partial(proxy.set, key, from_json(body), ttl=ttl, lease=owner, fence=parse_fence(fence))
    return await _set(call, write, partial(proxy.entry, key), if_match, if_none_match)


@maps.get("/{name}/keys/{key:path}", response_model=Entry, responses=_NOT_MODIFIED)
async def get_key(
    call: Caller,
    name: Name,
    key: Key,
    codec: Codec = None,
    wait: Wait = 0,
    equals: Equals = None,
    if_none_match: IfChanged = None,
) -> Entry | Response:
    """Read a key, optionally waiting until it exists or has a value.

    When `wait` is over, the status is 404 if the key is absent, and 412 if it has another value.
    """
    proxy = call.client.keep_open(call.cluster.map(name, codec=codec))
    entry = await _read(call, partial(proxy.entry, key), partial(proxy.wait_for, key), wait, equals)
    if entry is None:
        raise Problem(404, "not_found", f"map {name!r} has no key {key!r}")
    return _entry(call, entry, if_none_match)


@maps.delete("/{name}/keys/{key:path}")
async def delete_key(
    call: Caller,
    name: Name,
    key: Key,
    fence: Fence = None,
    if_value: IfValue = None,
    codec: Codec = None,
    if_match: IfMatch = None,
) -> Deletion:
    """Delete a key.

    The status is 412 if `if_value` or If-Match does not match. Weak tags match too.
    """
    proxy = call.client.keep_open(call.cluster.map(name, codec=codec))
    delete = partial(proxy.delete, key, fence=parse_fence(fence))
    return await _delete(delete, partial(proxy.entry, key), if_match, if_value)


@maps.get("/{name}")
async def list_keys(
    call: Caller,
    name: Name,
    prefix: str = "",
    cursor: Annotated[str, Query(description="The `next` of the previous page.")] = "",
    limit: Annotated[int, Query(ge=1, le=PAGE_KEYS_MAX)] = 100,
    codec: Codec = None,
    versions: Annotated[bool, Query(description="Include each key's version and TTL.")] = False,
) -> Page:
    """Read one page of keys and values. Large values make it shorter than `limit`."""
    proxy = call.cluster.map(name, codec=codec)
    read = _entry_page if versions else _page
    return await read(call.to_json, proxy, prefix, _start_of(cursor), limit)


@maps.get("/{name}/events", response_class=EventStream)
async def watch_map(
    call: Caller,
    name: Name,
    key: str | None = None,
    prefix: str | None = None,
    codec: Codec = None,
    last_event_id: LastEventId = None,
) -> EventStream:
    """Stream `resync` (the first page), `set` and `deleted` events."""
    proxy = call.cluster.map(name, codec=codec)
    watch, to_json = partial(proxy.watch, key=key), call.to_json
    if prefix is not None:
        watch = partial(watch, prefix=prefix)
    change = partial(_key_change, to_json)

    async def first_page() -> tuple[Data, int]:
        page = await _page(to_json, proxy, prefix or "", "", PAGE_KEYS_MAX)
        return dict(page), page["revision"]

    if key is None:
        source = Source(watch, change, first_page)
    else:
        source = Source.of(
            watch, change, lambda found: {"items": _items(to_json, found), "next": None}
        )
    history = partial(proxy._history_page, key, prefix)  # noqa: SLF001 - it exists for this
    source = HistorySource(watch, change, source.read_state, history)
    return watch_stream(call, ("map", name, key, prefix, codec), source, last_event_id)


@values.put("/{name}")
async def set_value(
    call: Caller,
    name: Name,
    body: Value,
    ttl: Expiry = None,
    fence: Fence = None,
    codec: Codec = None,
    lease: Lease = None,
    if_match: IfMatch = None,
    if_none_match: IfAbsent = None,
) -> Written:
    """Set a value to the body."""
    proxy = call.client.keep_open(call.cluster.value(name, codec=codec))
    owner = await named_lease(call, lease)
    write = partial(proxy.set, from_json(body), ttl=ttl, lease=owner, fence=parse_fence(fence))
    return await _set(call, write, proxy.entry, if_match, if_none_match)


@values.get("/{name}", response_model=Entry, responses=_NOT_MODIFIED)
async def get_value(
    call: Caller,
    name: Name,
    codec: Codec = None,
    wait: Wait = 0,
    equals: Equals = None,
    if_none_match: IfChanged = None,
) -> Entry | Response:
    """Read a value, optionally waiting until it is set or equals a given one.

    When `wait` is over, the status is 404 if it is unset, and 412 if it has another value.
    """
    proxy = call.cluster.value(name, codec=codec)
    entry = await _read(call, proxy.entry, proxy.wait_for, wait, equals)
    if entry is None:
        raise Problem(404, "not_found", f"value {name!r} is not set")
    return _entry(call, entry, if_none_match)


@values.delete("/{name}")
async def delete_value(
    call: Caller,
    name: Name,
    fence: Fence = None,
    if_value: IfValue = None,
    codec: Codec = None,
    if_match: IfMatch = None,
) -> Deletion:
    """Unset a value."""
    proxy = call.cluster.value(name, codec=codec)
    delete = partial(proxy.delete, fence=parse_fence(fence))
    return await _delete(delete, proxy.entry, if_match, if_value)


@values.get("/{name}/events", response_class=EventStream)
async def watch_value(
    call: Caller, name: Name, codec: Codec = None, last_event_id: LastEventId = None
) -> EventStream:
    """Stream `resync` (without `value` if it is unset), `set` and `deleted` events."""
    watch, to_json = call.cluster.value(name, codec=codec).watch, call.to_json
    source = Source.of(
        watch,
        partial(_change, to_json),
        lambda found: {"value": to_json(found[""])} if found else {},
    )
    return watch_stream(call, ("value", name, codec), source, last_event_id)


R = TypeVar("R")
_Write = Callable[..., Awaitable[R]]
_Read = Callable[[], Awaitable[folkmoot.Entry[Any] | None]]


async def _set(
    call: Call, write: _Write[int], read: _Read, if_match: str | None, if_none_match: str | None
) -> Written:
    if if_match and if_none_match:
        raise folkmoot.ConditionFailed("If-Match and If-None-Match cannot both hold: send one")
    if if_match:
        revision = await _if_matching(write, read, if_match)
    else:
        revision = await (write(if_version=0) if if_none_match else write())
    call.etag = f'"{revision}"'
    return {"revision": revision}


async def _if_matching(write: _Write[R], read: _Read, if_match: str) -> R:
    """Write if the current version matches the If-Match header.

    Weak ETags match too. The gateway's ETags are exact, but a compressing proxy marks them as weak.
    """
    tags = (tag.removeprefix("W/").strip('"') for tag, _ in re.findall(_TAG, if_match))
    versions = {int(tag) for tag in tags if _VERSION.fullmatch(tag)}
    if len(versions) == 1:
        return await write(if_version=versions.pop())
    for _ in range(_REPLACE_ATTEMPTS):
        if (entry := await read()) is None:
            raise folkmoot.ConditionFailed("If-Match failed: there is no value")
        if if_match != "*" and entry.version not in versions:
            raise folkmoot.ConditionFailed(f'If-Match failed: the ETag is "{entry.version}"')
        with suppress(folkmoot.ConditionFailed):
            return await write(if_version=entry.version)
    raise folkmoot.Overloaded("other clients keep changing the value: retry")


async def _read(
    call: Call,
    read: _Read,
    wait_for: Callable[..., Awaitable[object]],
    wait: float,
    equals: str | None,
) -> folkmoot.Entry[Any] | None:
    """Return the entry, waiting up to `wait` seconds for it to exist and match any `equals`.

    When the wait is over, return None if the entry is absent. Raise ConditionFailed if it exists
    but did not match `equals` in time.
    """
    if not wait and equals is None:
        return await read()
    wanted, end = _json_option("equals", equals), anyio.current_time() + wait
    with call.client.waiters.hold(), call.interruptible():
        while True:
            try:
                value = await wait_for(timeout=max(0, end - anyio.current_time()), **wanted)
            except folkmoot.OperationTimeout:
                break
            # `wait_for` returns no version, so read the entry. Its value may have changed again.
            entry = await read()
            if entry and (not wanted or call.to_json(entry.value) == call.to_json(value)):
                return entry
            if anyio.current_time() >= end:
                break
    if (entry := await read()) and wanted and not _is_same(call, entry.value, wanted["equals"]):
        raise folkmoot.ConditionFailed(f"the value did not equal {equals:.60} within {wait:g} s")
    return entry


def _is_same(call: Call, first: object, second: object) -> bool:
    """Compare two values as JSON text, in which `true` differs from 1."""
    encode = partial(json.dumps, sort_keys=True)
    return encode(call.to_json(first)) == encode(call.to_json(second))


def _json_option(name: str, text: str | None) -> dict[str, Any]:
    """Return the keyword argument for an option that holds a JSON value, if it was given."""
    if text is None:
        return {}
    try:
        document = loads(text.encode())
    except folkmoot.UsageError:
        raise invalid(f"{name} is {text!r:.60}: expected JSON (a string needs quotes)") from None
    return {name: from_json(document)}


async def _delete(
    delete: _Write[object], read: _Read, if_match: str | None, if_value: str | None
) -> Deletion:
    delete = partial(delete, **_json_option("if_value", if_value))
    if if_match is None or if_match == "*":
        deleted = bool(await delete())
    else:
        deleted = bool(await _if_matching(delete, read, if_match))
    if if_value is not None and not deleted:
        raise folkmoot.ConditionFailed(f"the value is absent or not {if_value:.60}: read it again")
    if if_match and not deleted:
        raise folkmoot.ConditionFailed("If-Match failed: there is no value")
    return {"deleted": deleted}


def _entry(call: Call, entry: folkmoot.Entry[Any], if_none_match: str | None) -> Entry | Response:
    call.etag = f'"{entry.version}"'
    if if_none_match and (if_none_match == "*" or call.etag in if_none_match):
        return Response(status_code=304)
    return {"value": call.to_json(entry.value), "version": entry.version, "ttl": entry.ttl}


async def _page(
    to_json: ToJson, proxy: folkmoot.Map[Any], prefix: str, start: str, limit: int
) -> Page:
    page = await proxy.page(prefix=prefix, start=start, limit=limit)
    cursor = None if page.next is None else _cursor_of(page.next)
    return {"items": _items(to_json, page.items), "next": cursor, "revision": page.revision}


async def _entry_page(
    to_json: ToJson, proxy: folkmoot.Map[Any], prefix: str, start: str, limit: int
) -> Page:
    page = await proxy.entry_page(prefix=prefix, start=start, limit=limit)
    items: list[Item] = [
        {"key": key, "value": to_json(one.value), "version": one.version, "ttl": one.ttl}
        for key, one in page.items.items()
    ]
    cursor = None if page.next is None else _cursor_of(page.next)
    return {"items": items, "next": cursor, "revision": page.revision}


def _cursor_of(start: str) -> str:
    """Encode a page's start key in base64, because shells and URL parsers drop its trailing NUL."""
    return base64.urlsafe_b64encode(start.encode()).decode().rstrip("=")


def _start_of(cursor: str) -> str:
    with suppress(ValueError):
        start = base64.urlsafe_b64decode(cursor + "==").decode()
        if _cursor_of(start) == cursor:
            return start
    raise invalid(f"cursor is {cursor!r:.60}: pass a page's `next`, and stop when that is null")


def _items(to_json: ToJson, found: dict[str, Any]) -> list[Item]:
    return [{"key": key, "value": to_json(value)} for key, value in found.items()]


def _change(
    to_json: ToJson, change: folkmoot.Changed[Any] | folkmoot.Deleted[Any]
) -> tuple[str, Data]:
    if isinstance(change, folkmoot.Changed):
        return "set", {"value": to_json(change.value)}
    return "deleted", {"reason": change.reason}


def _key_change(
    to_json: ToJson, change: folkmoot.Changed[Any] | folkmoot.Deleted[Any]
) -> tuple[str, Data]:
    kind, data = _change(to_json, change)
    return kind, {"key": change.key, **data}
