"""The schedule's state machine, which lets each occurrence fire at most once.

Pure: no I/O, no clock, no randomness. `schedule.py` is the client side.

The state is the time of the last occurrence that fired or was skipped, the token of the last job
that began, and a holder and waiters like those of a lock. There is at most one holder, and the
recorded time only increases, unless an operator resets it with `forget`.

The machine does not know the time of day. When a worker's clock says that an occurrence is due, the
worker sends `fire` with the occurrence's Unix time, and is granted the schedule. The occurrence has
fired only once the holder sends `begin`. This second step is needed because the grant may go to a
client that has died or has stopped waiting.

From feature level 9, a worker first enrols. That records since when the schedule has had its
timing, so that a restarted worker can tell a missed occurrence from one that was never due.
Enrolled sessions are told of a requested run, and compete for it in the same two steps.

    commands   fire(request, due_ms, waits) -> token, or 0 if the request waits or is skipped
               folkmoot_fire(request, due_ms, waits, ttl_ms) -> token
               begin(token, due_ms)     forget()     and those of `HeldMachine`
               folkmoot_enrol(timing, now_ms) -> `Enrolment`
               folkmoot_request() -> bool     folkmoot_fire_requested(request, ttl_ms) -> token
               folkmoot_begin(token, due_ms, now_ms, is_requested)     folkmoot_fail(token, error)
               folkmoot_pause(is_paused, now_ms) -> bool
    queries    describe()
    events     grants and ejections, as described in `base/grant_queue.py`
               requested, to the enrolled sessions
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

import attrs

from folkmoot.core import lazy_attrs
from folkmoot.core.errors import ConditionFailed
from folkmoot.core.state.contract.signature import Index, Milliseconds, Request
from folkmoot.core.state.machine import (
    Context,
    QueryContext,
    command,
    frees,
    operates,
    query,
)
from folkmoot.primitives.base.grant_machine import HeldMachine, HeldState, Label
from folkmoot.primitives.base.grant_queue import Claim

REQUESTED = "requested"
Enrolment = tuple[int | None, int, bool, int]
"""The Unix time in ms after which occurrences count as missed, the last occurrence that fired,
whether a run is requested, and another enrolled session if this enrolment changed the timing, or 0.

The first is None if the schedule last fired without a record of its timing.
"""
RunRow = tuple[int, int, int, str]
"""A run's due time and start as Unix times, its duration, all in ms, and its error or ""."""


class ScheduleState(HeldState):
    """The answer of a schedule's `describe`."""

    fired_ms: int
    paused: bool
    requested: bool
    last_run: RunRow | None


@lazy_attrs.define
class _Controls:
    """The state that feature level 9 adds. A snapshot has it only if it differs from this."""

    timing: int = 0
    """The checksum of the timing with which a worker last enrolled, or 0."""
    since_ms: int = 0
    """When a worker first enrolled with that timing, in Unix time."""
    epoch: int = 0
    """The `Context.epoch` of the last enrolment."""
    is_paused: bool = False
    resumed_ms: int = 0
    """When the last pause ended, in Unix time. Earlier occurrences no longer fire."""
    is_requested: bool = False
    running: tuple[int, int, int, int] | None = None
    """The token, due time, Unix start time and starting log time of the current run."""
    last_run: RunRow | None = None
    workers: list[int] = attrs.field(factory=list)
    """The enrolled sessions."""


