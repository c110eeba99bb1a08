"""SortedMap: a map that can find its first and last keys, and the neighbors of a key.

The guarantees in `map.py` apply. Keys sort by code point, so format numbers and times to sort
correctly as strings, as in f"{number:012}" and `time.isoformat()`.

The state machine is in `sorted_map_machine.py`.
"""

from __future__ import annotations

from typing import Generic, TypeVar, Unpack

from folkmoot.client.first_call import (
    checks_sizes,
)
from folkmoot.core.public_names import publish
from folkmoot.primitives.base.direct_marks import direct
from folkmoot.primitives.base.options import ReadOptions, WriteOptions
from folkmoot.primitives.maps.map import Map
from folkmoot.primitives.maps.sorted_map_machine import SortedMapMachine

V = TypeVar("V")


class SortedMap(Map[V], Generic[V]):
    """A `Map` with lookups by key order.

    Create one with `cluster.sorted_map(name)`. Keys sort by code point, so pad numbers with zeros.
    """

    @direct
    async def first(self, **options: Unpack[ReadOptions]) -> tuple[str, V] | None:
        """Find the entry with the smallest key.

        Returns:
            A `(key, value)` pair, or `None` if there is no such entry.
        """
        return await self._nearest(None, above=True, inclusive=True, **options)

    @direct
    async def last(self, **options: Unpack[ReadOptions]) -> tuple[str, V] | None:
        """Find the entry with the largest key.

        Returns:
            A `(key, value)` pair, or `None` if there is no such entry.
        """
        return await self._nearest(None, above=False, inclusive=True, **options)

    @direct
    async def floor(self, key: str, **options: Unpack[ReadOptions]) -> tuple[str, V] | None:
        """Find the entry with the largest key less than or equal to `key`.

        Args:
            key: The key to compare with. It need not exist.
            **options: Read options: `consistency`, `at_least` and `timeout`.

        Returns:
            A `(key, value)` pair, or `None` if there is no such entry.
        """
        return await self._nearest(key, above=False, inclusive=True, **options)

    @direct
    async def ceiling(self, key: str, **options: Unpack[ReadOptions]) -> tuple[str, V] | None:
        """Find the entry with the smallest key greater than or equal to `key`.

        Args:
            key: The key to compare with. It need not exist.
            **options: Read options: `consistency`, `at_least` and `timeout`.

        Returns:
            A `(key, value)` pair, or `None` if there is no such entry.
        """
        return await self._nearest(key, above=True, inclusive=True, **options)

    @direct
    async def lower(self, key: str, **options: Unpack[ReadOptions]) -> tuple[str, V] | None:
        """Find the entry with the largest key less than `key`.

        Args:
            key: The key to compare with. It need not exist.
            **options: Read options: `consistency`, `at_least` and `timeout`.

        Returns:
            A `(key, value)` pair, or `None` if there is no such entry.
        """
        return await self._nearest(key, above=False, inclusive=False, **options)

    @direct
    async def higher(self, key: str, **options: Unpack[ReadOptions]) -> tuple[str, V] | None:
        """Find the entry with the smallest key greater than `key`.

        Args:
            key: The key to compare with. It need not exist.
            **options: Read options: `consistency`, `at_least` and `timeout`.

        Returns:
            A `(key, value)` pair, or `None` if there is no such entry.
        """
        return await self._nearest(key, above=True, inclusive=False, **options)

    @direct
    async def pop_first(self, **options: Unpack[WriteOptions]) -> tuple[str, V] | None:
        """Remove the entry with the smallest key. Watchers receive `Deleted`.

        Returns:
            A `(key, value)` pair, or `None` if there is no such entry.
        """
        return await self._pop_end(last=False, **options)

    @direct
    async def pop_last(self, **options: Unpack[WriteOptions]) -> tuple[str, V] | None:
        """Remove the entry with the largest key. Watchers receive `Deleted`.

        Returns:
            A `(key, value)` pair, or `None` if there is no such entry.
        """
        return await self._pop_end(last=True, **options)

    @checks_sizes
    async def _nearest(
        self, key: str | None, *, above: bool, inclusive: bool, **options: Unpack[ReadOptions]
    ) -> tuple[str, V] | None:
        wanted = None if key is None else self._key(key)
        found, _ = await self._read(SortedMapMachine.nearest, wanted, above, inclusive, **options)
        return None if found is None else (found[0], self._values.decode(*found))

    async def _pop_end(
        self, *, last: bool, **options: Unpack[WriteOptions]
    ) -> tuple[str, V] | None:
        revision, key, data = await self._write(SortedMapMachine.pop_end, last, **options)
        self._note_revision(revision)
        return None if key is None or data is None else (key, self._values.decode(key, data))


publish(globals())
