"""The set's state machine: a map whose keys are the elements, and whose values are empty.

Pure: no I/O, no clock, no randomness. The proxy is in `set.py`.

The state, commands, events and invariants come from `maps/map_machine.py`.
"""

from __future__ import annotations

from folkmoot.primitives.maps.map_machine import MapMachine


class SetMachine(MapMachine):
    """A map with its own type name, whose keys are the elements of a set."""

    type_name = "set"
    can_be_tried = True
    is_proven = True
