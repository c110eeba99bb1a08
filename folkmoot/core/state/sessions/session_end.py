"""Ends a session, and notifies its open resources so that they release what it owned.

Pure: no I/O, no clock, no randomness.

The leader decides when a silent session expires (core/replica/session_expiry.py). `EntryFrame`
calls this module when the entry is applied. If the session has many resources open, the
notifications continue over the following batches.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from itertools import islice

from folkmoot.core.diagnostics.audit import Audited
from folkmoot.core.protocol.lease_scope import LEASE_ENDED
from folkmoot.core.state.apply_results import Applied, Ended, LeaseEnded
from folkmoot.core.state.applying.context import EntryContext
from folkmoot.core.state.journal import CLOSED, EXITED, OFFERED, UNREAD, EndedSession
from folkmoot.core.state.leases.table import Lease
from folkmoot.core.state.resources.resource import Resource
from folkmoot.core.state.sessions.table import Session, SessionTable
from folkmoot.core.state.snapshot_freeze import Changes
from folkmoot.core.state.work_budget import HOOK_WORK


class SessionEnd:
    """Ends sessions."""

    def __init__(
        self, context: EntryContext, sessions: SessionTable, changes: Changes, directory: Resource
    ) -> None:
        self._directory = directory
        self._context = context
        self._sessions = sessions
        self._changes = changes

    def end(self, session: Session, reason: str, applied: Applied, *, early: bool) -> None:
        """End a session, and start notifying its open resources in order of ID.

        A machine keeps the session's grants until it is notified, so a delay never creates two
        holders. If the session ends `early`, notification waits until `SessionTable.release_time`,
        because a disconnected client may still rely on its grants.
        """
        context = self._context
        why = reason
        if reason == "expired" and early:
            why = UNREAD
        elif reason == "expired":
            why = OFFERED if session.heir is not None else EXITED if session.witness else reason
        kind = "lease" if session.is_lease else "session"
        details = {kind: session.id, "client": session.client_name, "why": why}
        applied.add(Audited(f"{kind} ended", session.identity, details, context.index))
        context.journal.session_ended(EndedSession.of(session, context.time, why, context.index))
        self._changes.touch_session(session)
        if isinstance(session, Lease):
            session.is_released = reason == CLOSED
            cause = "expired" if reason == "expired" else "revoked"
            context.publish_for(
                self._directory, session.followers, LEASE_ENDED, [session.id, cause]
            )
        left = self._sessions.remove(session, early=early)
        self._changes.touch_session(left)
        context.outbox.dirty.pop(session.id, None)
        context.outbox.overflowed.pop(session.id, None)
        if session.awaited:
            context.provisional.remove_asker(session)
        if not early or not left.opened:
            self.notify_resources(left, context.cleanup_work_max())
        notice = LeaseEnded if session.is_lease else Ended
        applied.add(notice(session.id, reason, context.index))

    def notify_resources(self, session: Session, work_max: int) -> None:
        """Notify an ended session's resources, until the batch's work reaches `work_max`."""
        context, opened = self._context, session.opened
        self._changes.touch_session(session)
        for resource_id in as_many_as_fit(context, opened, work_max):
            resource = opened.pop(resource_id)
            self._sessions.watches.closed(session, resource)
            context.notify_session_ended(resource, session.id)
            resource.remove_session(session.id)
            if resource.session_limits:
                context.arguments.record(resource, session.id, {})
        if not opened:
            self._sessions.remove_leaving(session)
            self._changes.remove_session(session)


def as_many_as_fit(context: EntryContext, waiting: Iterable[int], work_max: int) -> Iterator[int]:
    """Yield resource IDs from `waiting` until the batch's work reaches `work_max`."""
    for resource_id in list(
        islice(waiting, max(work_max - context.budget.used, 0) // HOOK_WORK + 1)
    ):
        if context.budget.used >= work_max:
            return
        yield resource_id
