"""The double barrier's state machine.

Pure: no I/O, no clock, no randomness. `double_barrier.py` is the client side.

A party is identified by its session and the request number of its `enter` command.

    state      the parties that wait to enter, that are inside, and that have left in this round
    commands   enter(request) -> nil; a `done` event follows when the party is admitted
               leave(request, party) -> [0, revision], or nil if others are still inside
               abandon(request) -> whether the party was waiting or inside
               inherited: withdraw(request), see `base/waiting_machine.py`
    queries    describe()
    events     changed [number waiting to enter, number inside]    to watchers
               done [request, party]    completes `enter`
               done [request, 0]        completes `leave`

Invariant: exactly `parties` parties enter together, and only when no party is inside.
"""

from __future__ import annotations

from collections.abc import Mapping
from itertools import islice
from typing import Any, ClassVar

from folkmoot.core.errors import NotHeld
from folkmoot.core.state.contract.signature import Request
from folkmoot.core.state.machine import Context, QueryContext, command, frees, query
from folkmoot.primitives.base.waiting_machine import WaitersState, WaitingMachine
from folkmoot.primitives.coordination.barrier_machine import SETTINGS, other_parties


class DoubleBarrierState(WaitersState):
    """The result of a double barrier's `describe` query."""

    parties: int
    inside: int


class DoubleBarrierMachine(WaitingMachine):
    """The replicated state of one double barrier.

    - No party enters while a party of the previous round is inside.
    - A party whose session ends while it is inside counts as having left.
    """

    type_name = "double_barrier"
    can_be_tried = True
    configuration: ClassVar[Mapping[str, Any]] = SETTINGS
    folkmoot_limited = frozenset({"enter"})

    def __init__(self, config: Mapping[str, Any]) -> None:
        super().__init__(config)
        self._parties: int = SETTINGS.with_defaults(config)["parties"]
        self._inside: dict[int, dict[int, None]] = {}
        """The parties inside, by session and then by the request number of their `enter`."""
        self._left: dict[int, dict[int, int]] = {}
        """The parties that have left in the current round, by session and then by party number. The
        value is the party's latest `leave` request, or 0 if it does not wait for the others.
        """

    @command
    def enter(self, context: Context, request: Request) -> None:
        """Queue a party to enter. Even the last party learns of its admission by an event."""
        self.let_wait(context, request)
        self._settle(context)

    @command
    @frees
    def leave(self, context: Context, request: Request, party: int = 0) -> tuple[int, int] | None:
        """Make a party leave, and complete the request when all parties have left.

        A `party` of 0 selects any of the session's parties inside. If the party has already left in
        this round, this request replaces its previous one.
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
        """Return the required number of parties, the number inside, and the waiters."""
        return {
            "parties": self._parties,
            "inside": self._count(),
            **self.waiters(context),
        }

    @command
    @frees
    def abandon(self, context: Context, request: int) -> bool:
        """Undo an `enter`: withdraw the party if it waits, or make it leave if it is inside."""
        if request in self._inside.get(context.session, ()):
            context.accept()
            self._remove(context.session, request)
            self._settle(context)
            return True
        return self.withdraw(context, request)

    def folkmoot_config(self) -> dict[str, int]:
        """Return the settings in effect."""
        return {"parties": self._parties}

    def folkmoot_bind(self, context: Context, config: Mapping[str, Any]) -> None:
        """Change the number of parties. Raise ConditionFailed while any wait to enter."""
        if self._waits:
            raise other_parties(self._parties, config["parties"])
        self._parties = config["parties"]

    def gone(self, context: Context) -> None:
        """Notify watchers that a waiter has left."""
        self._changed(context)

    def owned_by(self, session: int) -> dict[str, int]:
        """Count the parties of a session that are inside, and those that wait to enter."""
        return {"inside": len(self._inside.get(session, ())), **super().owned_by(session)}

    def keeps_open(self, context: Context, session: int) -> bool:
        """Return whether a party of the session is inside."""
        return session in self._inside

    def session_ended(self, context: Context, session: int) -> None:
        """Remove the session's parties, and finish the round if they were the last inside."""
        super().session_ended(context, session)
        self._left.pop(session, None)
        if self._inside.pop(session, None):
            self._settle(context)

    def is_empty(self) -> bool:
        """Return whether no party is waiting or inside."""
        return not (self._waits or self._inside)

    def state(self) -> Any:
        """Return the parties that are inside, that have left, and that wait to enter."""
        inside = [[session, *parties] for session, parties in self._inside.items()]
        left = [[session, *parties.items()] for session, parties in self._left.items()]
        return [inside, left, *self.waits()]

    def load(self, data: Any) -> None:
        """Load the result of `state()`."""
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
        """Advance to the next round if no party is inside, and notify watchers in any case.

        Advancing completes the pending `leave` requests, and admits new parties if enough wait.
        """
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
