"""The value's state machine: a map with the single key "".

Pure: no I/O, no clock, no randomness. The proxy is in `value.py`.

The state, commands, events and invariants come from `maps/map_machine.py`.
"""

from __future__ import annotations

from folkmoot.primitives.maps.map_machine import MapMachine


class ValueMachine(MapMachine):
    """A map with its own type name, in which the proxy uses only the empty key."""

    type_name = "value"
    can_be_tried = True
    is_proven = True
    folkmoot_adopts = frozenset({"folkmoot_delete_if"})
