"""The watch of a map: its changes, and what it holds when changes were missed.

Used by `map.py`; driven by `watching/watch.py`. No clock, no randomness, and no I/O but what
the resource does.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import TYPE_CHECKING, Any, Generic, Literal, TypeVar, cast

from folkmoot.core.errors import TooLarge
from folkmoot.primitives.maps.map_listing import EVENTS, read_range
from folkmoot.primitives.maps.map_types import Changed, Deleted, Range
from folkmoot.primitives.values.encoding import Values
from folkmoot.primitives.watching.feed import WatchEvent
from folkmoot.primitives.watching.subscription_table import PREFIX, PREFIX_LENGTH_MAX
from folkmoot.primitives.watching.watch import Resync, WatchBacklog

if TYPE_CHECKING:
    from folkmoot.core.client.client import ResourceHandle

V = TypeVar("V")
MapChange = Changed[V] | Deleted[V] | Resync[dict[str, V]]


class _Unfrozen(Changed[V]):
    """A `Changed` under construction. Plain assignments take half the time of a frozen class's."""

    __slots__ = ()
    __init__, __setattr__, __delattr__ = object.__init__, object.__setattr__, object.__delattr__


class MapSource(Generic[V]):
    """A range of a map, for its watches: what an event means, and what the range holds now."""

    events: Mapping[str, bool] = EVENTS

    def __init__(self, resource: ResourceHandle, where: Range, values: Values[V]) -> None:
        """Raises TooLarge for a prefix that no filter can have."""
        if len(where.prefix) > PREFIX_LENGTH_MAX and where.filter()[0] == PREFIX:
            raise TooLarge(
                f"a prefix of {len(where.prefix)} characters: {PREFIX_LENGTH_MAX} can be watched, "
                "so watch a shorter one, or a single key"
            )
        self.filter = where.filter()
        self.resource = resource
        self.where = where
        self.values = values

    def change(self, event: WatchEvent) -> MapChange[V]:
        """Return what the reader of a watch gets."""
        values = self.values
        if event.kind == "set":
            key, data, old = event.payload[0], event.payload[1], event.payload[-1]
            changed: Any = _Unfrozen()
            changed.key, changed.revision = key, event.index
            changed.old = None if old is None else values.decode_among(key, old)
            changed.value = values.decode_among(key, data)
            changed.__class__ = Changed
            return changed  # type: ignore[no-any-return]
        if event.kind == "cleared":
            return Resync({}, event.index)
        key, old = event.payload[0], event.payload[-1]
        reason = cast('Literal["removed", "expired", "left"]', event.kind)
        return Deleted(key, values.decode_among(key, old), reason, event.index)

    async def present(self, since: int, backlog: WatchBacklog) -> MapChange[V]:
        """Read the range at one index >= `since`."""
        found = await read_range(self.where, since, backlog)
        return Resync(await found.decoded(self.values.decode_among, self.where), found.revision)
