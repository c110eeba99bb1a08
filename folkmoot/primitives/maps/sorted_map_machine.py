"""The sorted map's state machine: a map with operations that use the order of its keys.

Pure: no I/O, no clock, no randomness. The proxy is in `sorted_map.py`.

The state, events and invariants are those of `map_machine.py`.

    commands   those of a map; pop_end(last) -> [revision, key or nil, value or nil]
    queries    those of a map; nearest(key or nil, above, inclusive) -> [key, value], or nil
"""

from __future__ import annotations

from folkmoot.core.state.machine import Context, QueryContext, command, frees, query
from folkmoot.primitives.maps.computing_machine import COMPUTING_COMMANDS
from folkmoot.primitives.maps.map_machine import MAP_PROXY_COMMANDS, MapMachine

Found = tuple[str, bytes]


class SortedMapMachine(MapMachine):
    """A map that can remove its first or last key, and find the key nearest to a given one."""

    type_name = "sorted_map"
    can_be_tried = True
    is_proven = True
    folkmoot_adopts = MAP_PROXY_COMMANDS | COMPUTING_COMMANDS

    @command
    @frees
    def pop_end(self, context: Context, last: bool) -> tuple[int, str | None, bytes | None]:
        """Remove the first key, or the last if `last` is set. Returns (revision, key, value)."""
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
        """Return the nearest (key, value) above or below `key`, or None if there is none.

        With `inclusive`, `key` itself can match. If `key` is None, return the first item when
        `above` is set, and otherwise the last.
        """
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
