"""The barrier's state machine, which releases its waiters whenever `parties` have arrived.

Pure: no I/O, no clock, no randomness. `barrier.py` is the client side.

    state      the waiters in order of arrival, and whether the barrier is broken
    commands   wait(request) -> [position, revision], or nil if the caller has to wait
               abort()     reset()     withdraw(request)
    queries    describe()
    events     changed [number of waiters, whether broken]    to watchers
               done [request, position]    to waiters; the position is nil after abort or reset

Invariants: there are always fewer waiters than `parties`, and none while the barrier is broken.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, ClassVar

from folkmoot.core.errors import BarrierBroken, ConditionFailed
from folkmoot.core.state.contract.signature import Between, Request
from folkmoot.core.state.machine import Context, QueryContext, command, query
from folkmoot.primitives.base.setting_table import Setting, SettingTable
from folkmoot.primitives.base.waiting_machine import WAITERS_MAX, WaitersState, WaitingMachine

SETTINGS = SettingTable(parties=Setting(Between(1, WAITERS_MAX), default=1))


def other_parties(present: int, wanted: int) -> ConditionFailed:
    """Return the error for a party that counts on another number than those in the round."""
    return ConditionFailed(
        f"parties={wanted}, but a round of {present} parties has begun: pass parties={present}, "
        "or wait until that round has ended",
        present,
    )


class BarrierState(WaitersState):
    """The result of a barrier's `describe` query."""

    parties: int
    is_broken: bool


class BarrierMachine(WaitingMachine):
    """The replicated state of one barrier.

    - A party that withdraws or loses its session no longer counts, and a new one can replace it.
    """

    type_name = "barrier"
    can_be_tried = True
    configuration: ClassVar[Mapping[str, Any]] = SETTINGS
    folkmoot_limited = frozenset({"wait"})

    def __init__(self, config: Mapping[str, Any]) -> None:
        super().__init__(config)
        self._parties: int = SETTINGS.with_defaults(config)["parties"]
        self._is_broken = False

    @command
    def wait(self, context: Context, request: Request) -> tuple[int, int] | None:
        """Add the caller as a waiter or, if it is the last party, release the whole round.

        The last party gets (position, revision) as its result. The others get a `done` event. Raise
        BarrierBroken if the barrier is broken.
        """
        if self._is_broken:
            raise BarrierBroken("the barrier was aborted: `reset` mends it")
        is_last = len(self._waits) + 1 == self._parties
        absent = self.absent(context) if is_last else []
        if absent or not is_last:
            self.let_wait(context, request)
            for one in absent:
                self._waits.remove(*one)
            self._changed(context)
            return None
        self._waits.check_new(context.session, request)
        context.accept()
        for position, (session, number) in enumerate(list(self._waits.all)):
            self.answer(context, session, number, position)
        self._changed(context)
        return self._parties - 1, context.index

    @command
    def abort(self, context: Context) -> None:
        """Break the barrier, so that current and future waits fail until `reset`."""
        # Accept even if nothing changes, or an enclosing transaction would count as refused.
        context.accept()
        if not self._is_broken:
            self._is_broken = True
            self.answer_all(context, None)
            self._changed(context)

    @command
    def reset(self, context: Context) -> None:
        """Fail the current waits, and make the barrier usable for a new round."""
        # Accept even if nothing changes, or an enclosing transaction would count as refused.
        context.accept()
        if self._is_broken or self._waits:
            self._is_broken = False
            self.answer_all(context, None)
            self._changed(context)

    @query
    def describe(self, context: QueryContext) -> BarrierState:
        """Return the number of parties, whether the barrier is broken, and the waiters."""
        return {
            "parties": self._parties,
            "is_broken": self._is_broken,
            **self.waiters(context),
        }

    def folkmoot_config(self) -> dict[str, int]:
        """Return the settings in effect."""
        return {"parties": self._parties}

    def folkmoot_bind(self, context: Context, config: Mapping[str, Any]) -> None:
        """Change the number of parties. Raise ConditionFailed during a round."""
        if self._waits:
            raise other_parties(self._parties, config["parties"])
        self._parties = config["parties"]

    def gone(self, context: Context) -> None:
        """Notify watchers that a waiter has left."""
        self._changed(context)

    def is_empty(self) -> bool:
        """Return whether the barrier has no waiters and is not broken."""
        return not (self._waits or self._is_broken)

    def state(self) -> Any:
        """Return whether the barrier is broken, followed by the waiters."""
        return [self._is_broken, *self.waits()]

    def load(self, data: Any) -> None:
        """Load the result of `state()`."""
        self._is_broken, *waits = data
        self.load_waits(waits)

    def _changed(self, context: Context) -> None:
        self.tell(context, "changed", [len(self._waits), self._is_broken])
