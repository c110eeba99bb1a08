"""Delivers each of a session's events exactly once, in log order.

Pure: no I/O, no clock, no randomness.

Batches of events form a chain. Each carries its own log index and a previous index, and the session
has no events between the two. The client skips a batch that it already has. If it finds a gap, it
drops the connection, and the missing batches are resent on the next one (bugs H1, H3).

The client does not sort events among responses. The server sends both in the right order, even
after a resume (`core/replica/serving/session_delivery.py`, bug H2).
"""

from __future__ import annotations

from typing import Any

from folkmoot.core import lazy_attrs
from folkmoot.core.errors import (
    CommandError,
    RemoteProtocolError,
    ResourceBroken,
    ResourceDeleted,
)
from folkmoot.core.protocol.client_frames import DIRECTORY
from folkmoot.core.protocol.codec_record import CODEC_KEY
from folkmoot.core.protocol.event_kinds import UNESCAPED, ServerKinds
from folkmoot.core.protocol.lease_scope import LEASE_ENDED
from folkmoot.core.protocol.unacknowledged_bytes import weight_of_events
from folkmoot.core.session.error_messages import with_rescue_advice
from folkmoot.core.session.resources import Target, Targets
from folkmoot.transport.codec import unpack

DELETED = "deleted"
"""The kind of the final event of a resource that was deleted. It has no payload."""
BROKEN = "broken"
"""The last event about a resource whose machine has failed; the payload says how."""
LAST_EVENTS = ServerKinds({DELETED, BROKEN})


@lazy_attrs.define  # not frozen, which would double the cost of creating one
class Event:
    """An event that a machine has published to this session."""

    target: Target
    index: int
    kind: str
    payload: Any


class EventChain:
    """Checks event batches for duplicates and gaps, and finds each event's target.

    - `last` is the index of the newest batch received, which the client acknowledges.
    """

    def __init__(self, targets: Targets) -> None:
        self.last = 0
        self._targets = targets

    def session_ended(self) -> None:
        """Forget the index of the last event batch, so that the next session starts afresh."""
        self.last = 0

    def receive(self, batches: list[object], new: list[Event]) -> tuple[int, int]:
        """Process the batches of one frame. Return the number and size in bytes of the new events.

        Events for resources that the client still uses are appended to `new`. Raises
        RemoteProtocolError at a malformed batch or a gap, after accepting the batches before it.
        """
        count = size_bytes = 0
        for batch in batches:
            if type(batch) is not list or tuple(map(type, batch)) != (int, int, list):
                raise RemoteProtocolError("EVENTS: a batch must be [index, previous index, events]")
            index, previous, events = batch
            if index <= self.last:
                continue
            if previous > self.last:
                raise RemoteProtocolError(
                    f"EVENTS: batch {index} follows {previous}, {self.last} was received last: "
                    "some are missing"
                )
            decoded = [_decode(data) for data in events]
            self.last = index
            count += len(events)
            size_bytes += weight_of_events(events)
            for resource_id, kind, payload in decoded:
                target = self._targets.of(resource_id)
                if target is None:
                    if resource_id == DIRECTORY and kind == CODEC_KEY:
                        self._codec_changed(payload, index)
                    elif resource_id == DIRECTORY and kind == LEASE_ENDED:
                        new.append(self._lease_ended(payload, index))
                    continue  # any other event is for a resource whose handle was dropped
                if kind == DELETED and payload is None:
                    self._targets.deleted(resource_id, target)
                new.append(Event(target, index, UNESCAPED.get(kind, kind), payload))
        return count, size_bytes

    def _lease_ended(self, payload: object, index: int) -> Event:
        if type(payload) is not list or tuple(map(type, payload)) != (int, str):
            raise RemoteProtocolError("a lease-ended event must be [lease number, cause]")
        return Event(self._targets.directory, index, LEASE_ENDED, payload)

    def _codec_changed(self, payload: object, index: int) -> None:
        if type(payload) is not list or tuple(map(type, payload)) != (int, str):
            raise RemoteProtocolError("a codec event must be [resource id, record]")
        if (target := self._targets.of(payload[0])) is not None:
            target.codec.learn(payload[1], index)


def end_of_resource(kind: str, payload: object, index: int, subject: str) -> CommandError:
    """Return the error that callers get after a resource's `deleted` or `broken` event."""
    if kind == BROKEN:
        return ResourceBroken(with_rescue_advice(f"{subject}: {payload}"), index)
    return ResourceDeleted(f"{subject}: the resource was deleted", index)


def _decode(data: object) -> list[Any]:
    event = unpack(data) if type(data) is bytes else None
    if type(event) is list and len(event) == 3 and type(event[0]) is int and type(event[1]) is str:
        return event
    raise RemoteProtocolError("an event must be [resource id, kind, payload]")
