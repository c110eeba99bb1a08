"""The methods of `Map` that list a range of keys, in key order and at one revision."""

from __future__ import annotations

from collections.abc import Iterable
from itertools import repeat
from typing import Generic, TypeVar, Unpack

from folkmoot.client.deadline import Deadline
from folkmoot.core.types import integer
from folkmoot.primitives.base.direct_marks import direct
from folkmoot.primitives.base.options import (
    ReadOptions,
)
from folkmoot.primitives.maps._bulk_reads import EntryListing, Row
from folkmoot.primitives.maps.map_access import MapAccess, entry_of
from folkmoot.primitives.maps.map_listing import Found, MapListing, next_start
from folkmoot.primitives.maps.map_machine import (
    PAGE_KEYS_MAX,
    MapMachine,
)
from folkmoot.primitives.maps.map_types import (
    Entry,
    MapPage,
    MapSnapshot,
    Range,
)
from folkmoot.primitives.watching.pacing import to_dict, to_list

V = TypeVar("V")


class MapRanges(MapAccess[V], Generic[V]):
    """The listings that `Map` inherits."""

    @direct
    async def keys(
        self,
        *,
        prefix: str = "",
        start: str = "",
        stop: str | None = None,
        limit: int | None = None,
        **options: Unpack[ReadOptions],
    ) -> list[str]:
        """Return keys in sorted order, as of a single revision.

        Args:
            prefix: Include only keys that start with this string.
            start: The inclusive lower bound on keys.
            stop: The exclusive upper bound on keys.
            limit: Maximum number of keys.
            **options: Read options: `consistency`, `at_least` and `timeout`.

        Raises:
            Overloaded: The listing spans many pages and changes too quickly to complete.
        """
        where = Range(prefix, start, stop)
        found = await self._list(where, limit, with_values=False, **options)
        return await found.keys()

    @direct
    async def values(
        self,
        *,
        prefix: str = "",
        start: str = "",
        stop: str | None = None,
        limit: int | None = None,
        **options: Unpack[ReadOptions],
    ) -> list[V]:
        """Return values in key order, as of a single revision.

        Args:
            prefix: Include only keys that start with this string.
            start: The inclusive lower bound on keys.
            stop: The exclusive upper bound on keys.
            limit: Maximum number of keys.
            **options: Read options: `consistency`, `at_least` and `timeout`.

        Raises:
            Overloaded: The listing spans many pages and changes too quickly to complete.
        """
        found = await self.snapshot(prefix=prefix, start=start, stop=stop, limit=limit, **options)
        return await to_list(found.items.values())

    @direct
    async def items(
        self,
        *,
        prefix: str = "",
        start: str = "",
        stop: str | None = None,
        limit: int | None = None,
        **options: Unpack[ReadOptions],
    ) -> list[tuple[str, V]]:
        """Return `(key, value)` pairs in key order, as of a single revision.

        Args:
            prefix: Include only keys that start with this string.
            start: The inclusive lower bound on keys.
            stop: The exclusive upper bound on keys.
            limit: Maximum number of keys.
            **options: Read options: `consistency`, `at_least` and `timeout`.

        Raises:
            Overloaded: The listing spans many pages and changes too quickly to complete.
        """
        found = await self.snapshot(prefix=prefix, start=start, stop=stop, limit=limit, **options)
        return await to_list(found.items.items())

    @direct
    async def snapshot(
        self,
        *,
        prefix: str = "",
        start: str = "",
        stop: str | None = None,
        limit: int | None = None,
        **options: Unpack[ReadOptions],
    ) -> MapSnapshot[V]:
        """Return a range of items together with the revision at which they were read.

        Args:
            prefix: Include only keys that start with this string.
            start: The inclusive lower bound on keys.
            stop: The exclusive upper bound on keys.
            limit: Maximum number of keys.
            **options: Read options: `consistency`, `at_least` and `timeout`.

        Raises:
            Overloaded: The listing spans many pages and changes too quickly to complete.
        """
        where = Range(prefix, start, stop)
        found = await self._list(where, limit, with_values=True, **options)
        return MapSnapshot(await found.decoded(self._values.decode_among, where), found.revision)

    @direct
    async def entries(
        self,
        *,
        prefix: str = "",
        start: str = "",
        stop: str | None = None,
        limit: int | None = None,
        **options: Unpack[ReadOptions],
    ) -> dict[str, Entry[V]]:
        """Return each key's value, version and TTL, in key order.

        The values and versions are those of a single revision. In a listing of several pages, the
        TTLs are read at different times, and the TTL can be 0 for a key that has been deleted since
        that revision.

        Args:
            prefix: Include only keys that start with this string.
            start: The inclusive lower bound on keys.
            stop: The exclusive upper bound on keys.
            limit: Maximum number of keys.
            **options: Read options: `consistency`, `at_least` and `timeout`.

        Raises:
            Overloaded: The listing spans many pages and changes too quickly to complete.
        """
        where, left = Range(prefix, start, stop), Deadline(options.get("timeout"))
        page = await self._entry_page(where, limit, **options)
        if page.next is None or len(page.items) == limit:
            return page.items
        rows = await self._read_pages(EntryListing(self._resource, where, limit), left)
        return await self._entries(rows.items())

    @direct
    async def entry_page(
        self,
        *,
        prefix: str = "",
        start: str = "",
        limit: int | None = None,
        **options: Unpack[ReadOptions],
    ) -> MapPage[Entry[V]]:
        """Like `page()`, with each key's value, version and TTL.

        Args:
            prefix: Include only keys that start with this string.
            start: The inclusive lower bound on keys, such as the previous page's `next`.
            limit: Maximum number of keys.
            **options: Read options: `consistency`, `at_least` and `timeout`.
        """
        return await self._entry_page(Range(prefix, start), limit, **options)

    @direct
    async def page(
        self,
        *,
        prefix: str = "",
        start: str = "",
        limit: int | None = None,
        **options: Unpack[ReadOptions],
    ) -> MapPage[V]:
        """Return the items that fit into one response of about 256 KiB, and where to continue.

        Args:
            prefix: Include only keys that start with this string.
            start: The inclusive lower bound on keys, such as the previous page's `next`.
            limit: Maximum number of keys.
            **options: Read options: `consistency`, `at_least` and `timeout`.
        """
        where = Range(prefix, start)
        count = PAGE_KEYS_MAX if limit is None else integer(limit, "limit", 1)
        (keys, values, more), revision = await self._read(
            MapMachine.page, where.prefix, where.start, None, count, True, **options
        )
        stored = zip(keys, values or (), strict=True)
        items = {key: self._values.decode_among(key, data) for key, data in stored}
        return MapPage(items, revision, next_start(keys, more))

    async def _list(
        self, where: Range, limit: int | None, with_values: bool, **options: Unpack[ReadOptions]
    ) -> Found[bytes]:
        """Read a range at one revision.

        If one page is not enough, start again with a temporary watch (see `map_listing.py`).
        """
        if limit is not None:
            limit = integer(limit, "limit", 1)
        left = Deadline(options.get("timeout"))
        page = (where.prefix, where.start, where.stop, limit or PAGE_KEYS_MAX, with_values)
        (keys, values, more), revision = await self._read(MapMachine.page, *page, **options)
        if not more or len(keys) == limit:
            found = Found[bytes]()
            found.add_page(zip(keys, values or repeat(b""), strict=False), revision)
            return found
        return await self._read_pages(MapListing(where, with_values=with_values, limit=limit), left)

    async def _entry_page(
        self, where: Range, limit: int | None, **options: Unpack[ReadOptions]
    ) -> MapPage[Entry[V]]:
        count = PAGE_KEYS_MAX if limit is None else integer(limit, "limit", 1)
        args = where.prefix, where.start, where.stop, count
        page, revision = await self._read(MapMachine.folkmoot_entry_page, *args, **options)
        keys, rows, more = page
        entries = await self._entries(zip(keys, rows, strict=True))
        return MapPage(entries, revision, next_start(keys, more))

    async def _entries(self, rows: Iterable[tuple[str, Row]]) -> dict[str, Entry[V]]:
        decode = self._values.decode_among
        return await to_dict((key, entry_of(decode(key, row[0]), row)) for key, row in rows)
