"""The group's state machine: a map from member names to their published values.

Pure: no I/O, no clock, no randomness. `group.py` is the client side.

    state      a map, with the owning session or lease of each entry
    commands   the map's commands, and:
               join(name, value, request) -> [name, revision]      leave(name, request)
               send(member or "" for all, sender, message) -> the number of members addressed
               folkmoot_leave_if_silent()
    events     the map's events, and:
               message [member, sender, message]    to the member's session
               broadcast [sender, message]          to the sessions of all members
               folkmoot_silenced                    to a silent session, whose members were removed

Invariant: a member has one owner, and no other session can join under its name while that owner is
alive.

If a name is empty or ends with "/", the machine appends "SESSION.REQUEST". `leave` derives the same
name, so a client can undo a `join` whose response it never received.
"""

from __future__ import annotations

from folkmoot.core.errors import ConditionFailed
from folkmoot.core.protocol.lifetime import SILENCED
from folkmoot.core.state.contract.signature import Key, Value
from folkmoot.core.state.machine import Context, command, frees
from folkmoot.primitives.maps._map_compaction import FOREVER
from folkmoot.primitives.maps.map_machine import ANY, MINE, MapMachine


class GroupMachine(MapMachine):
    """The members of one group, by name. Each is removed when its session or lease ends."""

    type_name = "group"
    can_be_tried = True
    is_proven = True

    @command
    def join(self, context: Context, name: Key, value: Value, request: int = 0) -> tuple[str, int]:
        """Add a member, or update its value if the calling session already owns it.

        Return the full name and the revision. Raise ConditionFailed if the name is in use.
        """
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
        """Remove a member if the calling session owns it, and return whether it was removed."""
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

    @command
    @frees
    def folkmoot_leave_if_silent(self, context: Context) -> None:
        """Have the calling session's members removed once it has been silent for its timeout.

        Only a session with the process lifetime needs this. Its client must then join again.
        """
        context.accept()
        context.folkmoot_watch_silence(context.session)

    def folkmoot_session_silent(self, context: Context, session: int) -> None:
        """Remove a silent session's members, and tell its client."""
        if owned := self._owned.get(session):
            self._remove_many(context, sorted(owned), "left")
            context.publish(session, SILENCED, keep=True)

    def _is_left(self, context: Context, owner: int) -> bool:
        """Return whether a member's owner has ended, although the member is not yet removed."""
        return bool(owner) and not context.lives(owner)


def _full(context: Context, name: str, request: int) -> str:
    return name if name and name[-1] != "/" else f"{name}{context.session}.{request}"
