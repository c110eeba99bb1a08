"""The set's replicated half: a map whose keys are the elements.

Pure: no I/O, no clock, no randomness. `set.py` is the other half.
"""

from __future__ import annotations

from folkmoot.primitives.maps.map_machine import MapMachine


class SetMachine(MapMachine):
    """What a map does with its keys."""

    type_name = "set"
    can_be_tried = True
    is_proven = True
