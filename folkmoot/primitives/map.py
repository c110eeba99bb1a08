"""Map: keys to values, with versions, times to live and watches.

WHAT IT PROMISES. Every change is one entry of the log, so all clients agree on the order of all
changes. The index of the entry is the change's REVISION; that of the entry that set a key last is
the key's VERSION. Reads are linearizable by default. A change that was answered is never lost.

KEYS are str, in the order of their code points. VALUES go through a codec (`_values.py`) and are
bytes to the servers. Too large ones are refused before they are sent.

TIMES TO LIVE count in log time, which stands still while there is no leader: a key never expires
early, and may live longer than said. Expiry is an entry like any other, and watches tell it.

CONDITIONS. `create` and `replace` are tries: they answer None where the map is not as they need it.
`if_version=` is a guard: where the version is another one (0: absent), ConditionFailed is raised,
with the version that there is as its `data`.

LISTING (`keys`, `values`, `items`, `snapshot`) gives the state at ONE revision, also where it takes
many pages. WATCHES miss nothing and repeat nothing; `map_watch.py` says how.

The machine behind it is in `map_machine.py`.
"""

from __future__ import annotations

import inspect
from collections.abc import Awaitable, Callable, Iterable, Mapping
from enum import Enum
from itertools import repeat
from typing import TYPE_CHECKING, Generic, TypeVar, Unpack, overload

import anyio

from folkmoot.core.client.resource import Operation
from folkmoot.core.errors import ConditionFailed, FolkmootError, TooLarge, UsageError, partly_done
from folkmoot.core.types import Duration, integer
from folkmoot.core.usage_hints import instead
from folkmoot.primitives._modify_turns import back_off, turn
from folkmoot.primitives._options import (
    Budget,
    Fence,
    ReadOptions,
    WriteOptions,
    time_to_live,
)
from folkmoot.primitives._proxy import Args, Proxy
from folkmoot.primitives._values import Codec, CodecName, Values
from folkmoot.primitives._watch import BUFFER_EVENTS, Resync, Watch
from folkmoot.primitives.map_listing import Found, MapListing
from folkmoot.primitives.map_machine import (
    ANY,
    CLEAR_KEYS_MAX,
    KEEP,
    MINE,
    PAGE_KEYS_MAX,
    MapMachine,
)
from folkmoot.primitives.map_types import (
    Changed,
    Deleted,
    Entry,
    MapDescription,
    MapSnapshot,
    Range,
    check_key,
)
from folkmoot.primitives.map_watch import MapChange, MapSource

if TYPE_CHECKING:
    from folkmoot.core.client.client import ResourceHandle

__all__ = [
    "Changed",
    "Deleted",
    "Entry",
    "Map",
    "MapChange",
    "MapDescription",
    "MapMachine",
    "MapSnapshot",
    "Resync",
]

V = TypeVar("V")
D = TypeVar("D")

MODIFY_ATTEMPTS = 100
"""Of `modify`, before it gives up on a key that other clients keep changing."""
_FRAME_OVERHEAD_BYTES = 4096


class _Unset(Enum):
    UNSET = 0


_UNSET = _Unset.UNSET


class Deletion(Enum):
    """What the function of `modify` returns to remove the key."""

    DELETE = 0


DELETE = Deletion.DELETE


