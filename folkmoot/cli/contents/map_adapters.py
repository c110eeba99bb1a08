"""Adapters for the primitives that are stored as maps."""

from __future__ import annotations

import re
from collections.abc import AsyncIterator, Iterable, Iterator, Mapping
from itertools import islice
from typing import TYPE_CHECKING, Any, ClassVar

from folkmoot.cli.contents.adapter_base import (
    Adapter,
    EntryCheck,
    Event,
    Found,
    Read,
    Record,
    WriteFlags,
    batches,
    integer_in,
)
from folkmoot.core.errors import (
    BadCommand,
    ConditionFailed,
    LimitExceeded,
    OperationTimeout,
    PermissionDenied,
    UsageError,
)
from folkmoot.primitives.base.options import time_to_live
from folkmoot.primitives.data.multi_map import pair_key
from folkmoot.primitives.data.tree import Tree
from folkmoot.primitives.data.tree import _checked as checked_path
from folkmoot.primitives.data.tree_machine import TreeMachine
from folkmoot.primitives.maps._key_wait import Accepts, wait_for_key
from folkmoot.primitives.maps.entry_listing import list_entries
from folkmoot.primitives.maps.map import Changed, Deleted, Entry, Map
from folkmoot.primitives.maps.map_entries import RawEntry, read_entries, send_all, write_entries
from folkmoot.primitives.maps.map_machine import NOBODY, MapMachine
from folkmoot.primitives.values.encoding import CodecName
from folkmoot.primitives.values.json_form import plain_values

if TYPE_CHECKING:
    from folkmoot.primitives.watching.watch import Watch

BATCH_ENTRIES, BATCH_BYTES = 2000, 1 << 20
EXPIRY = ("ttl", "expires_at")


