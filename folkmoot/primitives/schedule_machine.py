"""The schedule's replicated half: which occurrence fired last, and who works for it.

Pure: no I/O, no clock, no randomness. `schedule.py` is the other half.

No server knows the time of day. A worker whose clock says that an occurrence is due proposes it, by
its time in UTC; the first entry that does so fires it, and all others of the same time do nothing.

    commands   fire(request, due_ms, waits) -> token, or 0: it waits, or is passed over
               forget()
    queries    describe()
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from folkmoot.core.errors import ConditionFailed
from folkmoot.core.state.machine import Context, QueryContext, command, frees, operates, query
from folkmoot.core.state.signature import Index, Request
from folkmoot.primitives._held_machine import HeldMachine, HeldState


class ScheduleState(HeldState):
    """The answer of a schedule's `describe`."""

    fired_ms: int


class ScheduleMachine(HeldMachine):
    """One job at a time, for rising occurrences."""

    type_name = "schedule"
    can_be_tried = True

    def __init__(self, config: Mapping[str, Any]) -> None:
        super().__init__(config)
        self._fired_ms = 0
        self._before: tuple[int, int, int] = 0, 0, 0
        """Session and request of the last firing, and what had fired before."""

    @command
    def fire(self, context: Context, request: Request, due_ms: Index, waits: bool = False) -> int:
        """Fire an occurrence. While the job before runs it is passed over, unless it `waits`."""
        if due_ms <= self._fired_ms:
            raise ConditionFailed("this occurrence has fired, or a later one", self._fired_ms)
        if not context.lives(context.session, request):
            return 0  # another of several was granted before: see core/choice.py
        holder = self._grants.holder
        if not waits and holder is not None and context.is_overdue(holder.session):
            # Passed over for a job that may be dead, it could never be caught up.
            raise ConditionFailed("the job before may have died: fire again", self._fired_ms)
        token = self.claim(context, request, None if waits else 0)
        if not token and not waits:
            context.accept()
        self._before = context.session, request, self._fired_ms
        self._fired_ms = due_ms
        return token

    @command
    @frees
    def withdraw(self, context: Context, request: int) -> bool:
        """Take a firing back whose job has not begun: it can fire again."""
        was_there = super().withdraw(context, request)
        if was_there and self._before[:2] == (context.session, request):
            self._fired_ms = self._before[2]
        return was_there

    def session_ended(self, context: Context, session: int) -> None:
        """Take back a firing that has only waited: another process can run it."""
        claim = self._grants.find(*self._before[:2])
        if claim is not None and claim.session == session and not claim.token:
            self._fired_ms = self._before[2]
        super().session_ended(context, session)

    def hand_over(self, context: Context, session: int, heir: int, until: int) -> None:
        """Do nothing: an occurrence is of who has begun it."""

    @command
    @operates
    def forget(self, context: Context) -> None:
        """Forget what has fired: where a clock was ahead, nothing else would for as long."""
        context.accept()  # it has no condition, so it refuses no transaction
        if self._fired_ms:
            self._fired_ms, self._before = 0, (0, 0, 0)

    @query
    def describe(self, context: QueryContext) -> ScheduleState:
        """Say which occurrence fired last, and who works for it."""
        return {**self.parties(context), "fired_ms": self._fired_ms}

    def is_empty(self) -> bool:
        """Say whether nothing has ever fired."""
        return not self._fired_ms and super().is_empty()

    def state(self) -> Any:
        """Return the last occurrence as well."""
        return [self._fired_ms, *self._before, super().state()]

    def load(self, data: Any) -> None:
        """Take what `state` gave."""
        self._fired_ms, *before, grants = data
        self._before = before[0], before[1], before[2]
        super().load(grants)
