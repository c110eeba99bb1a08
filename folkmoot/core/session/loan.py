"""The loan of an idle session to a thread that sends one operation at a time.

Pure: no I/O, no clock, no randomness. Driven by `sync/direct/`, which explains the design.

The borrower changes nothing in the session. It computes frames and answers from an immutable
`Progress`, so it can be interrupted anywhere. The event loop ends the loan by entering the last
progress into the session. An operation that is still unanswered then becomes an ordinary one, and
retries, errors and timeouts are handled as for any other.
"""

from __future__ import annotations

from contextvars import ContextVar
from typing import Any

from folkmoot.core.errors import RemoteProtocolError
from folkmoot.core.protocol.client_frames import (
    PARTS_MIN,
    READ_RESULTS,
    RESULTS,
    commands_frame,
    decode,
    pack_resource,
    read_frame,
)
from folkmoot.core.session.pipeline import Command
from folkmoot.core.session.queries import Query
from folkmoot.core.session.resources import Target
from folkmoot.core.session.session import SessionClient
from folkmoot.core.types import ConnectionState, Consistency
from folkmoot.transport.frame import FRAME_HEADER

OPERATION_BYTES_MAX = 32 << 10
"""A larger operation is sent by the event loop."""
_FRAME_OVERHEAD_BYTES = 64
_SIZE_BYTES = 4
_SEQUENTIAL = Consistency.SEQUENTIAL

Progress = tuple[int, int, int, int]
"""Answered commands, answered reads, the highest index seen, and the bytes of command results."""
Answer = tuple[Any, int, Progress]
"""The value, its log index, and the progress that includes it."""

DIRECT_CALL: ContextVar[Any] = ContextVar("folkmoot_direct_call", default=None)
"""The `DirectCall` (`sync/direct/calls.py`) that runs a proxy's method in the calling thread."""


class NeedsLoop(BaseException):
    """A direct call has sent nothing, and must start again in the event loop."""


def is_idle(core: SessionClient) -> bool:
    """Return whether the session is connected, and has nothing queued or unanswered."""
    pipeline, reads, doubt = core.pipeline, core.reads, core.connector.doubt
    is_busy = pipeline.outbox or pipeline.in_flight or reads.queued or reads.asked
    is_waiting = core.signs.is_waiting or core.admin.waiting or core.admin.asked
    is_held_up = doubt.is_asked or pipeline.paused_until is not None
    is_served = core.bound and core.state is ConnectionState.CONNECTED
    return is_served and not (is_busy or is_waiting or is_held_up)


