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

from collections.abc import Callable, Mapping
from itertools import repeat
from typing import TYPE_CHECKING

from folkmoot.core.types import Consistency
from folkmoot.primitives.maps.map_machine import PAGE_KEYS_MAX, MapMachine
from folkmoot.primitives.maps.map_types import Range
from folkmoot.primitives.watching.subscription_table import EVERYTHING
from folkmoot.primitives.watching.watch import WatchBacklog, WatchEvent

if TYPE_CHECKING:
    from folkmoot.core.client.client import ResourceHandle

EVENTS: Mapping[str, bool] = {
    **dict.fromkeys(("set", "removed", "expired", "left"), True),
    "cleared": False,
}
"""A map's events, and whether the payload of each begins with a key."""


class MapListing:
    """A range of a map, to be read once: with or without values, not beyond `limit` keys."""

    events: Mapping[str, bool] = EVENTS
    filter = EVERYTHING
    """Wider than the range: this one is taken while the leader has no room for others."""

    def __init__(
        self, resource: ResourceHandle, where: Range, *, with_values: bool, limit: int | None
    ) -> None:
        self._resource = resource
        self._where = where
        self._with_values = with_values
        self._limit = limit

    def change(self, event: WatchEvent) -> Found:
        """Never called: a listing is over once the state has been read."""
        raise NotImplementedError(f"a listing was asked what {event} means")

    async def present(self, since: int, backlog: WatchBacklog) -> Found:
        """Read the range at one index >= `since`."""
        return await read_range(
            self._resource, self._where, since, backlog, self._with_values, self._limit
        )


Found = tuple[dict[str, bytes], int]
"""Keys in order with their values (b"" where they were not asked for), and the index of that."""


async def read_range(
    resource: ResourceHandle,
    where: Range,
    since: int,
    backlog: WatchBacklog,
    with_values: bool = True,
    limit: int | None = None,
    on_page: Callable[[list[str], list[bytes]], None] | None = None,
) -> Found:
    """Read a range at one index >= `since`, as the module's docstring explains."""
    found, boundary = backlog.progress or (dict[str, bytes](), where.start)
    more = True
    while more and (limit is None or len(found) < limit):
        # Behind `since`, which this session has seen, any server will do, and none needs a round.
        (keys, values, more), since = await resource.query(
            MapMachine.page,
            *(where.prefix, boundary, where.stop, limit or PAGE_KEYS_MAX, with_values),
            consistency=Consistency.SEQUENTIAL,
            at_least=since,
        )
        if on_page is not None:
            on_page(keys, values or [])
        _fold(found, where, boundary, backlog.take_until(since))
        found.update(zip(keys, values or repeat(b""), strict=False))
        if more:
            boundary = keys[-1] + "\0"
            backlog.progress = found, boundary
    return dict(sorted(found.items())[:limit]), since


def _fold(found: dict[str, bytes], where: Range, boundary: str, events: list[WatchEvent]) -> None:
    """Bring what was read, which is all below `boundary`, forward over these events."""
    for event in events:
        if event.kind == "cleared":
            found.clear()
            continue
        key = event.payload[0]
        if key < boundary and key in where:
            if event.kind == "set":
                found[key] = event.payload[1]
            else:
                found.pop(key, None)