class StoredAsMap(Adapter):
    """Operations shared by all types that are stored as maps. Add new ones to `MapAdapter`."""

    optional_fields: ClassVar[tuple[str, ...]] = EXPIRY

    @property
    def _map(self) -> Map[bytes]:
        return Map(self.resource, codec=self._codec)

    def as_map(self) -> Map[bytes]:
        """Return the stored keys and bytes, bypassing the rules of the type."""
        return self._map

    async def entries(self, prefix: str = "") -> AsyncIterator[RawEntry]:
        """Read page by page, so concurrent changes may or may not appear."""
        start: str | None = ""
        while start is not None:
            page, start = await read_entries(
                self.resource, prefix=prefix, start=start, timeout=self.timeout_s
            )
            for entry in page:
                yield entry

    async def exported(self, *, is_live: bool) -> AsyncIterator[RawEntry]:
        """Yield the entries at one revision. If `is_live`, that holds all of them in memory."""
        if is_live:
            for entry in await list_entries(self.resource, self.timeout_s):
                yield entry
        else:
            async for entry in self.entries():
                yield entry

    def watch(self, prefix: str, initial: bool) -> Watch[Any]:
        """Watch the stored keys."""
        return self._map.watch(prefix=prefix, initial=initial)

    def events(self, change: Any) -> list[Event]:
        """Describe a map's change."""
        if isinstance(change, Changed):
            return [Event("set", self.label(change.key), change.value, change.old)]
        if isinstance(change, Deleted):
            return [Event(change.reason, self.label(change.key), None, change.old)]
        return [Event("state", self.label(key), data) for key, data in change.snapshot.items()]

    async def samples(self, count: int) -> list[bytes]:
        """Return the first values. This needs no subscription, so it works in `log replay`."""
        values: list[bytes] = []
        start: str | None = ""
        while start is not None and len(values) < count:
            page = await self._map.page(
                start=start, limit=count - len(values), timeout=self.timeout_s
            )
            values += page.items.values()
            start = page.next
        return values

    async def keys(self, prefix: str) -> list[str | int]:
        """Return each key once."""
        keys = await self._map.keys(prefix=prefix, timeout=self.timeout_s)
        return list(dict.fromkeys(map(self.label, keys)))

    async def get(self, key: str, read: Read) -> Found | None:
        """Return the value, version and TTL."""
        entry = await self._map.entry(key, timeout=self.timeout_s)
        return None if entry is None else Found(read(entry.value), entry.version, entry.ttl)

    async def set(self, key: str, data: bytes, flags: WriteFlags) -> int | None:
        """Create or replace a key."""
        given = flags.only(self, *EXPIRY, "if_version")
        return await self._map.set(key, data, **given, timeout=self.timeout_s)

    async def delete(self, key: str, flags: WriteFlags) -> int | None:
        """Delete one key."""
        given = flags.only(self, "if_version")
        if (revision := await self._map.delete(key, **given, timeout=self.timeout_s)) is None:
            raise KeyError(key)
        return revision

    async def clear(self) -> int | None:
        """Delete all keys, including those that sessions own."""
        return await self._map.clear(timeout=self.timeout_s)

    async def load(self, entries: Iterator[RawEntry]) -> AsyncIterator[int]:
        """Set these keys and keep the others."""
        for first in islice(entries, 1):  # only a proxy's write records the codec
            await self.within_quota(self._load_entry, first)
            yield 1
        for batch in batches(entries, BATCH_ENTRIES, BATCH_BYTES):
            await self._load_batch(batch)
            yield len(batch)

    async def add_missing(
        self, entries: Iterator[RawEntry], *, dry_run: bool
    ) -> AsyncIterator[int]:
        """Create the absent keys. The servers check again that each is absent when they add it."""
        is_first = True
        for batch in batches(entries, BATCH_ENTRIES, BATCH_BYTES):
            absent = await self._absent(batch)
            if dry_run:
                yield len(absent)
                continue
            if is_first and absent:  # only a proxy's write records the codec
                is_first = False
                yield int(await self.within_quota(self._create_entry, absent.pop(0)))
            revisions = await send_all(
                self.resource, [*map(self._creation, absent)], self.timeout_s
            )
            yield sum(revision is not None for revision in revisions)

    async def _absent(self, batch: list[RawEntry]) -> list[RawEntry]:
        """Return the entries of a sorted batch whose keys are not stored."""
        absent = {entry.key: entry for entry in batch}
        start: str | None = batch[0].key
        while start is not None:
            page = await self._map.page(start=start, timeout=self.timeout_s)
            for key in page.items:
                absent.pop(key, None)
            start = next((key for key in absent if page.next and key >= page.next), None)
        return [*absent.values()]

    async def _create_entry(self, entry: RawEntry) -> bool:
        """Create a key through a proxy, and return whether it was absent."""
        flags = WriteFlags(ttl=entry.ttl, expires_at=entry.expires_at)
        return bool((await self._create(entry.key, entry.data, flags))["added"])

    def _creation(self, entry: RawEntry) -> tuple[Any, ...]:
        """Return the command that creates a key, with its arguments."""
        return MapMachine.create, entry.key, entry.data, time_to_live(entry.ttl, entry.expires_at)

    async def _load_entry(self, entry: RawEntry) -> None:
        await self._map.set(
            entry.key,
            entry.data,
            ttl=entry.ttl,
            expires_at=entry.expires_at,
            timeout=self.timeout_s,
        )

    async def _load_batch(self, batch: list[RawEntry]) -> None:
        try:
            await write_entries(self.resource, batch, timeout=self.timeout_s)
        except (BadCommand, LimitExceeded):  # owned or heavily watched keys must be set singly
            for entry in batch:
                await self.within_quota(self._load_entry, entry)

    async def _create(self, key: str, data: bytes, flags: WriteFlags) -> Record:
        given = flags.only(self, *EXPIRY)
        revision = await self._map.create(key, data, **given, timeout=self.timeout_s)
        return {"added": revision is not None}


