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

from folkmoot.client.session.resources import Targets
from folkmoot.core import lazy_attrs
from folkmoot.core.diagnostics.server_texts import with_rescue_advice
from folkmoot.core.errors import (
    CommandError,
    RemoteProtocolError,
    ResourceBroken,
    ResourceDeleted,
)
from folkmoot.core.protocol.client_frames import DIRECTORY
from folkmoot.core.protocol.codec import unpack_answer
from folkmoot.core.protocol.codec_record import CODEC_KEY
from folkmoot.core.protocol.event_kinds import UNESCAPED, ServerKinds
from folkmoot.core.protocol.lease_scope import LEASE_ENDED
from folkmoot.core.protocol.unacknowledged_bytes import EVENT_BYTES

DELETED = "deleted"
"""The kind of the final event of a resource that was deleted. It has no payload."""
BROKEN = "broken"
"""The last event about a resource whose machine has failed; the payload says how."""
LAST_EVENTS = ServerKinds({DELETED, BROKEN})


@lazy_attrs.define  # not frozen, which would double the cost of creating one
class Event:
    """An event that a machine has published. Its receivers share it, and must not change it."""

    index: int
    kind: str
    payload: Any
    size_bytes: int = 0
    """The size of the encoded event."""
    target: Any = None
    """The `Target` of its resource, if the event came from the session's chain."""


class EventChain:
    """Checks event batches for duplicates and gaps, and finds each event's target.

    - `last` is the index of the newest batch received, which the client acknowledges.
    - `complete` is the last index of the newest frame with the flag COMPLETE, and at most `last`.
    """

    def __init__(self, targets: Targets) -> None:
        self.last = self.complete = 0
        self._targets = targets

    def session_ended(self) -> None:
        """Forget the index of the last event batch, so that the next session starts afresh."""
        self.last = self.complete = 0

    def receive(self, batches: list[object], new: list[Any]) -> tuple[int, int]:
        """Process the batches of one frame. Return the number and size in bytes of the new events.

        Events for resources that the client still uses are appended to `new`. Raises
        RemoteProtocolError at a malformed batch or a gap, after accepting the batches before it.
        """
        count = size_bytes = 0
        for batch in batches:
            index, previous, events = decode_batch(batch)
            if index <= self.last:
                continue
            if previous > self.last:
                raise RemoteProtocolError(
                    f"EVENTS: batch {index} follows {previous}, {self.last} was received last: "
                    "some are missing"
                )
            self.last = index
            count += len(events)
            for resource_id, kind, payload, event_bytes in events:
                size_bytes += EVENT_BYTES + event_bytes
                target = self._targets.of(resource_id)
                if target is None:
                    if resource_id == DIRECTORY and kind == CODEC_KEY:
                        self._codec_changed(payload, index)
                    elif resource_id == DIRECTORY and kind == LEASE_ENDED:
                        new.append(self._lease_ended(payload, index))
                    continue  # any other event is for a resource whose handle was dropped
                if kind in UNESCAPED:
                    kind = UNESCAPED[kind]
                elif payload is None and kind == DELETED:
                    self._targets.deleted(resource_id, target)
                new.append(Event(index, kind, payload, event_bytes, target))
        return count, size_bytes

    def _lease_ended(self, payload: object, index: int) -> Event:
        if type(payload) is not list or tuple(map(type, payload)) != (int, str):
            raise RemoteProtocolError("a lease-ended event must be [lease number, cause]")
        return Event(index, LEASE_ENDED, payload, target=self._targets.directory)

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


def decode_batch(batch: Any) -> tuple[int, int, list[tuple[int, str, Any, int]]]:
    """Return a batch's index, previous index and events, as (resource ID, kind, payload, size).

    Raises RemoteProtocolError if the batch is malformed.
    """
    try:
        index, previous, encoded = batch
        if type(index) is not int or type(previous) is not int or type(encoded) is not list:
            raise TypeError
    except (TypeError, ValueError):
        text = "EVENTS: a batch must be [index, previous index, events]"
        raise RemoteProtocolError(text) from None
    events = []
    try:
        for data in encoded:
            if type(data) is not bytes:
                raise TypeError
            resource_id, kind, payload = unpack_answer(data)
            if type(resource_id) is not int or type(kind) is not str:
                raise TypeError
            events.append((resource_id, kind, payload, len(data)))
    except (TypeError, ValueError):
        raise RemoteProtocolError("an event must be [resource id, kind, payload]") from None
    return index, previous, events
