"""The work that surrounds entries: deadlines before a batch, and cleanup after each entry.

Pure: no I/O, no clock, no randomness.

`begin` fires due deadlines as part of the batch's first entry. After an entry of any kind, `leave`
settles its deferred consequences: it ends sessions, handles overflowed event queues, and removes
unused resources.

A batch is applied in one iteration of the server's loop, during which all clients wait. It
therefore fires a limited number of deadlines, and leaves the rest to later batches. The leader
proposes a Tick if there is no other traffic. The selection depends only on replicated state, so all
servers fire the same deadlines.

Settling is deferred because a publishing machine may be iterating over its subscribers, and must
not be reentered. It terminates because each of the finitely many sessions either is within its
limits after its events are dropped, or ends.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from itertools import takewhile

from folkmoot.core.state.apply_results import Applied, Flooded, Resynced
from folkmoot.core.state.applying.context import EntryContext
from folkmoot.core.state.deadlines import Deadlines, Due
from folkmoot.core.state.machine_faults import KnownFault, ResourceFailed
from folkmoot.core.state.resources.directory import Directory
from folkmoot.core.state.sessions.session_end import SessionEnd, as_many_as_fit
from folkmoot.core.state.sessions.table import Session, SessionTable
from folkmoot.core.state.snapshot_freeze import Changes
from folkmoot.core.state.work_budget import HOOK_WORK

DUE_MAX = 800
"""The base limit on deadlines fired per batch, about 10 ms of work."""
FIRST_RELEASE_DUE_MAX = 2000
"""`DUE_MAX` for entries that a 0.1.0 leader wrote."""
DUE_SHARE = 256
"""In addition to `DUE_MAX`, a batch may fire 1/DUE_SHARE of the number of existing deadlines.

Otherwise a client that sets more than `DUE_MAX` per batch would grow the backlog without bound.
"""
OLDEST_SHARE = 8
"""The oldest ended session gets 1/OLDEST_SHARE of a batch's cleanup budget first."""