class ScheduleMachine(HeldMachine):
    """Grants a schedule to one worker at a time, for occurrences in increasing order of time."""

    type_name = "schedule"
    can_be_tried = True

    def __init__(self, config: Mapping[str, Any]) -> None:
        super().__init__(config)
        self._fired_ms = 0
        self._begun = 0
        """The token of the last job that has begun for an occurrence.

        A requested run does not count, so `fire` never skips an occurrence because of one.
        """
        self._controls = _Controls()

    @command
    def fire(self, context: Context, request: Request, due_ms: Index, waits: bool = False) -> int:
        """Request the grant for an occurrence. Return its token, or 0 if it is not granted now.

        If a job is running, the request is queued if `waits` is true, and otherwise the occurrence
        is skipped in all processes. Raises ConditionFailed if this or a later occurrence has fired,
        if it falls into a pause, or if it would be skipped for a holder that has not begun or may
        be dead.
        """
        return self._fire(context, request, due_ms, waits=waits, ttl_ms=0)

    @command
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
        if self._controls.is_paused or due_ms <= self._controls.resumed_ms:
            passed_ms = max(due_ms, self._controls.resumed_ms)
            raise ConditionFailed("this occurrence falls into a pause", passed_ms)

    @command
    def folkmoot_enrol(self, context: Context, timing: Index, now_ms: Index) -> Enrolment:
        """Record that the calling session runs the job, with the timing that has this checksum."""
        context.accept()
        controls = self._controls
        is_restored = controls.epoch != context.epoch
        has_record = controls.timing or controls.is_paused or controls.resumed_ms
        is_unrecorded = self._fired_ms > 0 and not (has_record or is_restored)
        others = (one for one in reversed(controls.workers) if one != context.session)
        rival = next(others, 0) if controls.timing not in (0, timing) else 0
        if is_restored or timing != controls.timing:
            controls.timing, controls.since_ms, controls.epoch = timing, now_ms, context.epoch
        if context.session not in controls.workers:
            controls.workers.append(context.session)
        since_ms = now_ms if controls.is_paused else max(controls.since_ms, controls.resumed_ms)
        return None if is_unrecorded else since_ms, self._fired_ms, controls.is_requested, rival

    @command
    def folkmoot_request(self, context: Context) -> bool:
        """Request a run outside the timing. Return False if a requested run has yet to begin."""
        context.accept()
        if self._controls.is_requested:
            return False
        self._controls.is_requested = True
        context.note("run requested", context.session)
        context.publish(self._controls.workers, REQUESTED)
        return True

    @command
    def folkmoot_fire_requested(
        self, context: Context, request: Request, ttl_ms: Milliseconds
    ) -> int:
        """Request the grant for the requested run, and wait for it if a job is running."""
        self._check_requested()
        if not context.lives(context.session, request):
            return 0
        return self.claim(context, request, None, ttl_ms=ttl_ms)

    def _check_requested(self) -> None:
        if not self._controls.is_requested:
            raise ConditionFailed("the requested run has begun", self._fired_ms)

    @command
    @frees
    def folkmoot_begin(
        self, context: Context, token: int, due_ms: Index, now_ms: Index, is_requested: bool
    ) -> None:
        """Begin an occurrence or the requested run. Its outcome is recorded when the grant ends."""
        if is_requested:
            self._held(context, token)
            self._check_requested()
            context.accept()
            self._controls.is_requested = False
        else:
            self.begin(context, token, due_ms)
        self._controls.running = token, due_ms, now_ms, context.time

    @command
    @frees
    def folkmoot_fail(self, context: Context, token: int, error: Label) -> None:
        """Release the grant, and record that its run has failed."""
        claim = self._held(context, token)
        context.accept()
        self._end_run(context, token, error or "failed")
        context.note("failed", claim.session, token, why=error)
        self._end(context, claim)

    def freed(self, context: Context, claims: Sequence[Claim], cause: str) -> None:
        """Record the outcome of a run whose grant has ended, and notify watchers."""
        for claim in claims:
            error = "" if cause == "released" else "cut off: its worker was lost or silent"
            self._end_run(context, claim.token, error)
        super().freed(context, claims, cause)

    def _end_run(self, context: Context, token: int, error: str) -> None:
        controls = self._controls
        if controls.running is not None and controls.running[0] == token:
            _, due_ms, started_ms, since = controls.running
            controls.running = None
            controls.last_run = due_ms, started_ms, context.time - since, error

    @command
    @operates
    def folkmoot_pause(self, context: Context, is_paused: bool, now_ms: Index) -> bool:
        """Stop or resume the occurrences. Return whether that changed anything."""
        context.accept()
        if is_paused == self._controls.is_paused:
            return False
        self._controls.is_paused = is_paused
        if not is_paused:
            self._controls.resumed_ms = now_ms
        context.note("paused" if is_paused else "resumed", context.session)
        return True

    def session_ended(self, context: Context, session: int) -> None:
        """Remove the session's enrolment and claims."""
        if session in self._controls.workers:
            self._controls.workers.remove(session)
        super().session_ended(context, session)

    def events_of(self, name: str, args: list[Any]) -> int:
        """Estimate the events of a command as one for each subscriber and enrolled session."""
        return super().events_of(name, args) + len(self._controls.workers)

    def hand_over(self, context: Context, session: int, heir: int, until: int) -> None:
        """Do nothing: a running occurrence cannot be transferred to another session."""

    @command
    @operates
    def forget(self, context: Context) -> None:
        """Clear the record of the last occurrence.

        If a wrong clock has recorded a future occurrence, no earlier one can fire until this runs.
        """
        context.accept()  # this command cannot fail, so it never aborts a transaction
        self._fired_ms = self._controls.timing = self._controls.resumed_ms = 0

    @query
    def describe(self, context: QueryContext) -> ScheduleState:
        """Return the last occurrence that fired, with the schedule's holder and waiters."""
        return {
            **self.parties(context),
            "fired_ms": self._fired_ms,
            "paused": self._controls.is_paused,
            "requested": self._controls.is_requested,
            "last_run": self._controls.last_run,
        }

    @property
    def folkmoot_is_paused(self) -> bool:
        """Whether the schedule is paused, for monitoring."""
        return self._controls.is_paused

    @property
    def folkmoot_last_error(self) -> str:
        """The error of the last run, or an empty string, for monitoring."""
        return self._controls.last_run[3] if self._controls.last_run else ""

    @property
    def folkmoot_can_repeat(self) -> bool:
        """Whether a run is requested, which would happen again if this state were restored."""
        return self._controls.is_requested

    def is_empty(self) -> bool:
        """Return whether the schedule has no record of any kind, and no claims."""
        return not self._fired_ms and self._controls == _Controls() and super().is_empty()

    def state(self) -> Any:
        """Return the last occurrence, the last token that began, the claims and the controls."""
        state = [self._fired_ms, self._begun, super().state()]
        if self._controls != _Controls():
            state.append(attrs.astuple(self._controls))
        return state

    def load(self, data: Any) -> None:
        """Restore the data that `state` returned."""
        self._fired_ms, self._begun, grants, *controls = data
        super().load(grants)
        if controls:
            # A codec returns tuples as lists.
            self._controls = restored = _Controls(*controls[0])
            restored.running = restored.running and (*restored.running,)
            restored.last_run = restored.last_run and (*restored.last_run,)
            restored.workers = [*restored.workers]
