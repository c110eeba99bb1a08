"""Listings of a map: a range of keys, read page by page, as it was at one revision.

The client's half, for `map.py` and for watches (`map_watch.py`). No clock, no randomness, and no
I/O but what the resource does.

READING PAGES AT ONE REVISION. A map is read page by page, in the order of its keys, while others go
on changing it. After each page, what has been read is exactly what the map held below the boundary
(the first key that has not been read) at the index of that page:

    - a page that was read at r brings its own keys as they were at r;
    - of what happened up to r, changes below the old boundary are folded in, in log order. Changes
      within the page are part of it, and those beyond it will be part of a later page, which is
      read at r or later.

So after the last page it is the whole range, at the index of that page.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable, Mapping, Set
from itertools import repeat
from typing import TYPE_CHECKING, NoReturn, TypeVar, TypeVarTuple

from folkmoot.core.types import Consistency
from folkmoot.primitives.maps.map_machine import PAGE_KEYS_MAX, MapMachine
from folkmoot.primitives.maps.map_types import Range
from folkmoot.primitives.watching.subscription_table import EVERYTHING
from folkmoot.primitives.watching.watch import WatchBacklog, WatchEvent

if TYPE_CHECKING:
    from folkmoot.core.client.client import ResourceHandle
    from folkmoot.core.client.resource import Operation

T = TypeVar("T")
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
    """Wider than the range: this one is taken while the leader has no room for others."""

    def change(self, event: WatchEvent) -> NoReturn:
        """Never called: a listing is over once the state has been read."""
        raise NotImplementedError(f"a listing was asked what {event} means")


class MapListing(Listing):
    """A range of a map, to be read once: with or without values, not beyond `limit` keys."""

    def __init__(
        self, resource: ResourceHandle, where: Range, *, with_values: bool, limit: int | None
    ) -> None:
        self._resource = resource
        self._where = where
        self._with_values = with_values
        self._limit = limit

    async def present(self, since: int, backlog: WatchBacklog) -> Found:
        """Read the range at one index >= `since`."""
        return await read_range(
            self._resource, self._where, since, backlog, self._with_values, self._limit
        )


Found = tuple[dict[str, bytes], int]
"""Keys in order with their values (b"" where they were not asked for), and the index of that."""
Page = tuple[Iterable[tuple[str, T]], str | None, int]
"""The items of a page, the start of the next page if there is one, and the index of the read."""


async def read_range(
    resource: ResourceHandle,
    where: Range,
    since: int,
    backlog: WatchBacklog,
    with_values: bool = True,
    limit: int | None = None,
    on_page: Callable[[list[str], list[bytes]], None] | None = None,
) -> Found:
    """Read a range at one index >= `since`."""

    async def read_page(start: str, since: int) -> Page[bytes]:
        args = where.prefix, max(start, where.start), where.stop, limit or PAGE_KEYS_MAX
        (keys, values, more), index = await read_after(
            resource, since, MapMachine.page, *args, with_values
        )
        if on_page is not None:
            on_page(keys, values or [])
        return zip(keys, values or repeat(b""), strict=False), next_start(keys, more), index

    return await read_pages(read_page, new_value, where, since, backlog, limit)


async def read_pages(
    read_page: Callable[[str, int], Awaitable[Page[T]]],
    item_of: Callable[[WatchEvent], T],
    selected: Range | Set[str],
    since: int,
    backlog: WatchBacklog,
    limit: int | None = None,
) -> tuple[dict[str, T], int]:
    """Read the selected keys at one index >= `since`, as the module's docstring explains.

    `read_page` takes the first key and the oldest acceptable index. `item_of` returns the item
    for a "set" event.
    """
    found, boundary = backlog.progress or (dict[str, T](), "")
    while boundary is not None and (limit is None or len(found) < limit):
        items, following, since = await read_page(boundary, since)
        for event in backlog.take_until(since):
            if event.kind == "cleared":
                found.clear()
            elif (key := event.payload[0]) < boundary and key in selected:
                if event.kind == "set":
                    found[key] = item_of(event)
                else:
                    found.pop(key, None)
        found.update(items)
        backlog.progress = found, following
        boundary = following
    return {key: found[key] for key in sorted(found)[:limit]}, since


def read_after(
    resource: ResourceHandle, since: int, query: Operation[*Args, T], *args: *Args
) -> Awaitable[tuple[T, int]]:
    """Read at or after an index that this session has seen, which any server can do by itself."""
    return resource.query(query, *args, consistency=Consistency.SEQUENTIAL, at_least=since)


def next_start(keys: list[str], more: bool) -> str | None:
    """Return where the page after these keys starts, or None if there is none."""
    return keys[-1] + "\0" if more else None


def new_value(event: WatchEvent) -> bytes:
    """Return the value of a "set" event."""
    value: bytes = event.payload[1]
    return value
