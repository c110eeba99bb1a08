"""Set: a sorted set of strings, with optional TTLs and watches.

The elements are the keys of a map, so the guarantees in `maps/map.py` apply to each element.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import TYPE_CHECKING, Unpack

from folkmoot.core.diagnostics.usage_hints import answers_guesses
from folkmoot.core.errors import UsageError
from folkmoot.core.public_names import publish
from folkmoot.core.types import Duration
from folkmoot.primitives.base.direct_marks import direct, direct_if
from folkmoot.primitives.base.options import OMITTED, ReadOptions, Timestamp, WriteOptions
from folkmoot.primitives.grants.lease import Lease
from folkmoot.primitives.maps._mapped import Mapped
from folkmoot.primitives.maps.map_machine import KEEP
from folkmoot.primitives.maps.map_watch import MapChange
from folkmoot.primitives.maps.views import SetView
from folkmoot.primitives.watching.callbacks import Watchable
from folkmoot.primitives.watching.watch import Watch

if TYPE_CHECKING:
    from folkmoot.client.client import ResourceHandle


@answers_guesses
class Set(Mapped[bytes], Watchable):
    """A sorted set of strings with optional TTLs. Create one with `cluster.set(name)`.

    The limits of `Map` apply, with elements as keys.
    """

    def __init__(self, resource: ResourceHandle) -> None:
        super().__init__(resource, bytes, codec="bytes")

    @direct_if("lease is None")
    async def add(
        self,
        element: str,
        *,
        ttl: Duration | None = None,
        expires_at: Timestamp | None = None,
        owned: bool = False,
        lease: Lease | None = None,
        **options: Unpack[WriteOptions],
    ) -> bool:
        """Add an element. An existing element keeps its TTL and owner.

        If two sessions add the same owned element, the first of them owns it, so it is removed when
        that session ends.

        Args:
            element: The element.
            ttl: Seconds until the element expires. `None` means never.
            expires_at: Expire at this Unix time or aware datetime instead. Downtime counts.
            owned: Remove the new element when this client's session ends.
            lease: Remove the new element when this lease ends.
            **options: Write options: `fence` and `timeout`.

        Returns:
            Whether the element is new.
        """
        found = await self._map.create(
            element, b"", ttl=ttl, expires_at=expires_at, owned=owned, lease=lease, **options
        )
        return found is not None

    @direct_if("isinstance(elements, Collection)")
    async def add_many(self, elements: Iterable[str], **options: Unpack[WriteOptions]) -> None:
        """Add several elements atomically.

        Existing elements keep their TTLs. Watchers receive `Changed` for those too.

        Args:
            elements: The elements to add.
            **options: Write options: `fence` and `timeout`.

        Raises:
            BadCommand: A session or lease owns one of the elements. Use `add()` for it.
            TooLarge: The elements do not fit in one request.
        """
        if isinstance(elements, str):
            raise UsageError(f"add_many({elements!r}): give a list of strings, or use add()")
        values = dict.fromkeys(elements, b"")
        await self._map._set_many(values, KEEP, **options)  # noqa: SLF001 - package-internal

    @direct
    async def touch(
        self,
        element: str,
        ttl: Duration | None = OMITTED,
        *,
        expires_at: Timestamp | None = OMITTED,
        **options: Unpack[WriteOptions],
    ) -> bool:
        """Replace or remove an element's expiry without notifying watchers.

        Args:
            element: The element.
            ttl: Seconds until the element expires. `None` means never. Pass this or `expires_at`.
            expires_at: Expire at this Unix time or aware datetime instead. Downtime counts.
            **options: Write options: `fence` and `timeout`.

        Returns:
            Whether the element is present. An absent element is not added.
        """
        return await self._map.touch(element, ttl=ttl, expires_at=expires_at, **options) is not None

    @direct
    async def discard(self, element: str, **options: Unpack[WriteOptions]) -> bool:
        """Remove an element if it is present.

        Returns:
            Whether it was present.
        """
        return await self._map.delete(element, **options) is not None

    @direct
    async def clear(self, **options: Unpack[WriteOptions]) -> None:
        """Remove all elements."""
        await self._map.clear(**options)

    @direct
    async def contains(self, element: str, **options: Unpack[ReadOptions]) -> bool:
        """Return whether an element is present."""
        return await self._map.contains(element, **options)

    @direct
    async def size(self, **options: Unpack[ReadOptions]) -> int:
        """Return the number of elements."""
        return await self._map.size(**options)

    @direct
    async def elements(
        self,
        *,
        prefix: str = "",
        start: str = "",
        stop: str | None = None,
        limit: int | None = None,
        **options: Unpack[ReadOptions],
    ) -> list[str]:
        """Return elements in sorted order, as of a single revision.

        Args:
            prefix: Include only elements that start with this string.
            start: The inclusive lower bound.
            stop: The exclusive upper bound.
            limit: Maximum number of elements.
            **options: Read options: `consistency`, `at_least` and `timeout`.
        """
        return await self._map.keys(prefix=prefix, start=start, stop=stop, limit=limit, **options)

    def watch(
        self,
        *,
        prefix: str = OMITTED,
        initial: bool = False,
        buffer: int | None = None,
        follow: bool = False,
    ) -> Watch[MapChange[bytes]]:
        """Watch elements being added and removed.

        Args:
            prefix: Include only elements that start with this string.
            initial: Start with a `Resync` that contains the current state.
            buffer: Maximum number of unread events. `None` allows 64 MiB. A reader that falls
                further behind gets a `Resync`.
            follow: If the resource is deleted, wait for a new one and continue with a `Resync`.

        Returns:
            An async context manager and iterator of `Changed` and `Deleted` events whose `key` is
            the element. A `Resync` replaces missed events; its snapshot is a dict keyed by element.
        """
        return self._map.watch(prefix=prefix, initial=initial, buffer=buffer, follow=follow)

    def cached(
        self,
        *,
        prefix: str = "",
        max_bytes: int | None = None,
        timeout: Duration | None = None,
        follow: bool = False,
    ) -> SetView:
        """Keep a live local copy of the set, which is read without I/O.

        Args:
            prefix: Include only elements that start with this string.
            max_bytes: The size limit of the copy. `None` means no limit. Beyond it, loading and
                reading raise `LimitExceeded`.
            timeout: Seconds allowed for the initial load. `None` uses `client.operation_timeout_s`.
            follow: If the resource is deleted, keep the last contents until a new one exists.

        Returns:
            A read-only view to use in an `async with` block.
        """
        return SetView(self.watch(prefix=prefix, follow=follow), max_bytes, timeout)


publish(globals())
