"""Reads a range of a map in pages, and returns its contents as of a single revision.

This is client code, used by `map.py` and `map_watch.py`. Its only I/O is queries to the resource.

Pages are read in key order while other clients keep writing, so the client also subscribes to the
map's events. The *boundary* is the key at which the next page starts. For a page read at index r:

* Events up to r for keys below the old boundary are applied to the earlier pages, in log order.
* Other events up to r are dropped. This page already reflects them, or a later page will, because
  later pages are read at r or after.
* The page's items are added, and the boundary moves past them.

After each page, the result is exactly what the map held below the boundary at index r. After the
last page, that is the whole range.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Awaitable, Callable, Iterable, Iterator, Mapping, Set
from itertools import islice, repeat
from typing import TYPE_CHECKING, Generic, NoReturn, TypeVar, TypeVarTuple

from folkmoot.client.deadline import QuotaRetry
from folkmoot.client.session.events import Event
from folkmoot.core.types import Consistency
from folkmoot.primitives.maps.map_machine import PAGE_KEYS_MAX, MapMachine
from folkmoot.primitives.maps.map_types import Range
from folkmoot.primitives.watching.pacing import each, slices
from folkmoot.primitives.watching.subscription_table import EVERYTHING
from folkmoot.primitives.watching.watch import WatchBacklog

if TYPE_CHECKING:
    from folkmoot.client.client import ResourceHandle
    from folkmoot.client.resource import Operation

T = TypeVar("T")
V = TypeVar("V")
Args = TypeVarTuple("Args")

EVENTS: Mapping[str, bool] = {
    **dict.fromkeys(("set", "removed", "expired", "left"), True),
    "cleared": False,
}
"""A map's events, and whether the payload of each begins with a key."""


class Listing:
    """Base class of the watch sources that read a map once. Subclasses implement `present`."""

    events: Mapping[str, bool] = EVENTS
    filter = EVERYTHING
    """A listing subscribes to all keys, even if it reads fewer.

    This is the only filter that the leader still accepts when disk space is low.
    """

    def change(self, event: Event) -> NoReturn:
        """Never called: a listing is over once the state has been read."""
        raise NotImplementedError(f"a listing was asked what {event} means")


class MapListing(Listing):
    """Reads a range of a map once, with or without values, up to `limit` keys."""

    def __init__(self, where: Range, *, with_values: bool, limit: int | None) -> None:
        self._where = where
        self._with_values = with_values
        self._limit = limit

    async def present(self, since: int, backlog: WatchBacklog) -> Found[bytes]:
        """Read the range as of a single log index, `since` or later."""
        return await read_range(self._where, since, backlog, self._with_values, self._limit)


class Found(Generic[T]):
    """The items of a listing at one revision. It can be consumed once.

    The items are kept in small dicts with ascending, disjoint key ranges, so that the event loop
    never has to sort, decode or free all of them in one step.
    """

    def __init__(self, limit: int | None = None) -> None:
        self.revision = 0
        self.count = 0
        self._limit = limit
        self._parts: list[dict[str, T]] = [{}]
        self._starts = [""]
        self._unsorted: set[int] = set()

    def add_page(self, items: Iterable[tuple[str, T]], revision: int) -> None:
        """Append a page that was read at `revision`. Its keys must sort after all existing keys."""
        for part in slices(items):
            self._starts.append(part[0][0])
            self._parts.append(dict(part))
            self.count += len(part)
        self.revision = revision

    def put(self, key: str, item: T) -> None:
        """Add or replace an item."""
        number = bisect_right(self._starts, key) - 1
        if key not in self._parts[number]:
            self.count += 1
            self._unsorted.add(number)
        self._parts[number][key] = item

    def remove(self, key: str) -> None:
        """Remove an item, if it exists."""
        part = self._parts[bisect_right(self._starts, key) - 1]
        self.count -= key in part
        part.pop(key, None)

    def clear(self) -> None:
        """Remove all items."""
        self.count, self._parts, self._starts = 0, [{}], [""]

    def parts(self) -> Iterator[dict[str, T]]:
        """Remove and yield the items in key order, up to the limit."""
        left = self.count if self._limit is None else self._limit
        for number, part in enumerate(self._parts):
            self._parts[number] = {}
            items = dict(sorted(part.items())) if number in self._unsorted else part
            if items and left > 0:
                yield items if len(items) <= left else dict(islice(items.items(), left))
            left -= len(items)

    async def keys(self) -> list[str]:
        """Return the keys."""
        keys: list[str] = []
        await each(self.parts(), keys.extend)
        return keys

    async def decoded(self, decode: Callable[[str, T], V], where: Range) -> dict[str, V]:
        """Return the decoded items that `where`, the range that was read, selects."""
        values: dict[str, V] = {}

        def add(part: dict[str, T]) -> None:
            values.update({key: decode(key, item) for key, item in where.narrow(part).items()})

        await each(self.parts(), add)
        return values

    async def as_dict(self) -> dict[str, T]:
        """Return the items in one dict, without decoding them."""
        items: dict[str, T] = {}
        await each(self.parts(), items.update)
        return items


Page = tuple[Iterable[tuple[str, T]], str | None, int]
"""The items of a page, the start of the next page if there is one, and the index of the read."""


async def read_range(
    where: Range,
    since: int,
    backlog: WatchBacklog,
    with_values: bool = True,
    limit: int | None = None,
) -> Found[bytes]:
    """Read a range of keys in pages, as of a single log index, `since` or later."""

    async def read_page(start: str, since: int) -> Page[bytes]:
        args = where.prefix, max(start, where.start), where.stop, limit or PAGE_KEYS_MAX
        (keys, values, more), index = await read_after(
            backlog.resource, since, MapMachine.page, *args, with_values
        )
        return zip(keys, values or repeat(b""), strict=False), next_start(keys, more), index

    return await read_pages(read_page, new_value, where, since, backlog, limit)


async def read_pages(
    read_page: Callable[[str, int], Awaitable[Page[T]]],
    item_of: Callable[[Event], T],
    selected: Range | Set[str],
    since: int,
    backlog: WatchBacklog,
    limit: int | None = None,
) -> Found[T]:
    """Read the selected keys in pages, as of a single log index, `since` or later.

    After each page, the events in `backlog` bring the earlier pages up to date.

    `read_page` takes the first key and the oldest acceptable index. `item_of` returns the item
    for a "set" event.
    """
    found = Found[T](limit)
    boundary: str | None = ""
    while boundary is not None and (limit is None or found.count < limit):
        items, following, since = await read_page(boundary, since)
        for event in backlog.take_until(since):
            if event.kind == "cleared":
                found.clear()
            elif (key := event.payload[0]) < boundary and key in selected:
                if event.kind == "set":
                    found.put(key, item_of(event))
                else:
                    found.remove(key)
        found.add_page(items, since)
        boundary = following
    return found


def read_after(
    resource: ResourceHandle, since: int, query: Operation[*Args, T], *args: *Args
) -> Awaitable[tuple[T, int]]:
    """Run a query at an index >= `since`, which this session must already have seen.

    The read is sequential, so any server can serve it without contacting the leader. It waits for
    a rate quota, so that a listing keeps the pages that it has read.
    """
    return QuotaRetry(resource.client).run(
        lambda: resource.query(query, *args, consistency=Consistency.SEQUENTIAL, at_least=since)
    )


def next_start(keys: list[str], more: bool) -> str | None:
    """Return where the page after these keys starts, or None if there is none."""
    return keys[-1] + "\0" if more else None


def new_value(event: Event) -> bytes:
    """Return the value of a "set" event."""
    value: bytes = event.payload[1]
    return value
