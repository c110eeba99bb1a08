"""Reads all of a map's raw entries as of a single revision, for exports."""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING

import anyio
import attrs

from folkmoot.core.errors import OperationTimeout
from folkmoot.primitives.maps.map_entries import RawEntry, entry_of_row, read_entries
from folkmoot.primitives.maps.map_listing import Listing, Page, new_value, read_after, read_pages
from folkmoot.primitives.maps.map_machine import MapMachine
from folkmoot.primitives.maps.map_types import Range
from folkmoot.primitives.watching.watch import Watch, WatchBacklog

if TYPE_CHECKING:
    from folkmoot.client.client import ResourceHandle


async def list_entries(resource: ResourceHandle, timeout_s: float) -> list[RawEntry]:
    """Return the entries in key order. `timeout_s` limits each page, not the whole listing."""
    page, following = await read_entries(resource, timeout=timeout_s)
    if following is None:
        return page

    def extend() -> None:
        scope.deadline = anyio.current_time() + timeout_s

    with anyio.move_on_after(timeout_s) as scope:
        async with Watch(resource, _EntryListing(resource, extend), initial=True) as reading:
            entries: list[RawEntry] = await anext(reading)
            return entries
    where = resource.client.describe_connection()
    raise OperationTimeout(f"no page of {resource.name!r} came within {timeout_s:g} s; {where}")


class _EntryListing(Listing):
    def __init__(self, resource: ResourceHandle, on_page: Callable[[], None]) -> None:
        self._resource, self._on_page = resource, on_page

    async def present(self, since: int, backlog: WatchBacklog) -> list[RawEntry]:
        """Read the keys and values of one revision.

        An event has a value, but neither the expiry nor the owner, so a key that was written
        meanwhile is read again for those. If it has gone by then, it is kept only in a map whose
        other keys are permanent, because an import must not make a temporary key permanent.
        """
        found = await read_pages(self._page, new_value, Range(), since, backlog)
        items = await found.as_dict()
        is_permanent = not any(
            one.ttl or one.expires_at or one.owned
            for one in items.values()
            if isinstance(one, RawEntry)
        )
        entries = []
        for key, item in items.items():
            if isinstance(item, RawEntry):
                entries.append(item)
                continue
            page, _, _ = await self._page(key, found.revision, prefix=key)
            if isinstance(later := dict(page).get(key), RawEntry):
                entries.append(attrs.evolve(later, data=item))
            elif is_permanent:
                entries.append(RawEntry(key, item))
        return entries

    async def _page(self, start: str, since: int, prefix: str = "") -> Page[RawEntry | bytes]:
        (rows, following), index = await read_after(
            self._resource, since, MapMachine.folkmoot_entries, prefix, start
        )
        self._on_page()
        return [(row[0], entry_of_row(*row)) for row in rows], following, index
