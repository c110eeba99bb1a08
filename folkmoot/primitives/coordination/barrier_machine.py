"""The barrier's replicated half: so many parties wait for each other, again and again.

Pure: no I/O, no clock, no randomness. `barrier.py` is the other half.

    commands   wait(request) -> [position, revision], or nil where it waits    abort()    reset()
    queries    describe()
    events     changed [how many wait, whether it is broken]    to subscribers
               done, to waiters (see `base/waiting_machine.py`): with a position, or with nil
               where it was aborted or reset
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Annotated, Any, ClassVar

from folkmoot.core.errors import BarrierBroken
from folkmoot.core.state.contract.signature import Between, Request
from folkmoot.core.state.machine import Context, QueryContext, command, query
from folkmoot.primitives.base.waiting_machine import WAITERS_MAX, WaitersState, WaitingMachine

Parties = Annotated[int, Between(1, WAITERS_MAX)]


class BarrierState(WaitersState):
    """The answer of a barrier's `describe`."""

    parties: int
    is_broken: bool


class BarrierMachine(WaitingMachine):
    """Fewer wait than there are parties, and nobody while it is broken.

    - Who leaves, or dies, is not counted any more, and another may come in its place.
    """

    type_name = "barrier"
    can_be_tried = True
    configuration: ClassVar[Mapping[str, Any]] = {"parties": Parties}

    def __init__(self, config: Mapping[str, Any]) -> None:
        super().__init__(config)
        self._parties: int = config.get("parties", 1)
        self._is_broken = False

    @command
    def wait(self, context: Context, request: Request) -> tuple[int, int] | None:
        """Wait for the others. The last to come has its answer at once."""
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
        """Break it: who waits, and who comes, is told so."""
        context.accept()  # it has no condition, so it refuses no transaction
        if not self._is_broken:
            self._is_broken = True
            self.answer_all(context, None)
            self._changed(context)

    @command
    def reset(self, context: Context) -> None:
        """Begin anew: who waits is told that it is broken, and who comes then waits."""
        context.accept()  # it has no condition, so it refuses no transaction
        if self._is_broken or self._waits:
            self._is_broken = False
            self.answer_all(context, None)
            self._changed(context)

    @query
    def describe(self, context: QueryContext) -> BarrierState:
        """Return how many wait for how many, and who."""
        return {
            "parties": self._parties,
            "is_broken": self._is_broken,
            **self.waiters(context),
        }

    def gone(self, context: Context) -> None:
        """Tell subscribers that somebody does not wait any more."""
        self._changed(context)

    def is_empty(self) -> bool:
        """Say whether nobody waits, and it is not broken."""
        return not (self._waits or self._is_broken)

    def state(self) -> Any:
        """Return whether it is broken, and who waits."""
        return [self._is_broken, *self.waits()]

    def load(self, data: Any) -> None:
        """Take what `state` gave."""
        self._is_broken, *waits = data
        self.load_waits(waits)

    def _changed(self, context: Context) -> None:
        self.tell(context, "changed", [len(self._waits), self._is_broken])
