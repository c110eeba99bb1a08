"""The frame around entries: deadlines before a batch, and after each entry what it left to settle.

Pure: no I/O, no clock, no randomness. Shared by all kinds of entries; the multiplexer drives it.

    begin(...)      fire the deadlines that are due, as part of the batch's first entry
    ...             an entry itself
    leave()         cut or expire sessions whose events overflowed; collect what is not needed

A BATCH FIRES A PART of what is due, where that is very much: it is applied in one turn of a
server's loop, and all clients wait for that. The next batch goes on, and the leader proposes a Tick
where nothing else comes. Which part follows from the state alone, so all servers fire the same.

Settling comes last because a machine that publishes may be walking over its own subscribers:
nothing calls it back before it is done. It ends: a session is cut, and is then within its bounds or
ends, and sessions are finite.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from itertools import takewhile

from folkmoot.core.state.apply_results import Applied, Flooded
from folkmoot.core.state.applying.context import EntryContext
from folkmoot.core.state.deadlines import Deadlines, Due
from folkmoot.core.state.machine_faults import KnownFault, ResourceFailed
from folkmoot.core.state.resources.directory import Directory
from folkmoot.core.state.sessions.session_end import SessionEnd, as_many_as_fit
from folkmoot.core.state.sessions.table import Session, SessionTable
from folkmoot.core.state.snapshot_freeze import Changes
from folkmoot.core.state.work_budget import HOOK_WORK

DUE_MAX = 800
"""Deadlines that a batch fires: some 10 ms of work."""
FIRST_RELEASE_DUE_MAX = 2000
"""The same in entries of 0.1.0."""
DUE_SHARE = 256
"""It fires one in so many of all that there are on top. Else a client that goes on setting more
than DUE_MAX in each batch would make what is overdue grow for as long as it does.
"""
OLDEST_SHARE = 8
"""One in so many parts of what a batch tells of ended sessions is kept for the oldest of them."""


class EntryFrame:
    """The entry that is being applied.

    - Deadlines fire once per batch, all of whose entries have one time. What they set, even if it
      is due at once, waits for the next batch.
    - After `leave` no session is over its bounds, and `context` has nothing to settle.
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
        self.extra_work = 0
        """Work that each batch may do beyond its limits (see core/server/migration.py)."""
        self._sessions = sessions
        self._directory = directory
        self._deadlines = deadlines
        self._changes = changes
        self._ends = SessionEnd(context, sessions, changes, directory.itself)

    def begin(self, first_index: int, time: int) -> Applied:
        """Start a batch with this log time; return what its entries will be noted in."""
        context = self.context
        self.applied = Applied()
        context.begin_batch(first_index, time, self.applied, self.extra_work)
        if self._sessions.leases.by_number:
            self.expire_leases()
        if self._deadlines.count_all:
            self._fire(self._deadlines.due)
        if self._sessions.cut or self._sessions.leaving:
            self._go_on()
        if context.effect == first_index:
            context.forget_effects()
        return self.applied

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
        """Make room where clients leave much unread: those that leave most are cut first.

        What cannot be dropped, grants and answers, may take a quarter of all. Beyond it the
        sessions with most of it end; those that keep less than their share never do.
        """
        context, kept = self.context, self._sessions.kept
        large = [one for one in self._sessions if 4 * one.kept_bytes > 3 * kept.share]
        large.sort(key=_most_unread)
        for session in large:
            if not kept.is_much or context.budget.is_half_full:
                break
            if session.events.droppable:
                self._cut(session)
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

    def _go_on(self) -> None:
        """Go on with sessions that have ended or were cut before, as far as one batch goes.

        Deadlines came first, and leave some room. The session with the least left is next: a client
        may wait for its one lock. But the oldest that has ended gets a share first, or a stream of
        smaller ones would keep its locks held for as long as it lasts.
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
            work_max = max(work_max, context.budget.used + 1)  # the next has its turn in any case
        work += sessions.cut.values()
        for session in sorted(work, key=_what_is_left):
            tell = self._ends.notify_resources if session.ended else self._send_resyncs
            tell(session, work_max)
            if context.budget.used >= work_max:
                return
        if leaving:
            sessions.leave_at = min(map(sessions.release_time, leaving), default=0)

    def pause_blocked_resyncs(self) -> None:
        """Pass over sessions that were cut and have no room, until they acknowledge something: so
        those are left who can be told more, on each server alike, and also behind a restore.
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
        """Fire what is due, as far as one batch goes."""
        context, deadlines = self.context, self._deadlines
        due_max = self.extra_work + (FIRST_RELEASE_DUE_MAX if context.is_first_release else DUE_MAX)
        for due in find(context.time, due_max + len(deadlines) // DUE_SHARE):
            if context.budget.is_half_full:
                break  # the batch's own commands may tell as much again
            resource = self._directory.resources[due[1]]
            self._changes.touch_resource(resource)
            if deadlines.claim(due):
                context.call_hook(resource, "on_deadline", due[2])
                if not resource.sessions:
                    context.collect_later(resource)

    def leave(self) -> None:
        """Settle what the entry left."""
        context = self.context
        while context.ending:
            self.end(*context.ending.pop())
        while context.revoked:
            self.end(*context.revoked.pop(), early=True)
        while context.outbox.overflowed:
            for session_id in sorted(context.outbox.overflowed):
                self._settle(session_id)
        if context.outbox.flooded:
            if self.applied.flooded is None:
                first = next(iter(context.outbox.flooded.values()))
                self.applied.flooded = Flooded(first.describe(), len(first.sessions))
            context.outbox.settle_flooded()
        if context.maybe_unused:
            self._directory.collect(context.maybe_unused, context)
            context.maybe_unused.clear()
        context.mark_settled()

    def _settle(self, session_id: int) -> None:
        """Cut a session that overflowed, unless it or others made room in the meantime."""
        context = self.context
        overflowing = context.outbox.overflowed.pop(session_id, None)
        session = self._sessions.get(session_id)
        if overflowing is None or session is None:
            return  # it has ended, or who told it too much has failed
        discarded = [one for one, is_gone in overflowing.items() if is_gone]
        if discarded or context.outbox.over_share(session.events):
            self._cut(session, discarded)

    def apply_known_faults(self, last_index: int) -> None:
        """Break what is known to have broken up to the end of a batch, if it did not by itself.

        A machine that was mended may not come to the call that failed; and what failed may have
        been no call of an entry, but to restore it. A resource that was restored as broken is told
        of here.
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
                one.fault is not fault for one in context.faults.failed
            ):
                failed = ResourceFailed(resource.describe(), fault, KnownFault(fault))
                context.faults.failed.append(failed)
        if context.unsettled:
            self.leave()

    def end(self, session: Session, reason: str, *, early: bool = False) -> None:
        """End a session (see `SessionEnd.end`)."""
        self._ends.end(session, reason, self.applied, early=early)

    def _send_resyncs(self, session: Session, work_max: int) -> None:
        """Tell a session of which resources it has lost events, as far as the batch has room, and
        the session: it cannot lose what it is told here.
        """
        context, lost = self.context, session.events.lost
        self._changes.touch_session(session)
        for resource_id in as_many_as_fit(context, lost, work_max):
            if not context.outbox.has_room(session.events):
                break
            resource = self._directory.resources.get(resource_id)
            if resource is not None:
                context.resync(resource, session)
                self.applied.resyncs += 1
            del lost[resource_id]  # not before, or the machine could go on telling it something
        if session.events.last < context.outbox.first_index:
            context.outbox.dirty.pop(
                session.id, None
            )  # those of this batch came from what is deleted
        if not (lost and context.outbox.has_room(session.events)):
            self._sessions.cut.pop(session.id, None)  # until it acknowledges something

    def _cut(self, session: Session, discarded: Iterable[int] = ()) -> None:
        """Drop what may be dropped of a session's events, and tell it what to look at anew.

        `discarded` are resources whose events it never got.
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


def _what_is_left(session: Session) -> tuple[int, int]:
    """Order sessions by how much there is to tell of them."""
    return len(session.opened if session.ended else session.events.lost), session.id
