"""How the data browser lists and fetches the entries of each resource type.

Every query names a resource by ID and uses no session, so browsing cannot create anything.
"""

from __future__ import annotations

from collections.abc import Sequence
from itertools import repeat
from typing import NamedTuple

import attrs

from folkmoot.core.errors import ConditionFailed, UsageError
from folkmoot.core.protocol.client_frames import DIRECTORY
from folkmoot.core.protocol.codec import pack
from folkmoot.server.admin.page_data import Parameters
from folkmoot.server.admin.questions import Conversation

PAGE_ROWS = 50
READS_MAX = 8
"""The most reads of values for one page. Each ends at 256 KiB, and is repeated at every refresh."""


@attrs.frozen
class Entry:
    """A stored value, and the details that the page shows next to it."""

    key: str
    data: bytes
    details: dict[str, object] = attrs.field(factory=dict)


class Page(NamedTuple):
    """Consecutive entries, and the `start` parameter of the next page, if there is one."""

    entries: list[Entry]
    next: str | None = None
    unread: Sequence[Entry] = ()
    """Further entries of the page, whose values were not read because earlier ones are large."""


@attrs.frozen
class Source:
    """A resource whose entries the data browser reads with the caller's permissions.

    This base class reads maps and the types built on them, such as sets, trees and values.
    """

    connection: Conversation
    name: str
    id: int
    type: str
    codec: str
    """The recorded codec, or an empty string."""

    @property
    def kind(self) -> Kind:
        """What the browser offers for this resource's type."""
        return KINDS[self.type]

    async def page(self, given: Parameters) -> Page:
        """Return the page at `start`, from this server's state. It needs no leader."""
        prefix, start, entries = given.text("prefix"), given.text("start"), list[Entry]()
        if start and not self.kind.has_keys:
            start = str(given.number("start"))
        for _ in range(READS_MAX):
            part = await self.read(prefix, start, PAGE_ROWS - len(entries))
            entries += part.entries
            if part.next is None or len(entries) == PAGE_ROWS:
                return Page(entries, part.next)
            start = part.next
        if not self.kind.has_keys:
            return Page(entries, start)
        rest = await self._read_keys(prefix, start, PAGE_ROWS - len(entries), with_values=False)
        return Page(entries, rest.next, rest.entries)

    async def read(self, prefix: str, start: str, count: int) -> Page:
        """Return up to `count` entries. One read ends early if their values are large."""
        return await self._read_keys(prefix, start, count, with_values=True)

    async def _read_keys(self, prefix: str, start: str, count: int, *, with_values: bool) -> Page:
        keys, values, has_more = await self.connection.read(
            self.id, "page", prefix, start, None, count, with_values
        )
        entries = list(map(self._listed, keys, values or repeat(b"")))
        return Page(entries, keys[-1] + "\0" if has_more else None)

    async def entry(self, given: Parameters) -> Entry | None:
        """Return the entry at `key`, or None."""
        found = await self.connection.read(self.id, "entry", given.text("key"))
        if found is None:
            return None
        data, version, ttl_ms = found
        details = {"version": str(version), "ttl": ttl_ms and ttl_ms / 1000}
        return Entry(given.text("key"), data, details)

    def _listed(self, key: str, data: bytes) -> Entry:
        return Entry(key, data)


class _Pairs(Source):
    """A multimap, whose stored keys end with a digest of the value."""

    def _listed(self, key: str, data: bytes) -> Entry:
        return Entry(key, data, {"label": key.partition("\0")[0]})


class _Counter(Source):
    """A counter, whose value also serves as its version."""

    async def read(self, prefix: str, start: str, count: int) -> Page:
        return Page([Entry("", pack(await self.connection.read(self.id, "get")))])

    async def entry(self, given: Parameters) -> Entry:
        value = await self.connection.read(self.id, "get")
        return Entry("", pack(value), {"version": str(value)})


class _List(Source):
    async def read(self, prefix: str, start: str, count: int) -> Page:
        first = _number(start)
        values, length = await self.connection.read(self.id, "slice", first, first + count)
        entries = [Entry(str(index), data) for index, data in enumerate(values, first)]
        stop = first + len(values)
        return Page(entries, str(stop) if stop < length else None)

    async def entry(self, given: Parameters) -> Entry | None:
        index = given.number("key")
        values, _ = await self.connection.read(self.id, "slice", index, index + 1)
        return Entry(str(index), values[0]) if values else None


