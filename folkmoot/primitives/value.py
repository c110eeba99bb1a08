"""Value: one value, with a version, perhaps a time to live, and watches.

What a map promises for a key holds for it: see `map.py`.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Generic, TypeVar, Unpack

from folkmoot.core.types import Duration
from folkmoot.core.usage_hints import instead
from folkmoot.primitives._mapped import Mapped
from folkmoot.primitives._options import Fence, ReadOptions, WriteOptions
from folkmoot.primitives._watch import BUFFER_EVENTS, Watch
from folkmoot.primitives.map import MODIFY_ATTEMPTS, Deletion
from folkmoot.primitives.map_types import Entry
from folkmoot.primitives.map_watch import MapChange

V = TypeVar("V")


@instead(
    {
        "with": "await value.get()",
        "await": "await value.get()",
        "value": "await value.get()",
        "compare_and_set": "await value.replace(new, if_value=old)",
    }
)
class Value(Mapped[V], Generic[V]):
    """One value, in all processes that use its name.

    Making one does no I/O. Any operation may raise ResourceDeleted, ResourceTypeError and
    ClosedError (not applied), and, when the session is lost, SessionExpired (not applied) or
    OutcomeUnknown (perhaps applied).
    """

    async def get(self, **options: Unpack[ReadOptions]) -> V | None:
        """Return the value, or None where there is none. Raises DecodeError."""
        return await self._map.get("", **options)

    async def entry(self, **options: Unpack[ReadOptions]) -> Entry[V] | None:
        """Return the value with its version and time to live, or None where there is none."""
        return await self._map.entry("", **options)

    async def set(
        self,
        value: V,
        *,
        ttl: Duration | None = None,
        if_version: int | None = None,
        owned: bool = False,
        **options: Unpack[WriteOptions],
    ) -> int:
        """Set it, for `ttl` or for ever; return the revision, which is its version now.

        With `owned`, it is deleted when this client's session ends. Raises ConditionFailed (not
        applied) where `if_version` is not its version, 0 being that of none.
        """
        return await self._map.set(
            "", value, ttl=ttl, if_version=if_version, owned=owned, **options
        )

    async def get_and_set(
        self, value: V, *, ttl: Duration | None = None, **options: Unpack[WriteOptions]
    ) -> V | None:
        """Set it, and return what it was before, or None."""
        return await self._map.get_and_set("", value, ttl=ttl, **options)

    async def create(self, value: V, **options: Unpack[WriteOptions]) -> bool:
        """Set it if there is none; say whether that was so."""
        return await self._map.create("", value, **options) is not None

    async def replace(self, value: V, *, if_value: V, **options: Unpack[WriteOptions]) -> bool:
        """Set it if it is `if_value` now: compare and set. Say whether it was.

        What is equal: see `Map.replace`.
        """
        return await self._map.replace("", value, if_value=if_value, **options) is not None

    async def modify(
        self,
        function: Callable[[V | None], V | Deletion],
        *,
        attempts: int = MODIFY_ATTEMPTS,
        fence: Fence | None = None,
        timeout: Duration | None = None,
    ) -> V | None:
        """Set it to `function(what it is)`; return the result. See `Map.modify`."""
        return await self._map.modify("", function, attempts=attempts, fence=fence, timeout=timeout)

    async def delete(self, **options: Unpack[WriteOptions]) -> bool:
        """Delete it; say whether there was one."""
        return await self._map.delete("", **options) is not None

    async def describe(self, **options: Unpack[ReadOptions]) -> Any:
        """Return what an operator wants to know."""
        return await self._map.describe(**options)

    def watch(self, *, initial: bool = False, buffer: int = BUFFER_EVENTS) -> Watch[MapChange[V]]:
        """Return a watch of the value, to be entered with `async with`.

        It yields Changed and Deleted, whose key is "", and, where changes were missed, Resync: its
        snapshot is a dict with the value under "", or an empty one. With `initial`, a Resync comes
        first.
        """
        return self._map.watch(key="", initial=initial, buffer=buffer)
