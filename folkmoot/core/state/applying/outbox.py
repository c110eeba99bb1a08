"""Delivery of published events to the replicated queues of sessions.

Pure: no I/O, no clock, no randomness.

The outbox only records that a queue has overflowed, because the publishing machine may be iterating
over its subscribers. `EntryFrame.leave` drops the events, or ends the session, after the command.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable, Sequence
from typing import TYPE_CHECKING, Protocol

from folkmoot.core.config import LimitsConfig
from folkmoot.core.protocol.codec import pack, pack_checked
from folkmoot.core.protocol.unacknowledged_bytes import weight_of_events
from folkmoot.core.state.applying.context_checks import (
    pack_event,
)
from folkmoot.core.state.resources.resource import Resource
from folkmoot.core.state.resources.result_checksums import ResultChecksums
from folkmoot.core.state.sessions.events import KEPT, PendingEvents
from folkmoot.core.state.sessions.table import Session, SessionTable
from folkmoot.core.state.work_budget import WorkBudget

if TYPE_CHECKING:
    from folkmoot.core.state.snapshot_freeze import Changes

BATCH_EVENTS_MAX = 200_000
"""Events in one batch, beyond which droppable events are omitted and sessions get a `resync`.

The work budget normally stops a batch earlier, but it cannot interrupt a command, a transaction or
the end of a session. This limit keeps thousands of changes for thousands of watchers from stalling
the servers.
"""


class _Entry(Protocol):
    """The part of `EntryContext` that this module reads."""

    checksums: ResultChecksums
    index: int
    is_first_release: bool


class EventOutbox:
    """Adds events to sessions' queues, and can retract those of the current entry."""

    __slots__ = (
        "_budget",
        "_bytes_max",
        "_changes",
        "_count_max",
        "_index",
        "_sent_by",
        "_sessions",
        "_settle_later",
        "dirty",
        "first_index",
        "flooded",
        "overflowed",
        "publications",
        "sent",
    )

    def __init__(
        self,
        sessions: SessionTable,
        changes: Changes,
        limits: LimitsConfig,
        budget: WorkBudget,
        settle_later: Callable[[], None],
    ) -> None:
        self.first_index = 0
        """The index of the batch's first entry."""
        self.sent = 0
        """Events of this batch, counted once per recipient, including skipped recipients."""
        self.dirty: dict[int, None] = {}
        """The IDs of the sessions that have new events in this batch."""
        self.overflowed: dict[int, dict[int, bool]] = {}
        """The sessions whose event queues overflowed in the current entry, by ID.

        Each value has the IDs of the resources that published to the overflowing queue. A resource
        maps to True if one of its events was discarded instead of being queued.
        """
        self.flooded: dict[int, Resource] = {}
        """Resources whose events were omitted in this entry because of `BATCH_EVENTS_MAX`."""
        self.publications: dict[int, list[int]] = {}
        """The recipient of each event of the entry `_index`, by resource ID."""
        self._sent_by: Counter[int] = Counter()
        """The part of `sent` that belongs to the entry `_index`, by resource ID."""
        self._index = 0
        self._sessions = sessions
        self._changes = changes
        self._budget = budget
        self._settle_later = settle_later
        self._count_max = limits.session_events_max
        self._bytes_max = limits.session_event_bytes_max

    def publish(
        self,
        entry: _Entry,
        resource: Resource,
        sessions: int | Iterable[int],
        kind: str,
        payload: object,
        *,
        keep: bool,
        from_server: bool = False,
    ) -> None:
        """Queue an event for each recipient that is alive and may read the resource.

        An event `from_server`, such as `deleted`, does not need the read permission.
        """
        index, resource_id = entry.index, resource.id
        if self._index != index:
            self._begin_entry(index)
        if not keep and sessions:
            if resource_id in self.flooded:
                return
            if self.sent > BATCH_EVENTS_MAX and not entry.is_first_release:
                self.flooded[resource_id] = resource
                self._settle_later()
                return
        targets: Iterable[int] = (sessions,) if type(sessions) is int else sessions  # type: ignore[assignment]
        if self._sessions.leases.by_number or isinstance(targets, (set, frozenset)):
            targets = self._recipients(targets, from_server=from_server)
        reached = self.publications.setdefault(resource_id, [])
        is_compared = resource.type_name in entry.checksums.types and not from_server
        earlier = len(reached) if is_compared else 0
        event = b""
        source = KEPT if keep else resource_id
        changes, has_rules = self._changes, self._sessions.policy.is_on and not from_server
        queued = skipped = 0
        try:
            for target in targets:
                session = self._sessions.get(target)
                if session is None or (has_rules and not self._may_read(session, resource)):
                    skipped += 1
                    continue
                session_id = session.id  # `target` may be True, or 2.0
                reached.append(session_id)
                event = event or pack_event(resource_id, kind, payload, self._bytes_max, keep=keep)
                events = session.events
                if source and session_id in self.overflowed and self.over_bounds(events):
                    self.overflowed[session_id][source] = True
                    skipped += 1
                    continue
                if session.touched < changes.period:
                    changes.touch_session(session)
                if source in events.lost:
                    skipped += 1
                    continue
                events.add(index, event, source)
                queued += 1
                self.dirty[session_id] = None
                if self.over_share(events) if source else self.over_bounds(events):
                    self.overflowed.setdefault(session_id, {}).setdefault(resource_id, False)
                    self._settle_later()
        finally:  # count a partial delivery too, because a retraction subtracts it
            count = queued + skipped
            self.sent += count
            self._sent_by[resource_id] += count
            self._budget.used += queued
            if skipped:
                self._budget.mark_refundable(index, resource_id, skipped)
                self._budget.count_work(skipped)
        if is_compared and event:
            entry.checksums.add_event(event, reached[earlier:])
        self._budget.check_limit()

    def try_extend(
        self, resource: Resource, sessions: Sequence[int], kind: str, payloads: Sequence[object]
    ) -> bool:
        """Queue more events in bulk, right after a `publish` to the same sessions.

        Return False, and change nothing, if a limit or a recipient needs the checks of `publish`.
        """
        source = resource.id
        events = [pack_checked((source, kind, payload)) for payload in payloads]
        size_bytes, count = weight_of_events(events), len(events) * len(sessions)
        queues = [
            one.events
            for one in map(self._sessions.get, sessions)
            if one
            and not one.is_lease
            and source not in one.events.lost
            and self._may_read(one, resource)
        ]
        kept = self._sessions.kept
        is_within_limits = (
            len(queues) == len(sessions)
            and source not in self.flooded
            and self.sent + count <= BATCH_EVENTS_MAX
            and kept.size_bytes + size_bytes * len(queues) <= kept.bytes_max
            and all(one.count + len(events) <= self._count_max for one in queues)
            and all(one.size_bytes + size_bytes <= self._bytes_max for one in queues)
        )
        if not is_within_limits:
            return False
        for queue in queues:
            queue.extend(events, source, size_bytes)
        self.publications[source] += [*sessions] * len(events)
        self.sent += count
        self._sent_by[source] += count
        self._budget.count_work(count)
        return True

    def retract(self, index: int, resource_id: int) -> None:
        """Undo the events and the work of a resource that broke in the entry `index`.

        A server that already knows of the fault skips the failing call, while other servers run it
        until it fails. All must reach the same state, so no trace of the call may remain.
        """
        if self._index != index:
            self._begin_entry(index)
        retracted = 0
        self.sent -= self._sent_by.pop(resource_id, 0)
        self.flooded.pop(resource_id, None)
        head = b"\x93" + pack(resource_id)  # as `publish` encodes its events
        for session_id, count in Counter(self.publications.pop(resource_id, ())).items():
            session = self._sessions.get(session_id)
            if session is None:
                continue
            retracted += session.events.retract(index, head, count)
            if session.events.lost:  # it may have room again
                self._sessions.cut[session_id] = session
            if session.events.last < self.first_index:
                self.dirty.pop(session.id, None)
            overflowing = self.overflowed.get(session.id)
            if overflowing is not None:
                overflowing.pop(resource_id, None)
                if not overflowing:
                    del self.overflowed[session.id]
        self._budget.refund(index, resource_id, retracted)

    def settle_flooded(self) -> None:
        """Schedule `resync` events for resources that lost events to `BATCH_EVENTS_MAX`.

        Every live session that has such a resource open gets one. Events already queued are kept.
        """
        for resource in self.flooded.values():
            self._budget.count_work(len(resource.sessions))
            for session in filter(None, map(self._sessions.get, sorted(resource.sessions))):
                if not session.is_lease:
                    self._changes.touch_session(session)
                    session.events.lost[resource.id] = None
                    self._sessions.cut[session.id] = session
        self.flooded.clear()

    def over_bounds(self, events: PendingEvents) -> bool:
        """Return whether a session's queue exceeds its limit in events or in bytes."""
        return events.count > self._count_max or events.size_bytes > self._bytes_max

    def over_share(self, events: PendingEvents) -> bool:
        """Return whether a session's event queue is too large to keep its droppable events.

        It is if it exceeds the per-session limits, or if all sessions together exceed
        `kept_bytes_max` and this queue has more than its share. Publishing an undroppable event,
        such as a grant, checks only the per-session limits, so that other sessions' backlogs cannot
        end the recipient's session.
        """
        kept = events.kept
        if kept.size_bytes > kept.bytes_max and events.size_bytes > kept.share:
            return True
        return self.over_bounds(events)

    def has_room(self, events: PendingEvents) -> bool:
        """Return whether a queue is at most half full, so that it can take `resync` events."""
        return 2 * events.count <= self._count_max and 2 * events.size_bytes <= self._bytes_max

    def _begin_entry(self, index: int) -> None:
        """Forget the previous entry's events, which can no longer be retracted."""
        self._index = index
        self.publications.clear()
        self._sent_by.clear()

    def _recipients(self, targets: Iterable[int], *, from_server: bool) -> list[int]:
        """Return the IDs of the sessions that receive an event, in a deterministic order.

        A lease has no connection, so it is replaced by the sessions that use it
        (`Lease.followers`). For an event `from_server`, leases are just left out.
        """
        found = sorted(targets) if isinstance(targets, (set, frozenset)) else list(targets)
        leases = self._sessions.leases.by_number
        if not leases or leases.keys().isdisjoint(found):
            return found
        sessions = [one for one in found if one not in leases]
        if not from_server:  # a server's event already names every session that needs it
            sessions += [
                one for number in found if number in leases for one in leases[number].followers
            ]
        return list(dict.fromkeys(sessions))

    def _may_read(self, session: Session, resource: Resource) -> bool:
        return self._sessions.policy.allows(session.identity, "read", resource.name)