class _Comparable(StoredAsMap):
    """A type whose keys each hold one independent value."""

    async def wait_for(self, key: str, accepts: Accepts, wait_s: float) -> Found | None:
        """Wait for an acceptable value. Include its version and TTL, unless it changed again."""
        await self.get(key, bytes)  # validates the key
        try:
            data = await wait_for_key(self.resource, key, accepts, wait_s, "")
        except OperationTimeout:
            await self.get(key, bytes)  # raises if the cause is an unavailable cluster
            return None
        found = await self.get(key, bytes)
        return found if found and found.value == data else Found(data)

    async def delete_if(self, key: str, accepts: Accepts, flags: WriteFlags) -> int:
        """Delete a key if its value is acceptable. The server checks that it has not changed."""
        given = flags.only(self, "if_version")
        while (data := await self.replaced(key)) is not None:
            if not await accepts(data):
                where = f"{key!r} in {self}" if key else str(self)
                raise ConditionFailed(f"{where} does not equal --if-value, so it was not deleted")
            if done := await self._map.delete(key, if_value=data, **given, timeout=self.timeout_s):
                return done
        raise KeyError(key)


class MapAdapter(_Comparable):
    """A map."""

    type_name = "map"
    usage = "`get NAME KEY`, `set NAME KEY VALUE` or `del NAME KEY`"

    def watch_since(self, prefix: str, since: int) -> Watch[Any]:
        """Replay the map's history."""
        return self._map.watch(prefix=prefix, since=since)

    async def versioned(self, prefix: str) -> AsyncIterator[tuple[str, Entry[bytes]]]:
        """Read page by page."""
        start: str | None = ""
        while start is not None:
            page = await self._map.entry_page(prefix=prefix, start=start, timeout=self.timeout_s)
            start = page.next
            for item in page.items.items():
                yield item

    async def being_computed(self, keys: list[str]) -> list[str]:
        """Ask the map about one key, or about its oldest computations."""
        key = keys[0] if len(keys) == 1 else None
        try:
            found, _ = await self.resource.query(
                MapMachine.folkmoot_computations, key, timeout=self.timeout_s
            )
        except (BadCommand, PermissionDenied):  # a server of 0.10.0, or a caller who only writes
            return []
        return [one["key"] for one in found if one["key"] in keys]

    async def delete_many(self, keys: list[str]) -> tuple[int, int]:
        """Delete keys atomically, skipping absent ones. Return the revision and the count."""
        proxy = self._map
        count = await proxy.delete_many(keys, timeout=self.timeout_s)
        return proxy.revision, count


class SortedMapAdapter(MapAdapter):
    """A sorted map."""

    type_name = "sorted_map"


class CounterMapAdapter(MapAdapter):
    """A counter map."""

    type_name = "counter_map"
    usage = "`add NAME KEY [N]`, " + MapAdapter.usage
    fixed_codec = "msgpack"
    holds_integers = True

    async def set(self, key: str, data: bytes, flags: WriteFlags) -> int | None:
        """Set a count."""
        integer_in(data)
        return await super().set(key, data, flags)

    def split_addition(self, words: tuple[bytes, ...]) -> tuple[bytes, bytes | None]:
        """Take a key and an amount, which defaults to 1."""
        return words[0], words[1] if words[1:] else b"1"

    async def add(self, key: str, data: bytes, codec: CodecName, flags: WriteFlags) -> Record:
        """Add to a count. A key that has an expiry keeps it."""
        given = flags.only(self, *EXPIRY, "ensure_expiry")
        if flags.ensure_expiry and given.keys().isdisjoint(EXPIRY):
            raise UsageError("--ensure-expiry has no expiry to set: pass --ttl or --expires-at")
        counts = self.cluster.counter_map(self.name)
        return {"value": await counts.add(key, integer_in(data), **given, timeout=self.timeout_s)}


class ValueAdapter(_Comparable):
    """A value: a map with the single key ""."""

    type_name = "value"
    usage = "`value NAME`, `value NAME set VALUE` or `value NAME del`"
    fields = ("value",)

    async def get(self, key: str, read: Read) -> Found | None:
        """Return the value."""
        return await super().get(self._no_key(key, "get"), read)

    async def replaced(self, key: str) -> bytes | None:
        """Return the stored value."""
        return await super().replaced(self._no_key(key, "set"))

    async def set(self, key: str, data: bytes, flags: WriteFlags) -> int | None:
        """Set the value."""
        return await super().set(self._no_key(key, "set"), data, flags)

    async def delete(self, key: str, flags: WriteFlags) -> int | None:
        """Delete the value."""
        return await super().delete(self._no_key(key, "del"), flags)

    async def delete_if(self, key: str, accepts: Accepts, flags: WriteFlags) -> int:
        """Delete the value if it is acceptable."""
        return await super().delete_if(self._no_key(key, "del"), accepts, flags)

    keys = Adapter.keys

    def missing(self, key: str) -> str:
        """Return the message for an unset value, which has no key to mention."""
        return f"{self} is not set"

    def _no_key(self, key: str, command: str) -> str:
        if key:
            raise self.unsupported(command)
        return key


