"""Checks that each event is delivered once, in log order, and in order with command results."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

import attrs

from folkmoot.client.session.events import Event
from folkmoot.core.protocol.client_frames import DIRECTORY
from folkmoot.core.protocol.codec import unpack
from tests.search.sim.checks import Checker, Step

if TYPE_CHECKING:
    from tests.search.sim.application import Call
    from tests.search.sim.client import SimClient


Published = tuple[int, str, Any]
"""An event that was published to a session, as (log index, kind, payload)."""
KEPT = frozenset({"grant", "timed_out", "ended", "revoked", "done", "deleted", "broken"})
"""The kinds of event that must be delivered even if a session's event queue overflows."""


@attrs.define(eq=False, slots=False)
class EventsOnceInOrder(Checker):
    rule = "invariant 3, H1, H3: a session sees each event exactly once, in log order, none missing"
    published: dict[int, list[Published]] = attrs.field(factory=dict)
    """Session -> everything that was published to it."""
    delivered: dict[int, int] = attrs.field(factory=dict)
    """Session -> the position in `published` after its last delivered event."""
    cut_index: dict[int, int] = attrs.field(factory=dict)
    """Session -> the log index of its last "resync" event, which reports that its event queue
    overflowed. Earlier events whose kinds are not in `KEPT` may have been dropped (see
    core/state/sessions/events.py).
    """
    answered_index: dict[int, int] = attrs.field(factory=dict)
    """Session -> the highest log index of a command result that it has received."""

    ended: set[int] = attrs.field(factory=set)
    """Sessions that have ended: they are still given their answers, but no more events."""
    droppable: dict[int, set[int]] = attrs.field(factory=dict)
    """Session -> positions in `published` of events that may be missing without a "resync" event.

    When a session's event queue overflows, a "resync" event normally reports the loss. There is
    none if the resource was deleted, which ends the watch; if its state machine failed in the same
    entry, which rolls the event back; or while the event waits for a batch with spare capacity.
    """
    overheard: dict[int, dict[int, int]] = attrs.field(factory=dict)
    """Session -> position in `published` -> resource ID, for events that the client may ignore. A
    session that uses a lease also gets the lease's events about resources that it has not opened.
    """
    _opened: set[tuple[int, int]] = attrs.field(factory=set)
    _positions: dict[tuple[int, int], list[int]] = attrs.field(factory=dict)
    """(session, resource ID) -> the positions of that resource's events in `published`."""

    def step(self, step: Step) -> None:
        self.ended.update(one.session_id for one in step.applied.ended)
        for session, batches in step.events.items():
            stream = self.published.setdefault(session, [])
            for index, events in batches:
                for event in events:
                    resource_id, kind, payload = unpack(event)
                    positions = self._positions.setdefault((session, resource_id), [])
                    has_ended = kind == "deleted" or (kind == "broken" and _lacks_a_resync(step))
                    if has_ended and self.world.options.small_limits:
                        self.droppable.setdefault(session, set()).update(positions)
                    if self._is_overheard(session, resource_id):
                        self.overheard.setdefault(session, {})[len(stream)] = resource_id
                    positions.append(len(stream))
                    stream.append((index, kind, payload))
                    if kind == "resync":
                        self.world.trace.count("resyncs")
                        self.cut_index[session] = index
        for session in self.published.keys() - self.ended:
            found = step.multiplexer.sessions.get(session)
            for resource_id in () if found is None else found.events.lost:
                dropped = self._positions.get((session, resource_id), ())
                self.droppable.setdefault(session, set()).update(dropped)
        self._opened.update((one.session, one.resource) for one in step.done if not one.error)

    def _is_overheard(self, session: int, resource_id: int) -> bool:
        is_open = resource_id == DIRECTORY or (session, resource_id) in self._opened
        return bool(self.world.options.lease_rate) and not is_open

    def event(self, client: SimClient, event: Event) -> None:
        session = client.session_id
        stream = self.published.get(session, [])
        got = (event.index, event.kind, event.payload)
        at = self._next(session, stream, got, event.target.id)
        self.delivered[session] = at + 1
        expected = stream[at] if at < len(stream) else None
        if got != expected:
            self.fail(
                f"session {session} of {client.name} was told {got} as its event {at}; "
                f"published was {expected}"
            )

    def _next(
        self, session: int, stream: list[Published], got: Published | None = None, of: int = 0
    ) -> int:
        """Return the position of the next event that matches `got` or may not be skipped."""
        at, cut_index = self.delivered.get(session, 0), self.cut_index.get(session, 0)
        overheard = self.overheard.get(session, {})
        # `of` is the resource ID of the delivered event. It is 0, which matches any resource, if
        # the client's session has just ended and the client has forgotten its resource IDs.
        while at < len(stream) and (stream[at] != got or of not in (0, overheard.get(at, of))):
            index, kind, _ = stream[at]
            may_be_gone = index < cut_index or at in self.droppable.get(session, ())
            is_owed = not may_be_gone or kind in KEPT or kind == "resync"
            if is_owed and at not in overheard:
                break
            at += 1
        return at

    def answered(self, client: SimClient, call: Call) -> None:
        if call.was_decided:
            session = call.session_id
            self.answered_index[session] = max(self.answered_index.get(session, 0), call.index)

    def client_turned(self, client: SimClient) -> None:
        """Check that a result arrives after events of lower index, and before higher ones."""
        session = client.core.session.id
        stream = self.published.get(session)
        if stream is None:
            return
        at = self._next(session, stream)
        answered = self.answered_index.get(session, 0)
        if at < len(stream) and stream[at][0] < answered and session not in self.ended:
            self.fail(
                f"session {session} of {client.name} has an answer of index {answered} "
                f"and not the event of index {stream[at][0]}"
            )
        at = self.delivered.get(session, 0)
        if at and client.core.pipeline.in_flight:
            first = client.core.pipeline.in_flight[0]
            answers = self.world.exactly_once.answers
            known = answers.get((session, first.sequence))
            if known is not None and known[0] < stream[at - 1][0]:
                self.fail(
                    f"session {session} of {client.name} has the event of index "
                    f"{stream[at - 1][0]} and not the answer of index {known[0]}"
                )


def _lacks_a_resync(step: Step) -> bool:
    """Return whether a "resync" event that this batch published is in no session's queue."""
    left = (one for batches in step.events.values() for _, events in batches for one in events)
    return step.applied.resyncs > sum(unpack(one)[1] == "resync" for one in left)
