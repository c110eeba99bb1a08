"""The sorted map's replicated half: a map, and what lies at its ends or next to a key.

Pure: no I/O, no clock, no randomness. `sorted_map.py` is the other half.

    commands   those of a map; pop_end(last) -> [revision, key or nil, value or nil]
    queries    those of a map; nearest(key or nil, above, inclusive) -> [key, value], or nil
"""

from __future__ import annotations

from folkmoot.core.state.machine import Context, QueryContext, command, frees, query
from folkmoot.primitives.maps.map_machine import MAP_PROXY_COMMANDS, MapMachine

Found = tuple[str, bytes]


class SortedMapMachine(MapMachine):
    """A map whose keys are asked for by their order."""

    type_name = "sorted_map"
    can_be_tried = True
    is_proven = True
    folkmoot_adopts = MAP_PROXY_COMMANDS

    @command
    @frees
    def pop_end(self, context: Context, last: bool) -> tuple[int, str | None, bytes | None]:
        """Remove the first key, or the last."""
        key = self._keys.last() if last else self._keys.first()
        if key is None:
            return context.index, None, None
        context.accept()
        value = self._values[key]
        self._remove(context, key, "removed")
        return context.index, key, value

    @query
    def nearest(
        self,
        context: QueryContext,
        key: str | None,
        above: bool,
        inclusive: bool,
    ) -> Found | None:
        """Return the next key above or below one, perhaps itself; None: the first, or the last."""
        keys = self._keys
        if key is None:
            found = keys.first() if above else keys.last()
        elif above:
            found = next(keys.walk(key if inclusive else key + "\0"), None)
        else:
            found = keys.last_up_to(key)
            if found == key and not inclusive:
                found = keys.last_below(key)
        return None if found is None else (found, self._values[found])
