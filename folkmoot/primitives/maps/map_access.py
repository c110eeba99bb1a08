"""What all methods of `Map` share: checking keys, sending changes and reading pages."""

from __future__ import annotations

from collections.abc import Collection
from typing import Generic, TypeVar, Unpack

from folkmoot.client.deadline import Deadline
from folkmoot.client.resource import Operation
from folkmoot.client.session.loan import in_event_loop
from folkmoot.primitives.base.options import (
    WriteOptions,
)
from folkmoot.primitives.base.proxy import Args, Proxy
from folkmoot.primitives.maps._bulk_reads import Row
from folkmoot.primitives.maps.map_types import (
    Entry,
    check_key,
    plain_key,
)
from folkmoot.primitives.values.encoding import Values
from folkmoot.primitives.watching.watch import Source, Watch

V = TypeVar("V")
D = TypeVar("D")
R = TypeVar("R", int, int | None)


class MapAccess(Proxy, Generic[V]):
    """The base of the classes from which `Map` inherits its methods."""

    _values: Values[V]

    async def _change(
        self,
        operation: Operation[Unpack[Args], R],
        *args: Unpack[Args],
        **options: Unpack[WriteOptions],
    ) -> R:
        revision = await self._write(operation, *args, **options)
        self._note_revision(revision or 0)
        return revision

    async def _read_pages(self, listing: Source[D], left: Deadline) -> D:
        async def read() -> D:
            with left.limit(f"{self!r} was not listed within the timeout", self._client):
                async with Watch(self._resource, listing, initial=True) as reading:
                    return await anext(reading)

        return await in_event_loop(self._resource, read)

    def _keys(self, keys: Collection[str]) -> Collection[str]:
        """Validate and normalize keys as `_key` does, with a fast path for short plain strings."""
        are_plain = {str}.issuperset(map(type, keys))
        if are_plain and 4 * max(map(len, keys), default=0) <= self._client.limits.key_bytes_max:
            return keys
        return [self._key(key) for key in keys]

    def _key(self, key: str) -> str:
        bytes_max = self._client.limits.key_bytes_max
        if type(key) is not str or 4 * len(key) > bytes_max:  # a character takes 4 bytes at most
            key = plain_key(key)
            check_key(key, bytes_max, f"{self!r}")
        return key


def entry_of(value: V, row: Row) -> Entry[V]:
    """Return an entry from its decoded value and its stored row."""
    _, version, ttl_ms = row
    return Entry(value, version, None if ttl_ms is None else ttl_ms / 1000)
