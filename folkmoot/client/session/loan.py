"""The loan of an idle session to a thread that sends one operation at a time.

Pure: no I/O, no clock, no randomness. Driven by `sync/direct/`, which explains the design.

The borrowing thread computes frames and answers from an immutable `Progress`, and changes shared
state only in atomic steps, so it can be interrupted anywhere. The event loop ends the loan by
updating the session's counters from the last `Progress`. An operation that is still unanswered then
becomes an ordinary one, and retries, errors and timeouts are handled as for any other.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextvars import ContextVar
from functools import partial
from typing import Any, TypeVar

from folkmoot.client.session.pipeline import Command
from folkmoot.client.session.queries import Query
from folkmoot.client.session.resources import Target
from folkmoot.client.session.session import SessionClient
from folkmoot.client.session.traffic import Close
from folkmoot.core.errors import RemoteProtocolError
from folkmoot.core.protocol.client_frames import (
    PARTS_MIN,
    READ_RESULTS,
    RESULTS,
    commands_frame,
    decode_reply,
    read_frame,
    weigh_operation,
)
from folkmoot.core.protocol.frame import FRAME_HEADER
from folkmoot.core.types import ConnectionState, Consistency

R = TypeVar("R")

OPERATION_BYTES_MAX = 32 << 10
"""The largest operation that a thread sends directly. Larger ones go through the event loop."""
CLOSES_MAX = 8
"""The most dropped resources that are closed in one frame. Later frames close the rest."""
_FRAME_OVERHEAD_BYTES = 64 + 24 * CLOSES_MAX
SIZE_BYTES = 4
"""The length of the field at the start of a frame that has the size of the rest."""
_SEQUENTIAL = Consistency.SEQUENTIAL

Progress = tuple[int, int, int, int, int, int]
"""What a thread has done since it borrowed the session.

The fields are: commands answered, reads answered, the highest log index seen, the bytes of command
results, how many of the commands were `Close` commands, and how many entries of `Targets.dropped`
were examined.
"""
Change = Callable[[], object]
"""An update to the session's state, run when a borrowing thread records a reply.

It must be implemented in C, so that no signal handler can interrupt it, and must not return False.
"""

DIRECT_CALL: ContextVar[Any] = ContextVar("folkmoot_direct_call", default=None)
"""The `DirectCall` (`sync/direct/calls.py`) that runs a proxy's method in the calling thread."""


class NeedsLoop(BaseException):
    """A call cannot be sent directly from the calling thread. Nothing was sent, and the call must
    start again in the event loop.
    """


async def in_event_loop(resource: object, function: Callable[[], Awaitable[R]]) -> R:
    """Await `function()` in the event loop, even if the calling thread runs this proxy's method."""
    if (direct := DIRECT_CALL.get()) is not None and direct.resource is resource:
        return direct.in_loop(function)  # type: ignore[no-any-return]
    return await function()


def is_idle(core: SessionClient) -> bool:
    """Return whether the session is connected, and has nothing queued or unanswered."""
    pipeline, reads, failure_detector = core.pipeline, core.reads, core.connector.failure_detector
    is_busy = pipeline.outbox or pipeline.in_flight or reads.queued or reads.in_flight
    is_waiting = core.heartbeats.is_waiting or core.admin.waiting or core.admin.in_flight
    is_held_up = failure_detector.is_test_sent or pipeline.paused_until is not None
    is_served = core.bound and core.state is ConnectionState.CONNECTED
    return is_served and not (is_busy or is_waiting or is_held_up)


class SessionLoan:
    """The counters and limits that a borrowing thread needs to continue an idle session."""

    def __init__(self, core: SessionClient) -> None:
        traffic, pipeline = core.traffic, core.pipeline
        self.core = core
        self.session_id = core.session.id
        self.start: Progress = (0, 0, traffic.seen_index, 0, 0, 0)
        self.until = core.due_at
        """When the session's next timer is due. The borrower must start no operation after that."""
        self.sequence = pipeline.last_sequence
        self.request_id = core.reads.last_request_id
        self.events = traffic.events
        self.bytes_max = min(
            OPERATION_BYTES_MAX, traffic.limits.frame_bytes_max - _FRAME_OVERHEAD_BYTES
        )
        self.operations_max = min(pipeline.window, pipeline.frame_operations)
        self.closes_max = min(CLOSES_MAX, self.operations_max - 1)

    def end(self, progress: Progress) -> None:
        """End the loan: update the session's counters for the operations that the borrowing thread
        completed. Called in the event loop.
        """
        core, (commands, reads, seen_index, size_bytes, closes, _) = self.core, progress
        core.traffic.saw(seen_index)
        core.reads.skip(reads)
        if commands:
            pipeline, heartbeats = core.pipeline, core.heartbeats
            core.traffic.closes += closes
            pipeline.issued += commands
            pipeline.low_water = pipeline.last_sequence = pipeline.sent_sequence = (
                self.sequence + commands
            )
            heartbeats.sent()
            heartbeats.acknowledged(
                heartbeats.alive_at
            )  # the borrower has kept `alive_at` up to date
            heartbeats.received_results(commands, size_bytes)
            if heartbeats.due_at < core.due_at:
                core.reschedule()


