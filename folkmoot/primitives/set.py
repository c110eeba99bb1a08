"""Set: texts, each at most once, in order, perhaps with a time to live, and with watches.

What a map promises for its keys holds for the elements: see `map.py`.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import TYPE_CHECKING, Any, Unpack

from folkmoot.core.errors import UsageError
from folkmoot.core.types import Duration
from folkmoot.core.usage_hints import instead
from folkmoot.primitives._mapped import Mapped
from folkmoot.primitives._options import ReadOptions, WriteOptions
from folkmoot.primitives._watch import BUFFER_EVENTS, Watch
from folkmoot.primitives.map_machine import KEEP
from folkmoot.primitives.map_watch import MapChange

if TYPE_CHECKING:
    from folkmoot.core.client.client import ResourceHandle


@instead(
    {
        "in": "await s.contains(element)",
        "for": "for element in await s.elements():",
        "async for": "async with s.watch() as changes:",
        "len": "await s.size()",
        "remove": "await s.discard(element)",
        "update": "await s.add_many(elements)",
    }
)
class Set(Mapped[bytes]):
    """A set of texts, in all processes that use its name.

    Making one does no I/O. Any operation may raise ResourceDeleted, ResourceTypeError and
    ClosedError (not applied), and, when the session is lost, SessionExpired (not applied) or
    OutcomeUnknown (perhaps applied).
    """

    def __init__(self, resource: ResourceHandle) -> None:
        super().__init__(resource, bytes, codec="bytes")

    async def add(
        self,
        element: str,
        *,
        ttl: Duration | None = None,
        owned: bool = False,
        **options: Unpack[WriteOptions],
    ) -> bool:
        """Add an element, for `ttl` or for ever; say whether it is new.

        With `owned`, it is removed when this client's session ends.
        """
        found = await self._map.create(element, b"", ttl=ttl, owned=owned, **options)
        return found is not None

    async def add_many(self, elements: Iterable[str], **options: Unpack[WriteOptions]) -> None:
        """Add all of these in one entry, all or none.

        One that is there keeps its time to live; watches hear Changed for it, too. Raises
        BadCommand (not applied) where a session owns one of them: use `add` for those.
        """
        if isinstance(elements, str):
            raise UsageError(f"add_many({elements!r}): give a list of texts, or use add()")
        values = dict.fromkeys(elements, b"")
        await self._map._set_many(values, KEEP, **options)  # noqa: SLF001 - of the same kit

    async def discard(self, element: str, **options: Unpack[WriteOptions]) -> bool:
        """Remove an element; say whether it was there."""
        return await self._map.delete(element, **options) is not None

    async def clear(self, **options: Unpack[WriteOptions]) -> None:
        """Remove all elements."""
        await self._map.clear(**options)

    async def contains(self, element: str, **options: Unpack[ReadOptions]) -> bool:
        """Say whether an element is there."""
        return await self._map.contains(element, **options)

    async def size(self, **options: Unpack[ReadOptions]) -> int:
        """Return the number of elements."""
        return await self._map.size(**options)

    async def elements(
        self,
        *,
        prefix: str = "",
        start: str = "",
        stop: str | None = None,
        limit: int | None = None,
        **options: Unpack[ReadOptions],
    ) -> list[str]:
        """Return the elements with `prefix`, from `start` on and below `stop`, in order."""
        return await self._map.keys(prefix=prefix, start=start, stop=stop, limit=limit, **options)

    async def describe(self, **options: Unpack[ReadOptions]) -> Any:
        """Return what an operator wants to know."""
        return await self._map.describe(**options)

    def watch(
        self, *, prefix: str | None = None, initial: bool = False, buffer: int = BUFFER_EVENTS
    ) -> Watch[MapChange[bytes]]:
        """Return a watch of the elements, or of those with a prefix, for `async with`.

        It yields Changed for one that was added, and Deleted: the element is their `key`. Where
        some were missed, it yields Resync, whose snapshot has the elements as keys. With `initial`,
        a Resync comes first.
        """
        return self._map.watch(prefix=prefix, initial=initial, buffer=buffer)
