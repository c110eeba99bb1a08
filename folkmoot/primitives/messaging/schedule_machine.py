"""The schedule's state machine, which lets each occurrence fire at most once.

Pure: no I/O, no clock, no randomness. `schedule.py` is the client side.

The state is the time of the last occurrence that fired or was skipped, the token of the last job
that began, and a holder and waiters like those of a lock. There is at most one holder, and the
recorded time only increases, unless an operator resets it with `forget`.

The machine does not know the time of day. When a worker's clock says that an occurrence is due, the
worker sends `fire` with the occurrence's Unix time, and is granted the schedule. The occurrence has
fired only once the holder sends `begin`. This second step is needed because the grant may go to a
client that has died or has stopped waiting.

    commands   fire(request, due_ms, waits) -> token, or 0 if the request waits or is skipped
               folkmoot_fire(request, due_ms, waits, ttl_ms) -> token
               begin(token, due_ms)     forget()     and those of `HeldMachine`
    queries    describe()
    events     grants and ejections, as described in `base/grant_queue.py`
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from folkmoot.core.errors import ConditionFailed
from folkmoot.core.protocol.lifetime import SILENCE_LEVEL
from folkmoot.core.state.contract.signature import Index, Milliseconds, Request
from folkmoot.core.state.machine import (
    Context,
    QueryContext,
    command,
    frees,
    needs_level,
    operates,
    query,
)
from folkmoot.primitives.base.grant_machine import HeldMachine, HeldState


class ScheduleState(HeldState):
    """The answer of a schedule's `describe`."""

    fired_ms: int


class ScheduleMachine(HeldMachine):
    """Grants a schedule to one worker at a time, for occurrences in increasing order of time."""

    type_name = "schedule"
    can_be_tried = True

    def __init__(self, config: Mapping[str, Any]) -> None:
        super().__init__(config)
        self._fired_ms = 0
        self._begun = 0
        """The token of the last job that has begun."""

    @command
    def fire(self, context: Context, request: Request, due_ms: Index, waits: bool = False) -> int:
        """Request the grant for an occurrence. Return its token, or 0 if it is not granted now.

        If a job is running, the request is queued if `waits` is true, and otherwise the occurrence
        is skipped in all processes. Raises ConditionFailed if this or a later occurrence has fired,
        or if it would be skipped for a holder that has not begun or may be dead.
        """
        return self._fire(context, request, due_ms, waits=waits, ttl_ms=0)

    @command
    @needs_level(SILENCE_LEVEL)
    def folkmoot_fire(
        self, context: Context, request: Request, due_ms: Index, waits: bool, ttl_ms: Milliseconds
    ) -> int:
        """Like `fire`, for a grant with a TTL."""
        return self._fire(context, request, due_ms, waits=waits, ttl_ms=ttl_ms)

    def _fire(
        self, context: Context, request: int, due_ms: int, *, waits: bool, ttl_ms: int
    ) -> int:
        self._check_new(due_ms)
        if not context.lives(context.session, request):
            # Another alternative of the same `wait_any` call has won (core/protocol/choice.py).
            return 0
        holder = None if waits else self._grants.holder
        if holder and (holder.token != self._begun or context.is_overdue(holder.session)):
            # The holder may never begin its job, or may be dead. A skipped occurrence cannot be run
            # later, so have the client ask again instead.
            raise ConditionFailed("it is not known whether a job runs: fire again", self._fired_ms)
        token = self.claim(context, request, None if waits else 0, ttl_ms=ttl_ms)
        if not token and not waits:
            context.accept()
            self._fired_ms = due_ms
        return token

    @command
    @frees  # a holder must be able to begin even if the disk is full
    def begin(self, context: Context, token: int, due_ms: Index) -> None:
        """Record that the holder is starting an occurrence, so that it cannot fire again."""
        self._held(context, token)
        self._check_new(due_ms)
        context.accept()
        self._fired_ms, self._begun = due_ms, token

    def _check_new(self, due_ms: int) -> None:
        if due_ms <= self._fired_ms:
            raise ConditionFailed("this occurrence has fired, or a later one", self._fired_ms)

    def hand_over(self, context: Context, session: int, heir: int, until: int) -> None:
        """Do nothing: a running occurrence cannot be transferred to another session."""

    @command
    @operates
    def forget(self, context: Context) -> None:
        """Clear the record of the last occurrence.

        If a wrong clock has recorded a future occurrence, no earlier one can fire until this runs.
        """
        context.accept()  # this command cannot fail, so it never aborts a transaction
        self._fired_ms = 0

    @query
    def describe(self, context: QueryContext) -> ScheduleState:
        """Return the last occurrence that fired, with the schedule's holder and waiters."""
        return {**self.parties(context), "fired_ms": self._fired_ms}

    @property
    def folkmoot_can_repeat(self) -> bool:
        """Whether a run is recorded, so that after a restore a later one would appear missed."""
        return self._fired_ms > 0

    def is_empty(self) -> bool:
        """Return whether the schedule has no recorded occurrence and no claims."""
        return not self._fired_ms and super().is_empty()

    def state(self) -> Any:
        """Return the last occurrence, the token of the last job that began, and the claims."""
        return [self._fired_ms, self._begun, super().state()]

    def load(self, data: Any) -> None:
        """Restore the data that `state` returned."""
        self._fired_ms, self._begun, grants = data
        super().load(grants)
