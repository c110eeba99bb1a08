"""The value's state machine: a map with the single key "".

Pure: no I/O, no clock, no randomness. The proxy is in `value.py`.

The state, commands, events and invariants come from `maps/map_machine.py`.
"""

from __future__ import annotations

from folkmoot.core.state.contract.signature import Key
from folkmoot.core.state.machine import Context, command, needs_level
from folkmoot.primitives.maps._expiry import TimeToLive
from folkmoot.primitives.maps.map_machine import VALUE_TOUCH_LEVEL, MapMachine, Version


class ValueMachine(MapMachine):
    """A map with its own type name, in which the proxy uses only the empty key."""

    type_name = "value"
    can_be_tried = True
    is_proven = True
    folkmoot_adopts = frozenset({"folkmoot_delete_if", "folkmoot_touch_if"})

    @command
    @needs_level(VALUE_TOUCH_LEVEL)
    def folkmoot_touch_if(
        self,
        context: Context,
        key: Key,
        ttl: TimeToLive,
        if_version: Version,
        if_value: bytes | None,
    ) -> int | None:
        """Replace the expiry if the conditions hold, as in a map."""
        return super().folkmoot_touch_if(context, key, ttl, if_version, if_value)