class _Messages(Source):
    async def read(self, prefix: str, start: str, count: int) -> Page:
        messages, has_more = await self.connection.read(
            self.id, "tail", _number(start) or None, count
        )
        unix_ms = self.connection.server.replica.multiplexer.journal.unix
        entries = [
            Entry(str(revision), data, {"time": unix_ms(time, revision) / 1000})
            for revision, time, data in messages
        ]
        return Page(entries, entries[-1].key if has_more else None)

    async def entry(self, given: Parameters) -> Entry | None:
        wanted = given.number("key")
        *_, found = await self.connection.read(self.id, "read", wanted - 1, 1)
        return Entry(str(wanted), found[0][2]) if found and found[0][0] == wanted else None


class _DeadLetters(Source):
    async def read(self, prefix: str, start: str, count: int) -> Page:
        items = await self.connection.read(self.id, "dead", _number(start), count)
        entries = [
            Entry(str(item), data, {"attempts": attempts, "reason": reason})
            for item, data, attempts, reason in items
        ]
        # A short page is not necessarily the last: pages also have a size limit.
        has_more = items and await self.connection.read(self.id, "dead", items[-1][0], 1)
        return Page(entries, entries[-1].key if has_more else None)

    async def entry(self, given: Parameters) -> Entry | None:
        wanted = given.number("key")
        found = await self.connection.read(self.id, "dead", wanted - 1, 1)
        return Entry(str(wanted), found[0][1]) if found and found[0][0] == wanted else None


def _number(start: str) -> int:
    """Return the position for a `start` that `Source.page` has validated."""
    return int(start or 0)


class Kind(NamedTuple):
    """What the browser offers for a resource type."""

    title: str
    edits: tuple[str, ...] = ()
    source: type[Source] = Source
    has_keys: bool = True
    fixed_codec: str = ""

    @property
    def has_codec(self) -> bool:
        """Whether the application chooses the codec."""
        return not self.fixed_codec


_ALL_EDITS = "create", "update", "delete"
KINDS = {
    "map": Kind("Keys", _ALL_EDITS),
    "sorted_map": Kind("Keys", _ALL_EDITS),
    "counter_map": Kind("Counters", _ALL_EDITS, fixed_codec="msgpack"),
    "tree": Kind("Nodes", _ALL_EDITS),
    "value": Kind("Value", _ALL_EDITS, has_keys=False),
    "set": Kind("Elements", ("create", "delete"), fixed_codec="bytes"),
    # Pairs can only be deleted. A new pair's key would need a digest of its value, which depends on
    # the application's value type, and the server does not know that type.
    "multi_map": Kind("Pairs", ("delete",), _Pairs),
    "group": Kind("Members"),
    "registry": Kind("Instances", fixed_codec="msgpack"),
    "counter": Kind("Value", ("update",), _Counter, has_keys=False, fixed_codec="msgpack"),
    # Items have no version, so an edit could overwrite one that has moved to the same index.
    "list": Kind("Items", (), _List, has_keys=False),
    "topic": Kind("Latest messages", (), _Messages, has_keys=False),
    "queue": Kind("Dead letters", ("retry", "discard"), _DeadLetters, has_keys=False),
}


async def find_source(
    connection: Conversation, name: str, consistency: str = "sequential"
) -> Source | None:
    """Return the resource with this name, or None if there is none with data to browse."""
    row = await connection.read(DIRECTORY, "find_codec", name, consistency=consistency)
    if row is None or row[1] not in KINDS:
        return None
    return KINDS[row[1]].source(connection, name, *row)


async def source_to_edit(connection: Conversation, given: Parameters, *edits: str) -> Source:
    """Return the resource to edit, given the `name` and `id` that the caller's page showed.

    Raises ConditionFailed if it was deleted or replaced since, and UsageError if its type supports
    none of `edits`.
    """
    name, seen = given.text("name"), given.number("id")
    source = await find_source(connection, name, "linearizable")
    if source is None or source.id != seen:
        raise ConditionFailed(f"{name!r} was deleted or replaced, so nothing changed: reload it")
    if set(edits).isdisjoint(source.kind.edits):
        raise UsageError(
            f"the console cannot {edits[-1]} entries of {source.type} {name!r}: use the library"
        )
    return source
