"""Readers for the output of `etcdctl get -w json`, `consul kv export` and Consul's HTTP API."""

from __future__ import annotations

import base64
from collections import Counter
from collections.abc import Iterable, Iterator
from typing import Any

from folkmoot.cli.contents.transfer.readers.source import (
    LineError,
    Member,
    Notify,
    Source,
    json_items,
    json_keys,
)
from folkmoot.core.errors import UsageError

_ETCD_FIELDS = frozenset({"header", "kvs", "count", "more"})
_REMARKS = {
    "lease": "keys with an etcd lease, which will not expire here",
    "flags": "keys with Consul flags, which are not imported",
    "binary": "values that are not UTF-8, which are imported as bytes",
}


def unless_etcd(members: Iterator[Member]) -> Iterator[Member]:
    """Pass on the members of a JSON object. Raises UsageError if it is an etcd dump."""
    held: list[Member] = []
    for member in members:
        held.append(member)
        if member[1] not in _ETCD_FIELDS or len(held) > len(_ETCD_FIELDS):
            break
    else:
        fields = {key: value for _, key, value in held}
        kvs = fields.get("kvs")
        first = kvs[0] if isinstance(kvs, list) and kvs else None
        if _has(fields.get("header"), "cluster_id", "revision") or _has(first, "mod_revision"):
            raise UsageError(
                "the file looks like the output of `etcdctl get -w json`: pass --format etcd to "
                "import its keys, or --format json to import the object as it is"
            )
    yield from held
    yield from members


def _has(record: object, *fields: str) -> bool:
    return isinstance(record, dict) and all(field in record for field in fields)


def etcd_members(source: Source, notify: Notify) -> Iterator[Member]:
    """Yield the keys of a complete etcd range response."""
    fields: dict[str, Any] = {}
    seen = Counter[str]()
    for line, field in json_keys(source):
        if field not in _ETCD_FIELDS:
            raise LineError(line, f"{field!r:.40} is not a field of `etcdctl get -w json`")
        if field == "kvs":
            yield from _entries(json_items(source), seen, is_key_encoded=True)
        else:
            fields[field] = source.value()
    source.expect_end()
    if fields.get("more") or (not seen["key"] and fields.get("count")):
        raise UsageError("the dump is incomplete: run etcdctl without --limit or --count-only")
    if seen["key"] and not seen["value"]:  # etcd also omits a value that is empty
        raise UsageError(
            "no key in the dump has a value: run etcdctl without --keys-only, or add "
            '"value": "" to one key if all are empty'
        )
    _report(seen, notify)


def consul_members(source: Source, notify: Notify) -> Iterator[Member]:
    """Yield the keys of a Consul export, or of `/v1/kv/?recurse`, which capitalizes fields."""
    seen = Counter[str]()
    items = ((line, _lowered(item)) for line, item in json_items(source))
    yield from _entries(items, seen, is_key_encoded=False)
    source.expect_end()
    _report(seen, notify)


def _lowered(item: object) -> object:
    return {name.lower(): one for name, one in item.items()} if isinstance(item, dict) else item


def _entries(
    items: Iterable[tuple[int, Any]], seen: Counter[str], *, is_key_encoded: bool
) -> Iterator[Member]:
    required = ("key",) if is_key_encoded else ("key", "value")
    for line, item in items:
        if not _has(item, *required) or not isinstance(key := item["key"], str):
            raise LineError(line, 'expected an object with a "key" string and a "value"')
        if is_key_encoded and isinstance(key := _decode(line, "key", key), bytes):
            raise LineError(line, f"the key {key!r:.60} is not UTF-8: remove it from the dump")
        value = _decode(line, "value", item.get("value"))
        seen.update(key=1, value="value" in item, binary=isinstance(value, bytes))
        seen.update(field for field in ("lease", "flags") if item.get(field) not in (None, 0, "0"))
        yield line, key, value


def _decode(line: int, field: str, encoded: Any) -> str | bytes:
    try:
        data = base64.b64decode("" if encoded is None else encoded, validate=True)
    except (TypeError, ValueError):
        raise LineError(line, f'"{field}" is {encoded!r:.40}: expected a Base64 string') from None
    try:
        return data.decode()
    except UnicodeDecodeError:
        return data


def _report(seen: Counter[str], notify: Notify) -> None:
    for field, remark in _REMARKS.items():
        if seen[field]:
            notify(f"{remark}: {seen[field]}")