class SetAdapter(StoredAsMap):
    """A set: the keys are the elements."""

    type_name = "set"
    usage = "`add NAME ELEMENT`, `get NAME ELEMENT`, `del NAME ELEMENT` or `keys NAME`"
    fields = ("key",)
    fixed_codec = "bytes"

    async def get(self, key: str, read: Read) -> Found | None:
        """Return the element itself."""
        return await super().get(key, lambda _: key)

    set = Adapter.set

    def split_addition(self, words: tuple[bytes, ...]) -> tuple[bytes, bytes | None]:
        """Take one element."""
        if len(words) != 1:
            raise self.unsupported("add NAME KEY VALUE")
        return words[0], None

    async def add(self, key: str, data: bytes, codec: CodecName, flags: WriteFlags) -> Record:
        """Add an element, unless it is present."""
        return await self._create(key, b"", flags)


class MultiMapAdapter(StoredAsMap):
    """A multimap: a stored key is the user's key, a NUL and a digest of the value."""

    type_name = "multi_map"
    usage = "`add NAME KEY VALUE`, `get NAME KEY` or `del NAME KEY [--value VALUE]`"
    optional_fields = (*EXPIRY, "digest")

    @classmethod
    def label(cls, key: str) -> str:
        """Return the user's key, without the digest of the value."""
        return key.partition("\0")[0]

    def collect(self, pairs: Iterable[tuple[str | int, object]]) -> object:
        """Group the values into one list for each key."""
        found: dict[str | int, list[object]] = {}
        for key, value in pairs:
            found.setdefault(key, []).append(value)
        return found

    async def get(self, key: str, read: Read) -> Found | None:
        """Return the list of the key's values."""
        values = await self._map.values(prefix=key + "\0", timeout=self.timeout_s)
        return Found([read(data) for data in values]) if values else None

    set = Adapter.set

    def split_addition(self, words: tuple[bytes, ...]) -> tuple[bytes, bytes | None]:
        """Take a key and a value."""
        if len(words) != 2:
            raise self.unsupported("add NAME VALUE")
        return words[0], words[1]

    async def add(self, key: str, data: bytes, codec: CodecName, flags: WriteFlags) -> Record:
        """Add a pair, unless it is present."""
        return await self._create(await self._find_pair(key, data, codec), data, flags)

    async def delete(self, key: str, flags: WriteFlags) -> int | None:
        """Delete all values of a key."""
        flags.only(self)
        pairs = self._map
        if not await pairs.delete_prefix(key + "\0", timeout=self.timeout_s):
            raise KeyError(key)
        return pairs.revision

    async def delete_value(self, key: str, data: bytes, codec: CodecName) -> int | None:
        """Delete one pair."""
        return await super().delete(await self._find_pair(key, data, codec), WriteFlags())

    async def _find_pair(self, key: str, data: bytes, codec: CodecName) -> str:
        """Return the stored key of a key-value pair, or a new stored key if the pair is absent.

        This compares values, because a typed or custom codec may have produced a different digest.
        """
        essence = plain_values(codec).essence
        wanted = essence(data)
        pairs = [one.key async for one in self.entries(key + "\0") if essence(one.data) == wanted]
        return pairs[0] if pairs else pair_key(key, wanted)

    @classmethod
    def to_record(cls, entry: RawEntry, codec: CodecName) -> Record:
        """Include the digest if it cannot be computed without the application's codec."""
        record = super().to_record(entry, codec)
        if entry.key != pair_key(record["key"], plain_values(codec).essence(entry.data)):
            record["digest"] = entry.key.partition("\0")[2]
        return record

    @classmethod
    def from_record(cls, record: Record, codec: CodecName, position: int) -> tuple[str, bytes]:
        """Append the digest to the key."""
        key, data = super().from_record(record, codec, position)
        computed = pair_key(key, plain_values(codec).essence(data))
        digest = record.get("digest", computed.partition("\0")[2])
        if not re.fullmatch("[0-9a-f]{32}", str(digest)):
            raise UsageError(f'"digest" is {digest!r:.40}: expected 32 hexadecimal digits')
        return f"{key}\0{digest}", data