class EntryFrame:
    """Runs the steps that precede a batch and follow each of its entries.

    - Log-time deadlines fire once per batch. A deadline set by their handlers waits for the next
      batch, even if it is already due.
    - After `leave`, no session exceeds its event limits, and `context` has nothing to settle.
    """

    def __init__(
        self,
        context: EntryContext,
        sessions: SessionTable,
        directory: Directory,
        deadlines: Deadlines,
        changes: Changes,
    ) -> None:
        self.context = context
        self.applied = Applied()
        self.work_allowance = 0
        """Extra work units, and extra deadlines, that each batch is allowed beyond its limits.

        This is nonzero only to replay a log from before those limits (server/migration.py).
        """
        self._sessions = sessions
        self._directory = directory
        self._deadlines = deadlines
        self._changes = changes
        self._ends = SessionEnd(context, sessions, changes, directory.itself)

    def begin(self, first_index: int, time: int, unproved_ms: int = 0) -> Applied:
        """Start a batch at this log time, and return the object that collects its output.

        `unproved_ms` is the part of the time since the previous batch that may not have passed.
        """
        context, sessions = self.context, self._sessions
        self.applied = applied = Applied()
        context.begin_batch(first_index, time, applied, self.work_allowance)
        if unproved_ms:
            self._postpone_leases_and_lock_delays(unproved_ms)
        if sessions.leases.by_number:
            self.expire_leases()
        if self._deadlines.count_all:
            self._fire(self._deadlines.due)
        if sessions.cut or sessions.leaving:
            self._continue_cleanup()
        if context.effect == first_index:
            context.forget_effects()
        return applied

    def _postpone_leases_and_lock_delays(self, by_ms: int) -> None:
        """Move the deadlines that keep two holders apart, and so must never come early."""
        self._sessions.leases.clock.offset_ms -= by_ms
        resources = self._directory.resources
        delayed = [key for key, one in resources.items() if one.machine.folkmoot_is_delayed]
        for resource_id in sorted(delayed):
            self.context.call_hook(resources[resource_id], "folkmoot_extend_delay", by_ms)

    def expire_leases(self) -> None:
        """End the leases that are due, as many as one batch can afford."""
        context, leases = self.context, self._sessions.leases
        work_max = context.budget.used + context.cleanup_work_max()
        while context.budget.used < work_max and (lease := leases.first()) is not None:
            if leases.expiry(lease) > context.time:
                return
            self.end(lease, "expired")
            context.budget.count_work(HOOK_WORK)

    def shed_unread(self) -> None:
        """Free memory by dropping unacknowledged events, starting with the largest backlog.

        Command results cannot be dropped, and neither can events such as grants. If large backlogs
        of such data together exceed a quarter of `kept_bytes_max` and memory is still short, their
        sessions are ended, largest first. A session within its own share of that limit is never
        ended for this reason.
        """
        context, kept = self.context, self._sessions.kept
        large = [one for one in self._sessions if 4 * one.kept_bytes > 3 * kept.share]
        large.sort(key=_most_unread)
        for session in large:
            if not kept.is_much or context.budget.is_half_full:
                break
            if session.events.droppable:
                self._drop_events(session)
        full = [one for one in large if not (one.ended or one.events.droppable)]
        full.sort(key=_most_unread)
        left = sum(one.kept_bytes for one in full)
        for session in full:
            size_bytes = session.kept_bytes
            if left <= kept.bytes_max // 4 or size_bytes <= kept.share or not kept.is_much:
                break
            left -= size_bytes
            self.end(session, "expired", early=True)
        context.forget_effects()

    def _continue_cleanup(self) -> None:
        """Continue the cleanup of ended sessions, and send pending `resync` events.

        This has its own budget, on top of the work that deadlines did. Sessions with the least
        remaining work go first, because a client may be waiting for their only lock. The oldest
        ended session gets a share before them, or a stream of smaller sessions could keep its locks
        held indefinitely.
        """
        context, sessions, time = self.context, self._sessions, self.context.time
        leaving = sessions.leaving.values() if time >= sessions.leave_at else ()
        if not (sessions.cut or leaving):
            return
        work_max = context.budget.used + context.cleanup_work_max(is_continuation=True)
        work = [one for one in leaving if sessions.release_time(one) <= time]
        if work and len(work) + len(sessions.cut) > 1 and not context.is_first_release:
            oldest = min(work, key=lambda one: one.id)
            share = context.cleanup_work_max() // OLDEST_SHARE + 1
            self._ends.notify_resources(oldest, context.budget.used + share)
            if not oldest.opened:
                work.remove(oldest)
            work_max = max(work_max, context.budget.used + 1)  # let the next one progress too
        work += sessions.cut.values()
        for session in sorted(work, key=_remaining_work):
            notify = self._ends.notify_resources if session.ended else self._send_resyncs
            notify(session, work_max)
            if context.budget.used >= work_max:
                return
        if leaving:
            sessions.leave_at = min(map(sessions.release_time, leaving), default=0)

    def pause_blocked_resyncs(self) -> None:
        """Suspend resyncs for sessions whose queues lack room, until they acknowledge events.

        `SessionTable.cut` then holds exactly the sessions that can receive a resync, and so is the
        same on every server, including one that has just loaded a snapshot.
        """
        cut = self._sessions.cut
        for session in [*cut.values()]:
            if not self.context.outbox.has_room(session.events):
                del cut[session.id]

    def wall_time_changed(self) -> None:
        """Fire the wall-clock deadlines that have become due, before anything can be read."""
        if self._deadlines.may_have_wall:
            self._deadlines.is_earlier = True
            self._fire(self._deadlines.due_by_wall)

    def _fire(self, find: Callable[[int, int], list[Due]]) -> None:
        """Fire the deadlines that `find` returns, within the batch's limits."""
        context, deadlines = self.context, self._deadlines
        due_max = self.work_allowance + (
            FIRST_RELEASE_DUE_MAX if context.is_first_release else DUE_MAX
        )
        for due in find(context.time, due_max + len(deadlines) // DUE_SHARE):
            if context.budget.is_half_full:
                break  # leave half of the budget for the batch's commands
            resource = self._directory.resources[due[1]]
            self._changes.touch_resource(resource)
            if deadlines.claim(due):
                context.call_hook(resource, "on_deadline", due[2])
                if not resource.sessions:
                    context.collect_later(resource)

    def leave(self) -> None:
        """Settle the entry's deferred session ends, event overflows and resource removals."""
        context = self.context
        while context.ending:
            self.end(*context.ending.pop())
        while context.revoked:
            self.end(*context.revoked.pop(), early=True)
        while context.outbox.overflowed:
            for session_id in sorted(context.outbox.overflowed):
                self._handle_overflow(session_id)
        if context.outbox.flooded:
            if self.applied.flooded is None:
                first = next(iter(context.outbox.flooded.values()))
                self.applied.add(Flooded(first.describe(), len(first.sessions)))
            context.outbox.settle_flooded()
        if context.maybe_unused:
            self._directory.collect(context.maybe_unused, context)
            context.maybe_unused.clear()
        context.mark_settled()

    def _handle_overflow(self, session_id: int) -> None:
        """Drop the droppable events of a session whose event queue overflowed in this entry.

        Nothing is dropped if the queue is back within its limits and has missed no event.
        """
        context = self.context
        overflowing = context.outbox.overflowed.pop(session_id, None)
        session = self._sessions.get(session_id)
        if overflowing is None or session is None:
            return  # the session has ended, or the events that overflowed were retracted
        discarded = [one for one, was_discarded in overflowing.items() if was_discarded]
        if discarded or context.outbox.over_share(session.events):
            self._drop_events(session, discarded)

    def apply_known_faults(self, last_index: int) -> None:
        """Break each resource that is known to have failed by `last_index`, but is still intact.

        Corrected code may never reach the call that failed, or the fault may have occurred while
        loading a snapshot. Resources that were restored as broken are also reported here.
        """
        context = self.context
        due = list(takewhile(lambda key: key[0] <= last_index, context.faults.known))
        for key in due:
            fault = context.faults.known.pop(key)
            resource = self._directory.resources.get(fault.resource_id)
            if resource is None:
                continue
            if resource.fault is None:
                context.move_to(last_index)
                context.quarantine(resource, fault.call, KnownFault(fault))
            elif resource.fault is fault and all(
                one.fault is not fault for one in self.applied.failed
            ):
                self.applied.add(ResourceFailed(resource.describe(), fault, KnownFault(fault)))
        if context.unsettled:
            self.leave()

    def end(self, session: Session, reason: str, *, early: bool = False) -> None:
        """End a session (see `SessionEnd.end`)."""
        self._ends.end(session, reason, self.applied, early=early)

    def _send_resyncs(self, session: Session, work_max: int) -> None:
        """Send a session a `resync` for each resource whose events it lost.

        Stop at `work_max`, or when its queue lacks room, because a `resync` cannot be dropped.
        """
        context, lost = self.context, session.events.lost
        self._changes.touch_session(session)
        for resource_id in as_many_as_fit(context, lost, work_max):
            if not context.outbox.has_room(session.events):
                break
            resource = self._directory.resources.get(resource_id)
            if resource is not None:
                context.resync(resource, session)
                self.applied.add(Resynced(session.id, resource_id))
            # Do this after the resync. While the resource is in `lost`, its machine's
            # `cut_subscriptions` hook cannot queue more droppable events for the session.
            del lost[resource_id]
        if session.events.last < context.outbox.first_index:
            # No event of this batch is left to deliver.
            context.outbox.dirty.pop(session.id, None)
        if not (lost and context.outbox.has_room(session.events)):
            self._sessions.cut.pop(session.id, None)  # an acknowledgement resumes the resyncs

    def _drop_events(self, session: Session, discarded: Iterable[int] = ()) -> None:
        """Drop a session's droppable events, and start sending it `resync` events.

        The session ends if it still exceeds its limits. `discarded` lists resources whose events
        were discarded before they reached the queue.
        """
        context = self.context
        self._changes.touch_session(session)
        context.budget.count_work(session.events.count // 16)
        lost = session.events.drop(discarded)
        for resource_id in [one for one in lost if one not in self._directory.resources]:
            del lost[resource_id]
        self._sessions.cut[session.id] = session
        self._send_resyncs(session, context.cleanup_work_max())
        if context.outbox.over_bounds(session.events):
            self.end(session, "expired", early=True)


def _most_unread(session: Session) -> tuple[int, int]:
    return -session.kept_bytes, session.id


def _remaining_work(session: Session) -> tuple[int, int]:
    """Sort sessions by the number of resources that still need a notification or resync."""
    return len(session.opened if session.ended else session.events.lost), session.id