class LentRequest:
    """One request frame sent by a thread that has borrowed the session, and its decoded reply.

    Only `adopt` changes the session. After a successful `accept`, the borrower must commit
    `progress` and `changes` before it uses `value`.
    """

    frame: bytes
    progress: Progress
    changes: Sequence[Change] = ()
    value: Any
    index: int

    def accept(self, data: bytes) -> bool:
        """Return whether `data` is exactly the successful reply."""
        raise NotImplementedError

    def adopt(self, operation: Any, sent_at: float) -> None:
        """Hand the unanswered request over to the session, which tracks it as `operation`.

        Called in the event loop, after `SessionLoan.end`.
        """
        raise NotImplementedError


class BareCommand:
    """The part of a `Command` that a frame needs, for a command without values or a fence."""

    __slots__ = ("arguments", "body", "parts", "target")
    claim = None

    def __init__(
        self, target: Target, arguments: Mapping[str, Any], name: str, args: Sequence[object]
    ) -> None:
        self.target = target
        self.arguments = arguments
        self.body, self.parts = weigh_operation(name, args)

    def head(self) -> tuple[bytes, bool]:
        """Return the encoded resource reference, and whether it uses the name instead of the ID."""
        return self.target.command_head(self.arguments, None, fenced=False)


class LentCommand(LentRequest):
    """A command sent by a thread that has borrowed the session.

    Its frame also carries `Close` commands for resources whose handles were garbage collected.
    """

    closed: Sequence[Target] = ()
    note: str | None = None
    """How the resource's configuration differs from the requested one."""

    def __init__(
        self, loan: SessionLoan, progress: Progress, command: Command | BareCommand
    ) -> None:
        """Build the frame. Raises NeedsLoop if it is too large."""
        self._loan, self._before, self._command = loan, progress, command
        head, self._by_name = command.head()
        operations = [head + command.body]
        if len(operations[0]) > loan.bytes_max or command.parts > PARTS_MIN:
            raise NeedsLoop
        self._considered = progress[5]
        if len(loan.core.targets.dropped) > self._considered:
            self.closed = self._to_close()
            operations += [Close.packed(loan.core.targets, one) for one in self.closed]
        last = loan.sequence + progress[0]
        self.sequence = last + 1
        self.resource_id = command.target.id
        self.frame = commands_frame(loan.session_id, last + 1, last, loan.events.last, operations)

    def _to_close(self) -> list[Target]:
        targets, found = self._loan.core.targets, list[Target]()
        for owner in targets.dropped[self._considered :]:
            if targets.must_close(owner.target):
                if len(found) >= self._loan.closes_max:
                    break
                found.append(owner.target)
            self._considered += 1
        return found

    def accept(self, data: bytes) -> bool:
        """Decode the reply. Return whether the command succeeded, every `Close` in its frame closed
        its resource, and the result can be recorded without the event loop.
        """
        closed, closes = self.closed, len(self.closed)
        fields = only_success(data, RESULTS, self.sequence, 1 + closes)
        if fields is None or (closes and any(fields[2][1:])):
            return False
        self.value, self.index = fields[2][0], fields[1] - closes
        if closes:
            self.changes = [partial(setattr, target, "known", False) for target in closed]
        if not self._accept_changes():
            return False
        commands, reads, seen_index, size_bytes, earlier_closes, _ = self._before
        self.progress = (
            commands + 1 + closes,
            reads,
            fields[1] if fields[1] > seen_index else seen_index,
            size_bytes + len(data),
            earlier_closes + closes,
            self._considered,
        )
        return True

    def _accept_changes(self) -> bool:
        """Prepare what the result changes in the command's target. Return whether that worked."""
        command = self._command
        if (declared := command.target.declared) is not None and declared.by_handle:
            self.changes = [*self.changes, declared.storing(command.arguments, command.body)]
        if self._by_name:
            return self._accept_opening()
        if self._command.claim is not None:
            settle = partial(setattr, self._command.target.codec, "is_settled", True)
            self.changes = [*self.changes, settle]
        return True

    def _accept_opening(self) -> bool:
        """Unpack the response to a command sent by name, and return whether it can be accepted.

        Prepares the changes that `SentOperation.succeed` and `Target.learn` would make.
        """
        answer, target = self.value, self._command.target
        if type(answer) is not list or len(answer) not in (3, 4) or type(answer[0]) is not int:
            return False
        self.resource_id, self.value, self.note, *record = answer
        if self.resource_id <= 0 or target.is_left or target.id not in (0, self.resource_id):
            return False
        changes: list[Change] = [
            partial(setattr, target, "id", self.resource_id),
            partial(setattr, target, "known", True),
            partial(setattr, target, "is_refused", False),
            *self._loan.core.targets.learning(target, self.resource_id),
        ]
        if (arguments := self._command.arguments) != target.carried:
            changes += [partial(setattr, target, name, arguments) for name in ("config", "carried")]
        if record:
            if (learn := _learning_codec(target, record[0], self.index)) is None:
                return False
            changes.append(learn)
        if any(record) or self._command.claim is not None:
            changes.append(partial(setattr, target.codec, "is_settled", True))
        self.changes = [*self.changes, *changes]
        return True

    def adopt(self, operation: Command, sent_at: float) -> None:
        """Make the session track this frame's commands as in flight, with `operation` as
        the first.
        """
        core = self._loan.core
        closes = [Close(core.targets, target) for target in self.closed]
        for target in self.closed:
            target.known = False  # so that dropping it does not close it again
        core.traffic.closes += len(closes)
        core.pipeline.adopt([operation, *closes], self._loan.session_id, sent_at)
        core.heartbeats.sent()
        core.connector.failure_detector.expect_response(sent_at)


