"""The schedule's replicated half: which occurrence fired last, and who works for it.

Pure: no I/O, no clock, no randomness. `schedule.py` is the other half.

No server knows the time of day. A worker whose clock says that an occurrence is due proposes it, by
its time in UTC, and is granted the schedule like a lock. The occurrence has fired only when the
holder says that it begins: a grant may go to a session that is dead, or has been given up.

    commands   fire(request, due_ms, waits) -> token, or 0: it waits, or is passed over
               begin(token, due_ms)     forget()
    queries    describe()
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from folkmoot.core.errors import ConditionFailed
from folkmoot.core.state.contract.signature import Index, Request
from folkmoot.core.state.machine import Context, QueryContext, command, frees, operates, query
from folkmoot.primitives.base.grant_machine import HeldMachine, HeldState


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
        self._begun = 0
        """The token of the last job that has begun."""

    @command
    def fire(self, context: Context, request: Request, due_ms: Index, waits: bool = False) -> int:
        """Ask to run an occurrence. While a job runs it is passed over, unless it `waits`."""
        self._check_new(due_ms)
        if not context.lives(context.session, request):
            return 0  # another of several was granted before: see core/protocol/choice.py
        holder = None if waits else self._grants.holder
        if holder and (holder.token != self._begun or context.is_overdue(holder.session)):
            # Passed over for a job that never begins, or is dead, it could not be caught up.
            raise ConditionFailed("it is not known whether a job runs: fire again", self._fired_ms)
        token = self.claim(context, request, None if waits else 0)
        if not token and not waits:
            context.accept()
            self._fired_ms = due_ms
        return token

    @command
    @frees  # what was granted is not to wait for room
    def begin(self, context: Context, token: int, due_ms: Index) -> None:
        """The holder begins the job of an occurrence: nobody will run that one again."""
        self._held(context, token)
        self._check_new(due_ms)
        context.accept()
        self._fired_ms, self._begun = due_ms, token

    def _check_new(self, due_ms: int) -> None:
        if due_ms <= self._fired_ms:
            raise ConditionFailed("this occurrence has fired, or a later one", self._fired_ms)

    def hand_over(self, context: Context, session: int, heir: int, until: int) -> None:
        """Do nothing: an occurrence is of who has begun it."""

    @command
    @operates
    def forget(self, context: Context) -> None:
        """Forget what has fired: where a clock was ahead, nothing else would for as long."""
        context.accept()  # it has no condition, so it refuses no transaction
        self._fired_ms = 0

    @query
    def describe(self, context: QueryContext) -> ScheduleState:
        """Say which occurrence fired last, and who works for it."""
        return {**self.parties(context), "fired_ms": self._fired_ms}

    def is_empty(self) -> bool:
        """Say whether nothing has ever fired."""
        return not self._fired_ms and super().is_empty()

    def state(self) -> Any:
        """Return the last occurrence as well."""
        return [self._fired_ms, self._begun, super().state()]

    def load(self, data: Any) -> None:
        """Take what `state` gave."""
        self._fired_ms, self._begun, grants = data
        super().load(grants)
