"""The group's replicated half: a map from names to what members say of themselves.

Pure: no I/O, no clock, no randomness. `group.py` is the other half.

    commands   those of a map; join(name, value, request) -> [name, revision]
               leave(name, request)      send(member or "", sender, message) -> how many there were
    events     those of a map; message [member, sender, message], to its session, and
               broadcast [sender, message], to the sessions of all members

A name that is "", or ends with "/", gets "SESSION.REQUEST" behind it. So a client can take back a
`join` of which it has heard nothing.
"""

from __future__ import annotations

from folkmoot.core.errors import ConditionFailed
from folkmoot.core.state.contract.signature import Key, Value
from folkmoot.core.state.machine import Context, command, frees
from folkmoot.primitives.maps._map_compaction import FOREVER
from folkmoot.primitives.maps.map_machine import ANY, MINE, MapMachine


class GroupMachine(MapMachine):
    """Members by their names. Each goes with the session that has joined it."""

    type_name = "group"
    can_be_tried = True
    is_proven = True

    @command
    def join(self, context: Context, name: Key, value: Value, request: int = 0) -> tuple[str, int]:
        """Enter a member, or what it says now, if it is of the same session."""
        name = _full(context, name, request)
        owner = self._owners.get(name, 0)
        if name in self._values and owner != context.session and not self._is_left(context, owner):
            raise ConditionFailed(
                f"there is another {name!r} already; if its process has died, it goes within "
                "seconds: join(timeout=10) waits for that"
            )
        revision = self.set(context, name, value, FOREVER, ANY, MINE)
        context.restate("set", name, value, FOREVER, ANY, MINE)
        return name, revision

    @command
    @frees
    def leave(self, context: Context, name: str, request: int = 0) -> bool:
        """Remove a member of the session; say whether there was one."""
        name = _full(context, name, request)
        if self._owners.get(name) != context.session:
            return False
        context.accept()
        self._remove(context, name, "removed")
        return True

    @command
    def send(self, context: Context, member: str, sender: Key, message: Value) -> int:
        """Send a message to a member, or to all."""
        context.accept()
        if member:
            owner = self._owners.get(member)
            if owner is not None:
                context.publish(owner, "message", [member, sender, message])
            return int(owner is not None)
        context.publish(sorted(self._owned), "broadcast", [sender, message])
        return len(self._owners)

    def _is_left(self, context: Context, owner: int) -> bool:
        """Say whether a member's session has ended, of which this has not heard yet."""
        return bool(owner) and not context.lives(owner)


def _full(context: Context, name: str, request: int) -> str:
    return name if name and name[-1] != "/" else f"{name}{context.session}.{request}"