class LentRead(LentRequest):
    """A read that the borrowing thread sends."""

    def __init__(
        self,
        loan: SessionLoan,
        progress: Progress,
        target: Target,
        arguments: Mapping[str, Any],
        body: bytes,
        consistency: Consistency,
        at_least: int,
    ) -> None:
        """Build the frame. Raises NeedsLoop if it is too large."""
        self._loan, self._before, self._target = loan, progress, target
        self._asks_codec = not target.known and target.takes_claims
        operation = target.head(arguments, fenced=False) + body
        # PARTS_MIN limits the number of lists, dicts and dict entries. Each takes at least one
        # byte, so checking the body's length avoids counting them.
        if len(operation) > loan.bytes_max or len(body) > PARTS_MIN:
            raise NeedsLoop
        after = 0
        if consistency is _SEQUENTIAL:
            after, at_least = loan.sequence + progress[0], max(at_least, progress[2])
        self._request_id = loan.request_id + progress[1] + 1
        self.frame = read_frame(self._request_id, consistency, at_least, after, [operation])

    def accept(self, data: bytes) -> bool:
        """Return whether the read succeeded."""
        fields = only_success(data, READ_RESULTS, self._request_id, 1)
        if fields is None:
            return False
        value, index = fields[2][0], fields[1]
        if self._asks_codec:
            is_pair = type(value) is list and len(value) == 2
            learn = _learning_codec(self._target, value[1], index) if is_pair else None
            if learn is None:
                return False
            value, self.changes = value[0], (learn,)
        self.value, self.index = value, index
        commands, reads, seen_index, size_bytes, closes, considered = self._before
        seen_index = index if index > seen_index else seen_index
        self.progress = commands, reads + 1, seen_index, size_bytes, closes, considered
        return True

    def adopt(self, operation: Query, sent_at: float) -> None:
        """Make the session track this frame's read as in flight, as `operation`."""
        core = self._loan.core
        reads = core.reads
        # A finalizer in the loop's thread may have queued other operations. Set them aside, so that
        # this read gets the request ID with which it was already sent.
        queued, reads.queued = reads.queued, {}
        outbox, core.pipeline.outbox = core.pipeline.outbox, {}
        core.read(operation)
        frames = core.traffic.take_reads()
        assert len(frames) == 1, f"an idle session built {len(frames)} frames for one read"
        reads.queued, core.pipeline.outbox = queued, outbox
        core.connector.failure_detector.expect_response(sent_at)


def _learning_codec(target: Target, record: object, index: int) -> Change | None:
    """Return a function with the effect of `CodecState.learn(record, index)`, or None if the event
    loop must handle this record.
    """
    codec = target.codec
    if type(record) is not str or codec.predecessors:
        return None
    return partial(vars(codec).update, codec.changes_for(record, index))


def only_success(data: bytes, frame_type: int, number: int, count: int) -> list[Any] | None:
    """Return the decoded fields if `data` is exactly one frame of `frame_type`, with `count` values
    and no errors, for the sequence number or request ID `number`. Otherwise return None.
    """
    fields = only_frame(data, frame_type)
    if fields is None or fields[0] != number or len(fields[2]) != count or fields[3]:
        return None
    return fields


def only_frame(data: bytes, frame_type: int) -> list[Any] | None:
    """Return the decoded fields if `data` is exactly one frame of `frame_type`."""
    if len(data) < FRAME_HEADER.size:
        return None
    size_bytes, found_type, _ = FRAME_HEADER.unpack_from(data)
    if found_type != frame_type or size_bytes != len(data) - SIZE_BYTES:
        return None
    try:
        return decode_reply(frame_type, data[FRAME_HEADER.size :])
    except RemoteProtocolError:
        return None
