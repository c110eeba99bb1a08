"""`Map.entries` and `Map.get_many`, for results that need more than one response.

`map_listing.py` explains how pages that were read at different times are combined into a result
that is consistent at one revision.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Iterable
from typing import TYPE_CHECKING

from folkmoot.client.session.events import Event
from folkmoot.core.errors import LimitExceeded
from folkmoot.primitives.maps.map_listing import (
    Found,
    Listing,
    Page,
    new_value,
    next_start,
    read_after,
    read_pages,
)
from folkmoot.primitives.maps.map_machine import PAGE_BYTES_MAX, PAGE_KEYS_MAX, MapMachine
from folkmoot.primitives.maps.map_types import Range
from folkmoot.primitives.watching.pacing import each, slices
from folkmoot.primitives.watching.watch import WatchBacklog

if TYPE_CHECKING:
    from folkmoot.client.client import ResourceHandle

Row = tuple[bytes, int, int | None]
"""An encoded value, its version, and its remaining TTL in milliseconds (None if it has none)."""
_UNKNOWN_TTL = -1


class EntryListing(Listing):
    """Reads a range of a map once, with each key's version and TTL."""

    def __init__(self, resource: ResourceHandle, where: Range, limit: int | None) -> None:
        self._resource = resource
        self._where = where
        self._limit = limit

    async def present(self, since: int, backlog: WatchBacklog) -> dict[str, Row]:
        """Read the values and versions as of a single log index, `since` or later."""
        found = await read_pages(self._read_page, _row_of, self._where, since, backlog, self._limit)
        rows = await found.as_dict()
        await self._fill_ttls(rows, found.revision)
        return rows

    async def _read_page(self, start: str, since: int) -> Page[Row]:
        where, limit = self._where, self._limit or PAGE_KEYS_MAX
        args = where.prefix, max(start, where.start), where.stop, limit
        (keys, rows, more), index = await read_after(
            self._resource, since, MapMachine.folkmoot_entry_page, *args
        )
        return zip(keys, rows, strict=True), next_start(keys, more), index

    async def _fill_ttls(self, rows: dict[str, Row], since: int) -> None:
        """Read the TTLs of the keys that were set during the listing. Events do not carry them."""
        unknown: list[str] = []
        await each(
            slices(rows), lambda keys: unknown.extend(k for k in keys if rows[k][2] == _UNKNOWN_TTL)
        )
        limits = self._resource.client.limits
        count = max(1, min(PAGE_KEYS_MAX, limits.frame_bytes_max // 2 // limits.key_bytes_max))
        for at in range(0, len(unknown), count):
            keys = unknown[at : at + count]
            ttls, _ = await read_after(self._resource, since, MapMachine.folkmoot_ttls, keys)
            for key, ttl in zip(keys, ttls, strict=True):
                rows[key] = rows[key][0], rows[key][1], ttl


def _row_of(event: Event) -> Row:
    return new_value(event), event.index, _UNKNOWN_TTL


class KeyListing(Listing):
    """Reads the values of the given keys once, in as many requests as they need.

    Servers reject a `get_many` of several keys whose values exceed `PAGE_BYTES_MAX`, but return a
    single value of any size. This class therefore halves the number of keys per request after a
    rejection, and doubles it after a small response. That works with servers of every release.
    """

    def __init__(self, resource: ResourceHandle, keys: Iterable[str]) -> None:
        self._resource = resource
        self._keys = sorted(set(keys))
        self._count = max(1, len(self._keys) // 2)

    async def present(self, since: int, backlog: WatchBacklog) -> Found[bytes]:
        """Read the values of the keys that exist, as of a single log index, `since` or later."""
        return await read_pages(self._read_page, new_value, set(self._keys), since, backlog)

    async def _read_page(self, start: str, since: int) -> Page[bytes]:
        first = bisect_left(self._keys, start)
        keys = self._keys[first : first + self._count]
        try:
            values, index = await read_after(self._resource, since, MapMachine.get_many, keys)
        except LimitExceeded:
            if len(keys) == 1:
                raise
            self._count = len(keys) // 2
            return await self._read_page(start, since)
        items = [(key, data) for key, data in zip(keys, values, strict=True) if data is not None]
        if 2 * sum(len(data) for _, data in items) <= PAGE_BYTES_MAX:
            self._count *= 2
        return items, next_start(keys, keys[-1] != self._keys[-1]), index