class TreeAdapter(StoredAsMap):
    """A tree: the keys are paths, and every node has a parent."""

    type_name = "tree"
    usage = "`get NAME PATH`, `set NAME PATH VALUE` or `del NAME PATH`"
    optional_fields = ()

    async def get(self, key: str, read: Read) -> Found | None:
        """Return a node's value."""
        return await super().get(checked_path(key), read)

    async def set(self, key: str, data: bytes, flags: WriteFlags) -> int | None:
        """Replace a node, or create it below an existing parent."""
        flags.only(self, "if_version")
        path = checked_path(key)
        if flags.if_version:
            return await super().set(path, data, flags)
        tree = Tree[bytes](self.resource, codec=self._codec)
        while True:
            if await tree.create(path, data, timeout=self.timeout_s):
                return tree.revision
            if flags.if_version == 0:
                raise ConditionFailed(f"{path!r} already exists in {self}")
            if revision := await self._map.replace(path, data, timeout=self.timeout_s):
                return revision

    async def delete(self, key: str, flags: WriteFlags) -> int | None:
        """Delete a node, and with --recursive its descendants."""
        flags.only(self, "recursive")
        cut = self.resource.send(TreeMachine.cut, checked_path(key), bool(flags.recursive))
        try:
            found = await cut.wait(self.timeout_s)
        except ConditionFailed:
            raise ConditionFailed(f"{key!r} has children: pass --recursive") from None
        if found is None:
            raise KeyError(key)
        return found[0]

    async def exported(self, *, is_live: bool) -> AsyncIterator[RawEntry]:
        """Yield the nodes, omitting any whose parent `list_entries` has left out."""
        ancestors = _Ancestors()
        async for entry in super().exported(is_live=is_live):
            if ancestors.accept(entry.key):
                yield entry

    @classmethod
    def entry_check(cls, settings: Mapping[str, Any]) -> EntryCheck:
        """Require valid paths, each with its parent."""
        super().entry_check(settings)
        ancestors = _Ancestors()

        def check(entry: RawEntry) -> None:
            if not ancestors.accept(checked_path(entry.key)):
                parent = entry.key.rpartition("/")[0]
                raise UsageError(f"{entry.key!r} has no parent: add an entry for {parent!r}")

        return check

    async def _create_entry(self, entry: RawEntry) -> bool:
        tree = Tree[bytes](self.resource, codec=self._codec)
        return bool(await tree.create(entry.key, entry.data, timeout=self.timeout_s))

    def _creation(self, entry: RawEntry) -> tuple[Any, ...]:
        return TreeMachine.grow, entry.key, entry.data, NOBODY

    async def _load_batch(self, batch: list[RawEntry]) -> None:
        """Create or replace nodes, leaving no orphan even if another client deletes a parent."""
        revisions = await send_all(self.resource, [*map(self._creation, batch)], self.timeout_s)
        existing = [one for one, revision in zip(batch, revisions, strict=True) if revision is None]
        replacements = [(TreeMachine.replace, one.key, one.data) for one in existing]
        await send_all(self.resource, replacements, self.timeout_s)


class _Ancestors:
    """Finds orphans among sorted paths. Only prefixes of the latest path can still be parents."""

    def __init__(self) -> None:
        self._prefixes = [""]

    def accept(self, path: str) -> bool:
        while not path.startswith(self._prefixes[-1]):
            self._prefixes.pop()
        if has_parent := path.rpartition("/")[0] in self._prefixes:
            self._prefixes.append(path)
        return has_parent
