"""The interface between the data commands and one type of data primitive.

Every type appears as entries with a key and stored bytes. The commands convert values; adapters
know what the keys mean. Class methods do no I/O, so an import can validate before it connects.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Iterator, Mapping
from typing import TYPE_CHECKING, Any, ClassVar, NamedTuple, TypeVar

import attrs

from folkmoot.cli.common.encoding import check_write_codec, typed_values
from folkmoot.cli.common.values import SAMPLES, Type, TypedValues
from folkmoot.client.deadline import QuotaRetry
from folkmoot.core.errors import ResourceTypeError, UsageError
from folkmoot.core.protocol.codec import unpack
from folkmoot.primitives.data.counter_machine import INT_MAX, INT_MIN
from folkmoot.primitives.maps.map_entries import RawEntry
from folkmoot.primitives.values.encoding import CodecName, PreEncoded, ResourceCodec
from folkmoot.primitives.values.json_form import stored_from_form, stored_to_form

if TYPE_CHECKING:
    from folkmoot.api.cluster import Cluster
    from folkmoot.primitives.maps._key_wait import Accepts
    from folkmoot.primitives.maps.map_types import Entry
    from folkmoot.primitives.watching.watch import Watch

R = TypeVar("R")
Record = dict[str, Any]
"""A line of an export, or the JSON result of a command."""
Read = Callable[[bytes], object]
EntryCheck = Callable[[RawEntry], object]


class Found(NamedTuple):
    """The result of `get`."""

    value: object
    version: int | None = None
    ttl: float | None = None


class Event(NamedTuple):
    """One line of `watch`."""

    name: str
    key: str | int
    value: bytes | None
    old: bytes | None = None


@attrs.frozen
class WriteFlags:
    """The options of a write that only some types support."""

    ttl: float | None = None
    expires_at: float | None = None
    if_version: int | None = None
    recursive: bool | None = None
    ensure_expiry: bool | None = None

    def only(self, adapter: Adapter, *supported: str) -> dict[str, Any]:
        """Return the options that were given. Raises UsageError for an unsupported one."""
        given = {name: value for name, value in attrs.asdict(self).items() if value is not None}
        for name in given:
            if name not in supported:
                flag = name.replace("_", "-")
                raise UsageError(f"--{flag} does not apply to this change of {adapter}: omit it")
        return given


class Adapter(ABC):
    """Access to one data resource. An unsupported operation raises an error with a usage hint."""

    type_name: ClassVar[str]
    usage: ClassVar[str]
    """The commands to suggest when the user tries one that this type does not support."""
    fields: ClassVar[tuple[str, ...]] = ("key", "value")
    """The required fields of an exported entry."""
    optional_fields: ClassVar[tuple[str, ...]] = ()
    fixed_codec: ClassVar[CodecName | None] = None
    """The codec of a type that offers no choice."""
    holds_integers: ClassVar[bool] = False
    why_not_restored: ClassVar[str] = ""
    """Why an earlier state of this type must not be restored, or "" if it may be."""

    def __init__(
        self, cluster: Cluster, name: str, timeout_s: float, settings: Record | None = None
    ) -> None:
        self.cluster, self.name, self.timeout_s = cluster, name, timeout_s
        self.resource = cluster.client.resource(name, self.type_name, config=settings)
        self._codec: Any = "bytes"

    def __str__(self) -> str:
        return f"{self.type_name} {self.name!r}"

    def unsupported(self, command: str) -> ResourceTypeError:
        """Return the error for a command that this type lacks."""
        return ResourceTypeError(f"{self} does not support `{command}`: use {self.usage}")

    def missing(self, key: str) -> str:
        """Return the message for an absent key."""
        return f"{key!r} is not in {self}"

    # Values

    async def values(self, explicit: str | None, seen: Iterable[bytes] = ()) -> TypedValues:
        """Return a converter for the resource's values, sampling `seen` if none are stored."""
        if self.fixed_codec and explicit not in (None, self.fixed_codec):
            raise UsageError(f"--codec {explicit} does not apply to {self}: omit it")
        samples, codec = await self.samples(SAMPLES) or seen, self.fixed_codec or explicit
        return await typed_values(
            self.cluster, self.type_name, self.name, samples, codec, self.timeout_s
        )

    async def values_for_write(self, explicit: str | None) -> TypedValues:
        """Like `values`, but reject an explicit codec that differs from the recorded one."""
        values = await self.values(explicit)
        await check_write_codec(self.cluster, self.name, explicit, self.timeout_s)
        return values

    def encode(self, values: TypedValues, typed: bytes, type_: Type | None) -> tuple[bytes, str]:
        """Prepare to write the user's input. Return its bytes, and a warning or ""."""
        self.write_as(None if values.codec == "bytes" else values.codec)
        return values.encode_entry(typed, type_ or ("int" if self.holds_integers else None))

    def encode_new(
        self, values: TypedValues, typed: bytes, type_: Type | None
    ) -> tuple[bytes, str]:
        """Like `encode`, for input that is stored rather than compared. Its type must be clear."""
        if not self.holds_integers:
            values.check_new_entry(typed, type_)
        return self.encode(values, typed, type_)

    def write_as(self, codec: str | None) -> None:
        """Set the codec that a write to an empty resource records."""
        if codec and not self.fixed_codec:
            self._codec = ResourceCodec(target=self.resource.target, explicit=PreEncoded(codec))

    # Commands

    @abstractmethod
    def entries(self, prefix: str = "") -> AsyncIterator[RawEntry]:
        """Yield the entries in order, holding one page at a time."""

    @abstractmethod
    def watch(self, prefix: str, initial: bool) -> Watch[Any]:
        """Return the primitive's watch, with values as stored."""

    def watch_since(self, prefix: str, since: int) -> Watch[Any]:
        """Return a watch that starts after a revision."""
        raise UsageError(f"{self} has no history: use --initial instead of --since")

    @abstractmethod
    def events(self, change: Any) -> list[Event]:
        """Describe a change from `watch`. A resync gives one "state" event per entry."""

    def collect(self, pairs: Iterable[tuple[str | int, object]]) -> object:
        """Return the whole contents for JSON output."""
        return dict(pairs)

    def columns(self) -> tuple[str, ...]:
        """Return the fields that `items` prints."""
        return self.fields

    async def samples(self, count: int) -> list[bytes]:
        """Return up to `count` stored values."""
        return [entry.data async for entry in self.entries()][:count]

    @classmethod
    def label(cls, key: str) -> str | int:
        """Return a stored key as users know it."""
        return key

    async def keys(self, prefix: str) -> list[str | int]:
        """Return the keys as of a single revision."""
        raise self.unsupported("keys")

    async def get(self, key: str, read: Read) -> Found | None:
        """Return what is stored under a key, decoded with `read`."""
        raise self.unsupported("get")

    async def wait_for(self, key: str, accepts: Accepts, wait_s: float) -> Found | None:
        """Return the key's first acceptable value as stored, or None after `wait_s` seconds."""
        raise self.unsupported("get --wait")

    def versioned(self, prefix: str) -> AsyncIterator[tuple[str, Entry[bytes]]]:
        """Like `entries`, with versions."""
        raise self.unsupported("items --versions")

    async def replaced(self, key: str) -> bytes | None:
        """Return the value that `set` would replace."""
        found = await self.get(key, bytes)
        return found.value if found and isinstance(found.value, bytes) else None

    async def set(self, key: str, data: bytes, flags: WriteFlags) -> int | None:
        """Store a value. Return the revision, if the type reports one."""
        raise self.unsupported("set")

    def split_addition(self, words: tuple[bytes, ...]) -> tuple[bytes, bytes | None]:
        """Return the key and the value among the arguments of `add`."""
        raise self.unsupported("add")

    async def add(self, key: str, data: bytes, codec: CodecName, flags: WriteFlags) -> Record:
        """Add an entry or an amount. Return the one field to print."""
        raise self.unsupported("add")

    async def delete(self, key: str, flags: WriteFlags) -> int | None:
        """Delete a key. Return the revision, if there is one. Raises KeyError if it is absent."""
        raise self.unsupported("del")

    async def being_computed(self, keys: list[str]) -> list[str]:
        """Return those of the keys for which a `get_or_compute()` is known to be running."""
        return []

    async def delete_if(self, key: str, accepts: Accepts, flags: WriteFlags) -> int:
        """Like `delete`. Raises ConditionFailed unless the stored value is acceptable."""
        raise self.unsupported("del --if-value")

    async def delete_many(self, keys: list[str]) -> tuple[int, int]:
        """Delete keys atomically. Return the revision, and how many of them existed."""
        raise self.unsupported("del --many")

    async def delete_value(self, key: str, data: bytes, codec: CodecName) -> int | None:
        """Like `delete`, for one of several values of a key."""
        raise self.unsupported("del --value")

    async def clear(self) -> int | None:
        """Delete all entries atomically. Return the revision, if the type reports one."""
        raise self.unsupported("clear")

    # Export and import

    def exported(self, *, is_live: bool) -> AsyncIterator[RawEntry]:
        """Yield the entries at one revision. If `is_live`, other clients may be writing."""
        return self.entries()

    async def settings(self) -> Record:
        """Return the settings that differ from the defaults."""
        return {}

    @classmethod
    def to_record(cls, entry: RawEntry, codec: CodecName) -> Record:
        """Return the exported fields of an entry, except for its expiry."""
        record: Record = {"key": cls.label(entry.key)} if "key" in cls.fields else {}
        if "value" in cls.fields:
            record["value"] = stored_to_form(entry.data, codec)
        return record

    @classmethod
    def from_record(cls, record: Record, codec: CodecName, position: int) -> tuple[str, bytes]:
        """Return the stored key and value for the record at this position of its resource."""
        data = stored_from_form(record["value"], codec) if "value" in cls.fields else b""
        if cls.holds_integers:
            integer_in(data)
        return record.get("key", ""), data

    @classmethod
    def entry_check(cls, settings: Mapping[str, Any]) -> EntryCheck | None:
        """Validate the settings. Return a function that validates entries, called in key order."""
        if settings:
            raise UsageError(
                f"a {cls.type_name} has no settings: remove {', '.join(map(str, settings))}"
            )
        return None

    @abstractmethod
    def load(self, entries: Iterator[RawEntry]) -> AsyncIterator[int]:
        """Write imported entries, yielding the count after each step. This is idempotent."""

    async def within_quota(self, step: Callable[..., Awaitable[R]], *args: Any, **more: Any) -> R:
        """Await one write of an import, and repeat it while a rate quota refuses it."""
        return await QuotaRetry(self.cluster.client).run(lambda: step(*args, **more))

    def add_missing(self, entries: Iterator[RawEntry], *, dry_run: bool) -> AsyncIterator[int]:
        """Write only the entries that are absent, yielding the number added in each step.

        This never overwrites anything, not even a concurrent write. `dry_run` only counts.
        """
        raise self.unsupported("import --missing")


def integer_in(data: bytes, low: int = INT_MIN, high: int = INT_MAX) -> int:
    """Decode a count. Raises UsageError unless it is an integer within the bounds."""
    value = stored_to_form(data, "msgpack")
    if isinstance(value, dict) and value.keys() == {"$int"}:
        value = unpack(data)
    if type(value) is not int or not low <= value <= high:
        raise UsageError(f"the value is {value!r:.40}: expected an integer from {low} to {high}")
    return value


def batches(entries: Iterable[RawEntry], count: int, size_bytes: int) -> Iterator[list[RawEntry]]:
    """Group entries by number and size. An entry larger than `size_bytes` is a batch of its own."""
    batch: list[RawEntry] = []
    total = 0
    for entry in entries:
        size = len(entry.key) + len(entry.data)
        if batch and (len(batch) == count or total + size > size_bytes):
            yield batch
            batch, total = [], 0
        batch.append(entry)
        total += size
    if batch:
        yield batch