@instead(
    {
        "x[key]": "await m.get(key)",
        "x[key] =": "await m.set(key, value)",
        "del x[key]": "await m.delete(key)",
        "in": "await m.contains(key)",
        "for": "for key, value in await m.items():",
        "async for": "async with m.watch() as changes:",
        "len": "await m.size()",
        "update": "await m.set_many(values)",
        "setdefault": "await m.create(key, value)",
        "put": "await m.set(key, value)",
        "add": "await m.create(key, value)",
        "remove": "await m.delete(key)",
        "incr": "await cluster.counter(name).add(1)",
    }
)
class Map(Proxy, Generic[V]):
    """A map from str to V.

    Making one does no I/O. Mutations return their revision; where they return something else, it is
    in `revision` as well. An operation that is cancelled, or runs out of time, may have been sent
    and applied all the same; nothing is ever applied twice.

    Any operation may raise ResourceDeleted, ResourceTypeError and ClosedError (not applied), and,
    when the session is lost, SessionExpired (not applied) or OutcomeUnknown (perhaps applied).
    """

    def __init__(
        self,
        resource: ResourceHandle,
        type: type[V] | object = None,
        *,
        codec: CodecName | Codec[V] = "msgpack",
    ) -> None:
        super().__init__(resource)
        client = resource.client
        self._values: Values[V] = Values(
            type,
            codec,
            bytes_max=lambda: client.limits.value_bytes_max,
            where=f"{resource.type_name} {resource.name!r}, key",
        )

    @property
    def revision(self) -> int:
        """The greatest revision of what was changed through this object: for `at_least=`."""
        return self._revision

    # Mutations

    async def set(
        self,
        key: str,
        value: V,
        *,
        ttl: Duration | None = None,
        if_version: int | None = None,
        owned: bool = False,
        **options: Unpack[WriteOptions],
    ) -> int:
        """Set a key, for `ttl` or for ever; return the revision. Watches hear Changed.

        With `owned`, it is deleted when this client's session ends, whoever sets it meanwhile.

        Raises ConditionFailed (not applied) where `if_version` is not the key's version, 0 being
        that of an absent one, and where another session owns the key that is to be `owned`.
        """
        wanted = ANY if if_version is None else integer(if_version, "if_version", 0)
        data = self._values.encode(self._key(key), value)
        args = key, data, time_to_live(ttl), wanted
        if owned:
            return await self._change(MapMachine.set, *args, MINE, **options)
        return await self._change(MapMachine.set, *args, **options)

    async def get_and_set(
        self, key: str, value: V, *, ttl: Duration | None = None, **options: Unpack[WriteOptions]
    ) -> V | None:
        """Set a key; return what it was before, or None. Watches hear Changed.

        Raises DecodeError (applied) where that is nothing that the codec knows.
        """
        data = self._values.encode(self._key(key), value)
        args = (key, data, time_to_live(ttl))
        revision, before = await self._write(MapMachine.get_and_set, *args, **options)
        self._revision = max(self._revision, revision)
        return None if before is None else self._values.decode(key, before)

    async def create(
        self,
        key: str,
        value: V,
        *,
        ttl: Duration | None = None,
        owned: bool = False,
        **options: Unpack[WriteOptions],
    ) -> int | None:
        """Set a key that is absent; return the revision, or None where it is there.

        With `owned`, it is deleted when this client's session ends.
        """
        data = self._values.encode(self._key(key), value)
        args = key, data, time_to_live(ttl)
        if owned:
            return await self._try(MapMachine.create, *args, MINE, **options)
        return await self._try(MapMachine.create, *args, **options)

    async def replace(
        self,
        key: str,
        value: V,
        *,
        if_value: V | _Unset = _UNSET,
        ttl: Duration | None = None,
        **options: Unpack[WriteOptions],
    ) -> int | None:
        """Set a key that is there; return the revision, or None where it is absent.

        With `if_value`, only where it has that value: compare and set. Else it returns None too.
        In a transaction the stored bytes are compared, which for a dict or a class may differ
        though the values are equal: prefer `set(if_version=)` there.
        """
        data, ttl_ms = self._values.encode(self._key(key), value), time_to_live(ttl)
        if if_value is _UNSET:
            return await self._try(MapMachine.replace, key, data, ttl_ms, None, **options)
        wanted, left = self._values.encode(key, if_value), Budget(options.get("timeout"))
        revision = await self._try(MapMachine.replace, key, data, ttl_ms, wanted, **options)
        while revision is None and self._values.has_other_forms(wanted):
            stored, _ = await self._read(MapMachine.get, key, timeout=left.seconds())
            if stored is None or self._values.essence(stored) != self._values.essence(wanted):
                break
            options["timeout"] = left.seconds()
            revision = await self._try(MapMachine.replace, key, data, ttl_ms, stored, **options)
        return revision

    async def set_many(
        self,
        values: Mapping[str, V],
        *,
        ttl: Duration | None = None,
        **options: Unpack[WriteOptions],
    ) -> int:
        """Set all of these keys in one entry, all or none; return the revision that they share.

        Raises TooLarge where they do not fit into one frame, and BadCommand (not applied) where a
        session owns one of them.
        """
        return await self._set_many(values, time_to_live(ttl), **options)

    async def _set_many(
        self, values: Mapping[str, V], ttl_ms: int, **options: Unpack[WriteOptions]
    ) -> int:
        data = {
            self._key(key): self._values.encode(key, value) for key, value in dict(values).items()
        }
        size_bytes = sum(4 * len(key) + len(value) + 10 for key, value in data.items())
        bytes_max = self._client.limits.frame_bytes_max - _FRAME_OVERHEAD_BYTES
        if size_bytes > bytes_max:
            raise TooLarge(
                f"{self!r}: {len(data)} values of about {size_bytes} bytes do not fit into one "
                f"frame of {bytes_max} bytes: set them in several parts"
            )
        return await self._change(MapMachine.set_many, data, ttl_ms, **options)

    @overload
    async def pop(self, key: str, **options: Unpack[WriteOptions]) -> V | None: ...
    @overload
    async def pop(self, key: str, default: D, **options: Unpack[WriteOptions]) -> V | D: ...
    async def pop(
        self, key: str, default: object = None, **options: Unpack[WriteOptions]
    ) -> object:
        """Remove a key and return what it was, or `default`. Watches hear Deleted.

        Raises DecodeError (applied) where that is nothing that the codec knows.
        """
        revision, data = await self._write(MapMachine.pop, self._key(key), **options)
        self._revision = max(self._revision, revision)
        return default if data is None else self._values.decode(key, data)

    async def delete(
        self, key: str, *, if_version: int | None = None, **options: Unpack[WriteOptions]
    ) -> int | None:
        """Remove a key; return the revision, or None where it is absent. Watches hear Deleted.

        Raises ConditionFailed (not applied) where `if_version` is not the key's version.
        """
        wanted = ANY if if_version is None else integer(if_version, "if_version", 0)
        return await self._try(MapMachine.delete, self._key(key), wanted, **options)

    async def delete_prefix(self, prefix: str, **options: Unpack[WriteOptions]) -> int:
        """Remove all keys with a prefix; return how many. Watches hear Deleted for each.

        More than 1000 go in several entries, one after the other. An error behind the first says
        how many are gone, and its `applied` is "maybe", whatever its class: call it again.
        """
        self._client.check_alone(f"delete_prefix() of {self!r}")
        total, left, prefix = 0, Budget(options.get("timeout")), self._key(prefix)
        while True:
            options["timeout"] = left.seconds()
            try:
                revision, count = await self._write(MapMachine.delete_prefix, prefix, **options)
            except FolkmootError as error:
                if total:
                    raise partly_done(error, f"{total} keys were deleted") from error
                raise
            self._revision = max(self._revision, revision)
            total += count
            if count < CLEAR_KEYS_MAX:
                return total

    async def clear(self, **options: Unpack[WriteOptions]) -> int:
        """Remove all keys; return the revision. Watches hear Deleted, or Resync for many."""
        return await self._change(MapMachine.clear, **options)

    async def touch(
        self, key: str, ttl: Duration | None = None, **options: Unpack[WriteOptions]
    ) -> int | None:
        """Give a key a new time to live, or none; return the revision, or None where it is absent.

        The version stays, and watches hear nothing.
        """
        return await self._try(MapMachine.touch, self._key(key), time_to_live(ttl), **options)

    async def check(self, key: str, *, if_version: int, **options: Unpack[WriteOptions]) -> None:
        """Raise ConditionFailed unless a key has this version, 0 being that of an absent one.

        For a transaction that relies on a key and does not change it.
        """
        version = integer(if_version, "if_version", 0)
        await self._write(MapMachine.check, self._key(key), version, **options)

    async def modify(
        self,
        key: str,
        function: Callable[[V | None], V | Deletion],
        *,
        attempts: int = MODIFY_ATTEMPTS,
        fence: Fence | None = None,
        timeout: Duration | None = None,
    ) -> V | None:
        """Set a key to `function(its value)`, None being that of an absent one; return the result.

        Where that is DELETE, the key is removed, and None returned.

        Tasks of one client take turns at a key. Where another client changes it between, the
        function is called again, with the new value, a little later. The time to live stays as it
        is. Raises, with nothing applied, ConditionFailed after so many attempts, whatever the
        function raises, and UsageError if it returns None for a mutable value, such as a list.

        The whole value is written, as by `set`: stored fields that this program's class lacks are
        lost.
        """

        async def compute(value: V | None) -> V | Deletion:
            return function(value)

        return await self._modify(key, compute, attempts, fence, timeout)

    async def _modify(
        self,
        key: str,
        compute: Callable[[V | None], Awaitable[V | Deletion]],
        attempts: int,
        fence: Fence | None,
        timeout: Duration | None,
    ) -> V | None:
        """Do what `modify` says, where the function cannot be called here: it is a thread's."""
        left = Budget(timeout)
        integer(attempts, "attempts", 1)
        async with turn(self._resource, self._key(key), left):
            for failures in range(1, attempts + 1):
                begun = anyio.current_time()
                entry = await self.entry(key, timeout=left.seconds())
                value = await compute(None if entry is None else entry.value)
                if value is None and entry is not None and _is_mutable(entry.value):
                    what = "its function returned None: return the value, also if changed in place"
                    raise UsageError(f"{self!r}, key {key!r}: {what}")
                if inspect.iscoroutine(value):
                    value.close()
                    what = "its function is async, and may be called again: await before, or after"
                    raise UsageError(f"{self!r}, key {key!r}: {what}")
                version = 0 if entry is None else entry.version
                rest = WriteOptions(fence=fence, timeout=left.seconds())
                try:
                    if isinstance(value, Deletion):
                        await self._try(MapMachine.delete, key, version, **rest)
                        return None
                    data = self._values.encode(key, value)
                    await self._change(MapMachine.set, key, data, KEEP, version, **rest)
                except ConditionFailed:
                    await back_off(self._resource, failures, begun, left)
                else:
                    return value
        raise ConditionFailed(
            f"{self!r}, key {key!r}: other clients changed it on {attempts} attempts; "
            "hold a lock around the change"
        )

    # Reads

    @overload
    async def get(self, key: str, **options: Unpack[ReadOptions]) -> V | None: ...
    @overload
    async def get(self, key: str, default: D, **options: Unpack[ReadOptions]) -> V | D: ...
    async def get(self, key: str, default: object = None, **options: Unpack[ReadOptions]) -> object:
        """Return a key's value, or `default` where it is absent. Raises DecodeError."""
        data, _ = await self._read(MapMachine.get, self._key(key), **options)
        return default if data is None else self._values.decode(key, data)

    async def entry(self, key: str, **options: Unpack[ReadOptions]) -> Entry[V] | None:
        """Return a key's value with its version and time to live, or None where it is absent."""
        found, _ = await self._read(MapMachine.entry, self._key(key), **options)
        if found is None:
            return None
        data, version, ttl = found
        return Entry(self._values.decode(key, data), version, None if ttl is None else ttl / 1000)

    async def get_many(self, keys: Iterable[str], **options: Unpack[ReadOptions]) -> dict[str, V]:
        """Return those of these keys that are there, at one revision, in the given order.

        Raises LimitExceeded where their values are more than a page (256 KiB).
        """
        if isinstance(keys, str):
            raise UsageError(f"get_many({keys!r}): give a list of keys, or use get()")
        wanted = [self._key(key) for key in keys]
        found, _ = await self._read(MapMachine.get_many, wanted, **options)
        return {
            key: self._values.decode_among(key, data)
            for key, data in zip(wanted, found, strict=True)
            if data is not None
        }

    async def contains(self, key: str, **options: Unpack[ReadOptions]) -> bool:
        """Say whether a key is there."""
        found, _ = await self._read(MapMachine.contains, self._key(key), **options)
        return found

    async def size(self, **options: Unpack[ReadOptions]) -> int:
        """Return the number of keys."""
        found, _ = await self._read(MapMachine.size, **options)
        return found

    async def describe(self, **options: Unpack[ReadOptions]) -> MapDescription:
        """Return what an operator wants to know."""
        found, _ = await self._read(MapMachine.describe, **options)
        watched_by = tuple((session, name, count) for session, name, count in found["watched_by"])
        return MapDescription(found["size"], found["expiring"], found["watchers"], watched_by)

    # Listings, at one revision, in the order of the keys

    async def keys(
        self,
        *,
        prefix: str = "",
        start: str = "",
        stop: str | None = None,
        limit: int | None = None,
        **options: Unpack[ReadOptions],
    ) -> list[str]:
        """Return the keys with `prefix`, from `start` on and below `stop`, at most `limit` of them.

        Raises Overloaded where they are many pages that change too fast.
        """
        where = Range(prefix, start, stop)
        found, _ = await self._list(where, limit, with_values=False, **options)
        return list(found)

    async def values(
        self,
        *,
        prefix: str = "",
        start: str = "",
        stop: str | None = None,
        limit: int | None = None,
        **options: Unpack[ReadOptions],
    ) -> list[V]:
        """Return the values of these keys (see `keys`); Undecodable stands for what is none."""
        found = await self.snapshot(prefix=prefix, start=start, stop=stop, limit=limit, **options)
        return list(found.items.values())

    async def items(
        self,
        *,
        prefix: str = "",
        start: str = "",
        stop: str | None = None,
        limit: int | None = None,
        **options: Unpack[ReadOptions],
    ) -> list[tuple[str, V]]:
        """Return these keys with their values (see `keys` and `values`)."""
        found = await self.snapshot(prefix=prefix, start=start, stop=stop, limit=limit, **options)
        return list(found.items.items())

    async def snapshot(
        self,
        *,
        prefix: str = "",
        start: str = "",
        stop: str | None = None,
        limit: int | None = None,
        **options: Unpack[ReadOptions],
    ) -> MapSnapshot[V]:
        """Return these keys with their values (see `items`), and the revision that this is."""
        where = Range(prefix, start, stop)
        found, revision = await self._list(where, limit, with_values=True, **options)
        values = {key: self._values.decode_among(key, data) for key, data in found.items()}
        return MapSnapshot(values, revision)

    # Watches

    def watch(
        self,
        *,
        key: str | None = None,
        prefix: str | None = None,
        initial: bool = False,
        buffer: int = BUFFER_EVENTS,
    ) -> Watch[MapChange[V]]:
        """Return a watch of all keys, of one, or of a prefix, to be entered with `async with`.

        It yields Changed, Deleted and, where changes were missed, Resync with all there is now.
        With `initial`, a Resync comes first. A reader that is more than `buffer` changes behind
        gets a Resync in their place. Once the map is deleted it raises ResourceDeleted.
        """
        if key is not None and prefix is not None:
            raise UsageError(f"{self!r}: watch a key or a prefix, not both")
        where = Range(self._key(prefix or "")) if key is None else Range.of_key(self._key(key))
        source = MapSource(self._resource, where, self._values)
        return Watch(self._resource, source, initial=initial, buffer=buffer)

    def __repr__(self) -> str:
        kind = self._resource.type_name.replace("_", " ").title().replace(" ", "")
        return f"<{kind} {self.name!r} of {self._values.name}>"

    async def _try(
        self,
        operation: Operation[*Args, int | None],
        *args: *Args,
        **options: Unpack[WriteOptions],
    ) -> int | None:
        revision = await self._write(operation, *args, **options)
        self._revision = max(self._revision, revision or 0)
        return revision

    async def _change(
        self, operation: Operation[*Args, int], *args: *Args, **options: Unpack[WriteOptions]
    ) -> int:
        revision = await self._write(operation, *args, **options)
        self._revision = max(self._revision, revision)
        return revision

    async def _list(
        self, where: Range, limit: int | None, with_values: bool, **options: Unpack[ReadOptions]
    ) -> Found:
        """Read a range: by one query if one page will do, else as a watch reads it."""
        if limit is not None:
            integer(limit, "limit", 1)
        left = Budget(options.get("timeout"))
        page = (where.prefix, where.start, where.stop, limit or PAGE_KEYS_MAX, with_values)
        (keys, values, more), revision = await self._read(MapMachine.page, *page, **options)
        if not more or len(keys) == limit:
            return dict(zip(keys, values or repeat(b""), strict=False)), revision
        listing = MapListing(self._resource, where, with_values=with_values, limit=limit)
        with left.limit(f"{self!r} was not listed within the timeout", self._client):
            async with Watch(self._resource, listing, initial=True) as reading:
                return await anext(reading)

    def _key(self, key: str) -> str:
        bytes_max = self._client.limits.key_bytes_max
        if type(key) is not str or 4 * len(key) > bytes_max:  # a character takes 4 bytes at most
            check_key(key, bytes_max, f"{self!r}")
        return key


def _is_mutable(value: object) -> bool:
    """Return whether a value can change in place: it is unhashable, or hashed by identity."""
    try:
        frozenset([value])  # also fails for a tuple or a frozen record that holds a list
    except TypeError:
        return True
    return value is not None and type(value).__hash__ is object.__hash__
