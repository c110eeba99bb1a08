"""Ends what a stopped process must not keep, although its session lives on.

Pure: no I/O, no clock, no randomness.

A session with the process lifetime keeps its grants through any stall. Two things still depend on
its heartbeats: a membership, which tells others that the process is working, and a grant whose TTL
has passed, which only a running holder would release. A machine that has either for a session calls
`watch`. Once that session has been silent for its timeout, the leader logs an EXPIRE_SESSION entry,
and the machine's `folkmoot_session_silent` ends them.

A machine need not cancel a watch. If the hook finds nothing to end, the watch has cost one entry.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import TYPE_CHECKING, Protocol

from folkmoot.core.protocol.levels import PROGRAM, Levels, level_of
from folkmoot.core.protocol.lifetime import SILENCE_LEVEL
from folkmoot.core.state.work_budget import HOOK_WORK

if TYPE_CHECKING:
    from folkmoot.core.state.deadlines import Deadlines
    from folkmoot.core.state.resources.resource import Resource
    from folkmoot.core.state.sessions.session_state import Session
    from folkmoot.core.state.sessions.table import SessionTable
    from folkmoot.core.state.snapshot_freeze import Changes
    from folkmoot.core.state.work_budget import WorkBudget


class _Entry(Protocol):
    """The part of `EntryContext` that this module uses."""

    resource: Resource
    time: int
    levels: Levels
    budget: WorkBudget

    def call_hook(self, resource: Resource, method: str, *args: object) -> bool: ...


class SilenceWatch:
    """Maintains the replicated `Session.perishable` sets, and notifies their resources."""

    def __init__(
        self, context: _Entry, sessions: SessionTable, changes: Changes, deadlines: Deadlines
    ) -> None:
        self._context = context
        self._sessions = sessions
        self._changes = changes
        self._deadlines = deadlines

    def watch(self, session_id: int) -> bool:
        """Notify the current resource of a session's silence (see `folkmoot_watch_silence`)."""
        context, session = self._context, self._sessions.find_holder(session_id)
        if session is None or not session.outlasts_silence:
            return False
        if level_of(context.levels, PROGRAM) < SILENCE_LEVEL:
            return False
        if session.ended:  # it keeps its grants until its process exits, but gets no more expiries
            return context.time >= session.last_seen + session.timeout_ms
        self._changes.touch_session(session)
        session.perishable.add(context.resource.id)
        if self._sessions.watch_silence(session):
            self._deadlines.is_earlier = True  # the leader must schedule the timeout
        return False

    def notify(self, session: Session, resource_ids: Iterable[int]) -> None:
        """Tell these resources that the session is silent, and end their watches."""
        self._changes.touch_session(session)
        for resource_id in resource_ids:
            session.perishable.remove(resource_id)
            self._context.budget.count_work(HOOK_WORK)
            resource = session.opened[resource_id]
            self._context.call_hook(resource, "folkmoot_session_silent", session.id)
