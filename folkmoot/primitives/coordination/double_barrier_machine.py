"""The double barrier's replicated half: parties begin together, and end together.

Pure: no I/O, no clock, no randomness. `double_barrier.py` is the other half.

    commands   enter(request) -> nil; its event has the request, which is the party inside
               leave(request, party or 0: any) -> [0, revision], or nil: it waits
               abandon(request): withdraw, or leave where that party is inside
    queries    describe()
    events     changed [how many wait to enter, how many are inside]    to subscribers
               done, as `base/waiting_machine.py` has it, to who waited
"""

from __future__ import annotations

from collections.abc import Mapping
from itertools import islice
from typing import Any, ClassVar

from folkmoot.core.errors import NotHeld
from folkmoot.core.state.contract.signature import Request
from folkmoot.core.state.machine import Context, QueryContext, command, frees, query
from folkmoot.primitives.base.waiting_machine import WaitersState, WaitingMachine
from folkmoot.primitives.coordination.barrier_machine import Parties


class DoubleBarrierState(WaitersState):
    """The answer of a double barrier's `describe`."""

    parties: int
    inside: int


class DoubleBarrierMachine(WaitingMachine):
    """Who waits to enter, who is inside, and who waits for those to leave.

    - Nobody enters while somebody of the round before is inside.
    - Who dies inside has left.
    """

    type_name = "double_barrier"
    can_be_tried = True
    configuration: ClassVar[Mapping[str, Any]] = {"parties": Parties}

    def __init__(self, config: Mapping[str, Any]) -> None:
        super().__init__(config)
        self._parties: int = config.get("parties", 1)
        self._inside: dict[int, dict[int, None]] = {}
        """By session: its parties that are inside, by the requests with which they entered."""
        self._left: dict[int, dict[int, int]] = {}
        """Likewise: those of this round that have left, while others are inside, each with its last
        request, which waits for those; 0: it does not wait.
        """

    @command
    def enter(self, context: Context, request: Request) -> None:
        """Wait for the others; then all are inside. Always answered by an event."""
        self.let_wait(context, request)
        self._settle(context)

    @command
    @frees
    def leave(self, context: Context, request: Request, party: int = 0) -> tuple[int, int] | None:
        """Leave, and wait for the others to do so: also one that has left already, whose last
        request counts.
        """
        session = context.session
        mine = self._inside.get(session, {})
        has_left = party in self._left.get(session, ())
        if party not in mine and not has_left and (party or not mine):
            raise NotHeld(f"no such party of session {session} is inside")
        context.accept()
        if not has_left:
            party = party or next(iter(mine))
            self._remove(session, party)
        if self._inside:
            self._left[session][party] = request
            self._changed(context)
            return None
        self._settle(context)
        return 0, context.index

    @query
    def describe(self, context: QueryContext) -> DoubleBarrierState:
        """Return how many wait for how many, and how many are inside."""
        return {
            "parties": self._parties,
            "inside": self._count(),
            **self.waiters(context),
        }

    @command
    @frees
    def abandon(self, context: Context, request: int) -> bool:
        """Take back an `enter`: also where all have entered meanwhile."""
        if request in self._inside.get(context.session, ()):
            context.accept()
            self._remove(context.session, request)
            self._settle(context)
            return True
        return self.withdraw(context, request)

    def gone(self, context: Context) -> None:
        """Tell subscribers that somebody does not wait any more."""
        self._changed(context)

    def owned_by(self, session: int) -> dict[str, int]:
        """Count the parties of a session that are inside, and those that wait to enter."""
        return {"inside": len(self._inside.get(session, ())), **super().owned_by(session)}

    def keeps_open(self, context: Context, session: int) -> bool:
        """Say whether a party of the session is inside."""
        return session in self._inside

    def session_ended(self, context: Context, session: int) -> None:
        """Let its parties be gone: those who wait for them to leave go on."""
        super().session_ended(context, session)
        self._left.pop(session, None)
        if self._inside.pop(session, None):
            self._settle(context)

    def is_empty(self) -> bool:
        """Say whether nobody waits, and nobody is inside."""
        return not (self._waits or self._inside)

    def state(self) -> Any:
        """Return who is inside, who leaves, and who waits."""
        inside = [[session, *parties] for session, parties in self._inside.items()]
        left = [[session, *parties.items()] for session, parties in self._left.items()]
        return [inside, left, *self.waits()]

    def load(self, data: Any) -> None:
        """Take what `state` gave."""
        inside, left, *waits = data
        self._inside = {session: dict.fromkeys(parties) for session, *parties in inside}
        self._left = {session: dict(parties) for session, *parties in left}
        self.load_waits(waits)

    def _remove(self, session: int, party: int) -> None:
        parties = self._inside[session]
        del parties[party]
        if not parties:
            del self._inside[session]
        self._left.setdefault(session, {})[party] = 0

    def _settle(self, context: Context) -> None:
        """Let go on who has left, if nobody is inside; and enter who waits, if they are enough."""
        if not self._inside:
            left, self._left = self._left, {}
            for session, parties in left.items():
                for request in filter(None, parties.values()):
                    context.publish(session, "done", [request, 0], keep=True)
            if len(self._waits) >= self._parties:
                for one in self.absent(context):
                    self._waits.remove(*one)
            if len(self._waits) >= self._parties:
                for session, request in list(islice(self._waits.all, self._parties)):
                    self._inside.setdefault(session, {})[request] = None
                    self.answer(context, session, request, request)
        self._changed(context)

    def _changed(self, context: Context) -> None:
        if self._subscriptions:
            self.tell(context, "changed", [len(self._waits), self._count()])

    def _count(self) -> int:
        return sum(map(len, self._inside.values()))
