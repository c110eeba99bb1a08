"""Requests that bypass the log: reads and admin requests.

Pure: no I/O, no clock, no randomness.

Reads that are issued in one turn with the same consistency and `at_least` share a READ frame, if
they fit. A read changes nothing, so after a disconnect it is simply resent, in the next session if
necessary.

A sequential read must see its session's earlier writes (Raft dissertation, §6.4.1). It waits until
all commands issued before it have been sent, and carries the last sequence number sent. The server
responds once it has applied that command. If later commands were sent meanwhile, the read only sees
a newer state.
"""

from __future__ import annotations

from collections import defaultdict, deque

from folkmoot.client.session.pipeline import SentOperation, errors_by_offset
from folkmoot.client.session.resources import Target
from folkmoot.core import lazy_attrs
from folkmoot.core.config import LimitsConfig
from folkmoot.core.errors import FolkmootError, OutcomeUnknown, RemoteProtocolError, from_wire
from folkmoot.core.protocol.client_frames import (
    READ_OVERHEAD_BYTES,
    FrameType,
    encode,
    pack_operation,
    read_frame,
)
from folkmoot.core.types import Consistency

_LINEARIZABLE, _SEQUENTIAL = Consistency.LINEARIZABLE, Consistency.SEQUENTIAL


class Query(SentOperation):
    """One read."""

    __slots__ = ("after", "asks_codec", "at_least", "consistency", "number")

    def __init__(
        self,
        target: Target,
        name: str,
        args: tuple[object, ...],
        consistency: Consistency,
        at_least: int = 0,
    ) -> None:
        SentOperation.__init__(self, target, name, args)  # super() is slower
        self.consistency = consistency
        self.at_least = at_least
        self.asks_codec = False
        """Whether the answer is [value, codec record] instead of the bare value."""
        self.number = 0
        self.after = 0
        """The number of commands issued before this read, if it is sequential. Otherwise 0."""

    def encode(self) -> bytes:
        """Return the resource reference and `body`, for a frame that is about to be sent."""
        target = self.target
        self.asks_codec = not target.known and target.takes_claims
        self.resource_id = target.id
        return target.head(self.arguments, fenced=False) + self.body


@lazy_attrs.define
class _SentFrame:
    """One READ frame in flight."""

    queries: deque[Query]
    """The unanswered reads, in the order in which their results will arrive."""
    size_bytes: int


