"""The value's replicated half: a map with one key, "".

Pure: no I/O, no clock, no randomness. `value.py` is the other half.
"""

from __future__ import annotations

from folkmoot.primitives.maps.map_machine import MapMachine


class ValueMachine(MapMachine):
    """What a map does for one key."""

    type_name = "value"
    can_be_tried = True
    is_proven = True
    folkmoot_adopts = frozenset({"folkmoot_delete_if"})