class SessionLoan:
    """The numbers with which a borrower continues a session that `is_idle`."""

    __slots__ = (
        "_bytes_max",
        "_core",
        "_event_index",
        "_heads",
        "_request_id",
        "_sequence",
        "session_id",
        "start",
        "until",
    )

    def __init__(self, core: SessionClient) -> None:
        traffic = core.traffic
        self.session_id = core.session.id
        self.start: Progress = (0, 0, traffic.seen_index, 0)
        self.until = core.due_at
        """No operation may start from then on, because the session has work that is due."""
        self._core = core
        self._sequence = core.pipeline.last_sequence
        self._request_id = core.reads.last_request_id
        self._event_index = traffic.events.last
        self._bytes_max = min(
            OPERATION_BYTES_MAX, traffic.limits.frame_bytes_max - _FRAME_OVERHEAD_BYTES
        )
        self._heads: dict[Target, tuple[bytes, bytes]] = {}

    # For the borrower

    def operation(self, target: Target, body: bytes, parts: int, *, fenced: bool) -> bytes:
        """Return a packed operation with its resource. Raises NeedsLoop if it is too large."""
        heads = self._heads.get(target)
        if heads is None:  # `Target.head` has a cache that only the event loop may fill
            if target.known:
                heads = pack_resource(target.id), pack_resource(target.id, fenced=True)
            else:
                heads = target.head_by_name(), b""
            self._heads[target] = heads
        operation = heads[fenced] + body
        if len(operation) > self._bytes_max or parts > PARTS_MIN:
            raise NeedsLoop
        return operation

    def sequence(self, progress: Progress) -> int:
        """Return the sequence of the next command."""
        return self._sequence + progress[0] + 1

    def command_frame(self, progress: Progress, operation: bytes) -> bytes:
        """Return the frame of the next command."""
        last = self._sequence + progress[0]
        return commands_frame(self.session_id, last + 1, last, self._event_index, [operation])

    def read_frame(
        self, progress: Progress, operation: bytes, consistency: Consistency, at_least: int
    ) -> bytes:
        """Return the frame of the next read."""
        commands, reads, seen_index, _ = progress
        after = 0
        if consistency is _SEQUENTIAL:
            after, at_least = self._sequence + commands, max(at_least, seen_index)
        return read_frame(self._request_id + reads + 1, consistency, at_least, after, [operation])

    def command_answer(self, progress: Progress, data: bytes) -> Answer | None:
        """Return the result of the next command, if `data` is exactly that."""
        commands, reads, seen_index, size_bytes = progress
        fields = _only_success(data, RESULTS, self._sequence + commands + 1)
        if fields is None:
            return None
        index = fields[1]
        seen_index = index if index > seen_index else seen_index
        return fields[2][0], index, (commands + 1, reads, seen_index, size_bytes + len(data))

    def read_answer(self, progress: Progress, data: bytes) -> Answer | None:
        """Return the result of the next read, if `data` is exactly that."""
        commands, reads, seen_index, size_bytes = progress
        fields = _only_success(data, READ_RESULTS, self._request_id + reads + 1)
        if fields is None:
            return None
        index = fields[1]
        seen_index = index if index > seen_index else seen_index
        return fields[2][0], index, (commands, reads + 1, seen_index, size_bytes)

    # For the event loop

    def end(self, progress: Progress) -> None:
        """Enter the answered operations into the session."""
        core, (commands, reads, seen_index, size_bytes) = self._core, progress
        core.traffic.saw(seen_index)
        core.reads.skip(reads)
        if commands:
            pipeline, signs = core.pipeline, core.signs
            pipeline.issued += commands
            pipeline.low_water = pipeline.last_sequence = pipeline.sent_sequence = (
                self._sequence + commands
            )
            signs.sent()
            signs.acknowledged(signs.alive_at)  # which the borrower has kept up to date
            signs.received_results(commands, size_bytes)
            if signs.due_at < core.due_at:
                core.look()

    def adopt(self, operation: Command | Query, sent_at: float) -> None:
        """After `end`, record the borrower's unanswered operation as sent."""
        core = self._core
        pipeline, reads = core.pipeline, core.reads
        # A finalizer in the loop's thread may have queued something, which must go second.
        outbox, queued, pipeline.outbox, reads.queued = pipeline.outbox, reads.queued, {}, {}
        if isinstance(operation, Command):
            core.issue(operation)
            frames = pipeline.take_frames(self.session_id, self._event_index, sent_at)
            core.signs.sent()
        else:
            core.read(operation)
            frames = core.traffic.take_reads()
        assert len(frames) == 1, f"an idle session built {len(frames)} frames for one operation"
        pipeline.outbox, reads.queued = outbox, queued
        core.connector.doubt.owe(sent_at)


def _only_success(data: bytes, frame_type: int, number: int) -> list[Any] | None:
    """Return the fields if `data` is one whole frame with one value, for that number."""
    if len(data) < FRAME_HEADER.size:
        return None
    size_bytes, found_type, _ = FRAME_HEADER.unpack_from(data)
    if found_type != frame_type or size_bytes != len(data) - _SIZE_BYTES:
        return None
    try:
        fields = decode(frame_type, data[FRAME_HEADER.size :])
    except RemoteProtocolError:
        return None
    return fields if fields[0] == number and len(fields[2]) == 1 and not fields[3] else None