class Reads:
    """Reads that wait to be sent, and frames of reads that wait for their answer.

    - A read is queued, in flight, or done.
    - `flight_bytes` is the total size that the server charges for the frames in flight.
    - The frames in flight stay within the server's limits, but a single frame is always allowed.
    """

    def __init__(self, frame_bytes: int, limits: LimitsConfig) -> None:
        self.apply_limits(limits, frame_bytes)
        self.queued: dict[int, Query] = {}
        self.in_flight: dict[int, _SentFrame] = {}
        self.flight_bytes = 0
        self.issued = 0
        self._request_id = 0

    def apply_limits(self, limits: LimitsConfig, frame_bytes: int) -> None:
        """Apply the servers' limits to future frames."""
        self.pending_max = limits.pending_reads_per_client
        self.pending_bytes_max = limits.pending_read_bytes_per_client // 2
        self.frame_bytes = min(frame_bytes, self.pending_bytes_max // 2)
        self.frame_operations = limits.frame_operations_max

    def issue(self, query: Query, commands_issued: int) -> None:
        """Queue a read. A sequential one waits until `commands_issued` commands have been sent."""
        query.number = self.issued = number = self.issued + 1
        if query.consistency is _SEQUENTIAL:
            query.after = commands_issued
        self.queued[number] = query

    @property
    def last_request_id(self) -> int:
        """The ID of the latest READ frame."""
        return self._request_id

    def skip(self, count: int) -> None:
        """Advance the counters past `count` reads that a thread completed while it had borrowed the
        session (see `loan.py`). Each used one request ID.
        """
        self.issued += count
        self._request_id += count

    def withdraw(self, query: Query) -> None:
        """Forget a read if it was not sent. The answer to a sent one is dropped."""
        self.queued.pop(query.number, None)

    def take_frames(self, commands_sent: int, last_sequence: int, seen_index: int) -> list[bytes]:
        """Build frames from the reads that are ready, up to the server's limit on pending reads."""
        frames: list[bytes] = []
        if self.in_flight and not self._has_capacity(0):
            return frames
        for chunk in self._sendable(commands_sent):
            consistency, at_least, after = chunk[0].consistency, chunk[0].at_least, 0
            if consistency is _SEQUENTIAL:
                after, at_least = last_sequence, max(at_least, seen_index)
            request_id, bodies = self._request_id + 1, [*map(Query.encode, chunk)]
            frame = read_frame(request_id, consistency, at_least, after, bodies)
            size_bytes = READ_OVERHEAD_BYTES + len(frame)
            if self.in_flight and not self._has_capacity(size_bytes):
                break
            self._request_id = request_id
            frames.append(frame)
            self.in_flight[request_id] = _SentFrame(deque(chunk), size_bytes)
            self.flight_bytes += size_bytes
            for query in chunk:
                del self.queued[query.number]
        return frames

    def _sendable(self, commands_sent: int) -> list[list[Query]]:
        """Return the reads whose preceding commands were sent, in one list for each frame."""
        if len(self.queued) == 1:  # the usual case, in which grouping is a tenth of a read's cost
            (query,) = self.queued.values()
            return [[query]] if query.after <= commands_sent else []
        groups: dict[tuple[Consistency, int], list[Query]] = defaultdict(list)
        for query in self.queued.values():
            if query.after <= commands_sent:
                groups[query.consistency, query.at_least].append(query)
        return [chunk for queries in groups.values() for chunk in self._chunks(queries)]

    def _has_capacity(self, size_bytes: int) -> bool:
        """Whether another frame of this size stays within the server's limits on pending reads."""
        is_within = self.flight_bytes + size_bytes <= self.pending_bytes_max
        return not self.in_flight or (len(self.in_flight) < self.pending_max and is_within)

    def _end(self, request_id: int) -> deque[Query]:
        """Stop tracking a frame, and return its unanswered reads."""
        frame = self.in_flight.pop(request_id)
        self.flight_bytes -= frame.size_bytes
        return frame.queries

    def _chunks(self, queries: list[Query]) -> list[list[Query]]:
        chunks: list[list[Query]] = []
        size_bytes = free_slots = 0
        for query in queries:
            length = len(query.body) + len(query.target.head(query.arguments, fenced=False))
            length += query.surplus
            if not free_slots or size_bytes + length > self.frame_bytes:
                chunks.append([])
                size_bytes, free_slots = 0, self.frame_operations
            free_slots -= 1
            size_bytes += length
            chunks[-1].append(query)
        return chunks

    def answer(
        self,
        request_id: int,
        index: int,
        values: list[object],
        errors: list[object] | None,
        done: list[SentOperation],
    ) -> bool:
        """Match a READ_RESULTS frame to its reads, and append the completed reads to `done`.

        Returns whether a linearizable read succeeded, which shows that the server reaches a quorum.

        The results belong to the request's first unanswered reads, and the rest follow in later
        frames. A response to an unknown request is ignored. Raises RemoteProtocolError if the
        response does not match its request.
        """
        frame = self.in_flight.get(request_id)
        if frame is None:
            return False
        queries, count = frame.queries, len(values)
        if not 1 <= count <= len(queries):
            raise RemoteProtocolError(f"READ_RESULTS: {count} answers to {len(queries)} reads")
        failed = errors_by_offset(errors, count) if errors else {}
        # A server can return an error without a quorum.
        is_confirmed = queries[0].consistency is _LINEARIZABLE and len(failed) < count
        for offset, value in enumerate(values):
            query = queries[0]
            if offset in failed:
                query.fail(failed[offset], index)
            elif not query.asks_codec:
                query.succeed(value, index)
            elif type(value) is list and len(value) == 2:
                query.target.codec.learn(value[1], index)
                query.succeed(value[0], index)
            else:
                raise RemoteProtocolError(f"{query.target!r}: expected [value, codec record]")
            done.append(queries.popleft())
        if not queries:
            self._end(request_id)
        return is_confirmed

    def repeat(self) -> None:
        """Requeue the reads in flight ahead of the others, after a lost connection or session."""
        self.queued = {query.number: query for query in self.take_back()} | self.queued

    def take_back(self) -> list[Query]:
        """Remove and return all reads in flight."""
        return [query for request_id in list(self.in_flight) for query in self._end(request_id)]

    def requeue_after(self, command_number: int) -> None:
        """Requeue the reads of each frame in flight that has a sequential read issued after command
        `command_number`. That command will be sent again, and such a read must see its effect.
        """
        for request_id, frame in list(self.in_flight.items()):
            if any(query.after >= command_number for query in frame.queries):
                self.queued |= {query.number: query for query in self._end(request_id)}
        self.queued = dict(sorted(self.queued.items()))

    def end(self) -> list[Query]:
        """Remove and return all unanswered reads, whether queued or in flight."""
        self.repeat()
        left = list(self.queued.values())
        self.queued = {}
        return left


class AdminRequest:
    """A request to the connected server itself. It needs a connection, but no session."""

    __slots__ = ("answered", "arguments", "error", "operation", "request_id", "value")

    def __init__(self, operation: str, arguments: tuple[object, ...]) -> None:
        self.operation = operation
        self.arguments = arguments
        pack_operation(operation, arguments)  # raises now if the arguments cannot be encoded
        self.request_id = 0
        self.answered = False
        self.value: object = None
        self.error: FolkmootError | None = None

    def finished(self) -> None:
        """Handle completion. The driver calls this for each of `SessionEffects.admin`."""


class AdminRequests:
    """Admin requests that wait to be sent, or for their answer. Never sent twice."""

    def __init__(self) -> None:
        self.waiting: dict[int, AdminRequest] = {}
        self.in_flight: dict[int, AdminRequest] = {}
        self._request_id = 0

    def issue(self, request: AdminRequest) -> None:
        """Queue a request."""
        self._request_id += 1
        request.request_id = self._request_id
        self.waiting[request.request_id] = request

    def withdraw(self, request: AdminRequest) -> bool:
        """Forget a request, and return whether it was still unsent."""
        self.in_flight.pop(request.request_id, None)
        return self.waiting.pop(request.request_id, None) is not None

    def take_frames(self) -> list[bytes]:
        """Build a frame for each queued request, and mark the requests as sent."""
        frames = [
            encode(FrameType.ADMIN, request.request_id, request.operation, request.arguments)
            for request in self.waiting.values()
        ]
        self.in_flight |= self.waiting
        self.waiting = {}
        return frames

    def answer(self, request_id: int, code: str | None, result: object) -> AdminRequest | None:
        """Complete and return the request that an ADMIN_RESULT frame answers, or return None if
        that request is no longer in flight.
        """
        request = self.in_flight.pop(request_id, None)
        if request is not None:
            request.answered = True
            if code is None:
                request.value = result
            else:
                request.error = from_wire(code, str(result))
        return request

    def lost(self) -> list[AdminRequest]:
        """Fail the requests in flight with OutcomeUnknown after a disconnect, and return them."""
        in_flight, self.in_flight = list(self.in_flight.values()), {}
        for request in in_flight:
            request.answered = True
            request.error = OutcomeUnknown(
                f"the connection was lost before {request.operation!r} was answered: "
                "it may have been applied"
            )
        return in_flight

    def end(self) -> list[AdminRequest]:
        """Remove and return the unsent requests, when the client closes."""
        waiting, self.waiting = list(self.waiting.values()), {}
        return waiting
