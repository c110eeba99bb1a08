"""The map's `Source` for watches: decodes events, and reads the contents for a `Resync`.

`map.py` creates the source, and `watching/watch.py` calls it. Its only I/O is queries to the
resource.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import TYPE_CHECKING, Any, Generic, Literal, TypeVar, cast

from folkmoot.client.session.events import Event
from folkmoot.core.errors import TooLarge
from folkmoot.primitives.maps.map_listing import EVENTS, read_range
from folkmoot.primitives.maps.map_types import Changed, Deleted, Range
from folkmoot.primitives.values.encoding import Values
from folkmoot.primitives.watching.subscription_table import PREFIX, PREFIX_LENGTH_MAX
from folkmoot.primitives.watching.watch import Resync, WatchBacklog

if TYPE_CHECKING:
    from folkmoot.client.client import ResourceHandle

V = TypeVar("V")
MapChange = Changed[V] | Deleted[V] | Resync[dict[str, V]]
"""An event from the `watch()` of a map, multimap, value, set, tree, group or registry."""

_WATCHED_BY = {"tree": "path", "multi_map": "key", "registry": "service"}
"""The argument from which these types make a watch's prefix, by appending a separator."""


class _Unfrozen(Changed[V]):
    """A mutable `Changed`, whose class is switched to `Changed` once its fields are set.

    Plain assignments take half as long as the frozen class's constructor.
    """

    __slots__ = ()
    __init__, __setattr__, __delattr__ = object.__init__, object.__setattr__, object.__delattr__


class MapSource(Generic[V]):
    """Supplies a watch with the decoded events and current contents of a range of a map."""

    events: Mapping[str, bool] = EVENTS

    def __init__(self, resource: ResourceHandle, where: Range, values: Values[V]) -> None:
        """Raise TooLarge if the range's prefix is too long to subscribe to."""
        if len(where.prefix) > PREFIX_LENGTH_MAX and where.filter()[0] == PREFIX:
            if argument := _WATCHED_BY.get(resource.type_name):
                raise TooLarge(
                    f"a {argument} of {len(where.prefix) - 1} characters: {PREFIX_LENGTH_MAX - 1} "
                    "can be watched, so watch a shorter one, or everything"
                )
            raise TooLarge(
                f"a prefix of {len(where.prefix)} characters: {PREFIX_LENGTH_MAX} can be watched, "
                "so watch a shorter one, or a single key"
            )
        self.filter = where.filter()
        self.resource = resource
        self.where = where
        self.values = values

    def change(self, event: Event) -> MapChange[V]:
        """Decode an event into `Changed` or `Deleted`, or an empty `Resync` for "cleared"."""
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
        """Return a `Resync` with the range's contents at a single log index, `since` or later."""
        found = await read_range(self.where, since, backlog)
        return Resync(await found.decoded(self.values.decode_among, self.where), found.revision)
