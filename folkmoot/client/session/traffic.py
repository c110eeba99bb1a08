"""A session's traffic: commands, reads, their answers, and events.

Pure: no I/O, no clock, no randomness. `SessionClient` manages sessions and connections, and this
module handles the data of the current session.

Responses and events are handled together because their order matters: a response supplies the
resource ID that later events refer to.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Any

from folkmoot.client.session.connector import Connector
from folkmoot.client.session.effects import SessionEffects
from folkmoot.client.session.events import EventChain
from folkmoot.client.session.liveness import SignsOfLife
from folkmoot.client.session.pipeline import Command, Pipeline, SentOperation
from folkmoot.client.session.queries import Reads
from folkmoot.client.session.resources import Target, Targets
from folkmoot.core.config import ClientConfig, LimitsConfig
from folkmoot.core.errors import (
    FolkmootError,
    OutcomeUnknown,
    SessionEnded,
    StorageFull,
    TooLarge,
    from_wire,
)
from folkmoot.core.protocol.client_frames import PROBE, FrameType, encode, parts_max
from folkmoot.core.protocol.codec import pack_checked
from folkmoot.core.protocol.codec_record import CodecMismatch, decode_refusal, followed
from folkmoot.core.protocol.releases import FINISHING

PAUSE_S = 0.05
"""The delay before resending commands that were refused during an overload or an upgrade."""
_FRAME_OVERHEAD_BYTES = 64
"""The maximum size of a frame without its operations."""


class Close(Command):
    """The command that tells the cluster that this session no longer uses a resource."""

    __slots__ = ("_left", "_targets")
    keeps_place = True

    def __init__(self, targets: Targets, left: Target) -> None:
        super().__init__(targets.directory, "close", ([left.id],))
        self._targets = targets
        self._left = left

    @staticmethod
    def packed(targets: Targets, left: Target) -> bytes:
        """Return the encoded command, including its head."""
        return pack_checked((targets.directory.id, "close", ((left.id,),)))

    def finished(self) -> None:
        """Arrange a retry if the resource stayed open because the session owns something in it."""
        if self.value:
            self._targets.stays_open(self._left)


class Traffic:
    """A client's unanswered commands and reads, with its resources and event chain.

    - `seen_index` never decreases, even from one session to the next.
    """

    def __init__(self, config: ClientConfig) -> None:
        self.limits = config.limits
        """The servers' limits. The configured values apply until a server reports its own."""
        self._config = config
        self.pipeline = Pipeline(config.window_bytes, self._frame_bytes, config.limits)
        self.reads = Reads(self._frame_bytes, config.limits)
        self.targets = Targets()
        self.events = EventChain(self.targets)
        self.closes = 0
        """The number of `Close` commands issued."""
        self.seen_index = 0
        """The highest log index seen in any response or event."""

    def apply_limits(self, limits: LimitsConfig, effects: SessionEffects) -> None:
        """Apply the servers' limits, and fail the queued operations that are now too large."""
        before, self.limits = self.limits, limits
        self.pipeline.apply_limits(limits, self._frame_bytes)
        self.reads.apply_limits(limits, self._frame_bytes)
        self.fail_oversized(self.pipeline.queued_transactions(), effects)
        if limits.frame_bytes_max >= before.frame_bytes_max:
            return
        for command in list(self.pipeline.outbox.values()):
            if (error := self.too_large(command)) is not None:
                self.pipeline.withdraw(command)
                for one in command.together or (command,):
                    finish(one, error, effects)
        for query in list(self.reads.queued.values()):
            if (error := self.too_large(query)) is not None:
                self.reads.withdraw(query)
                finish(query, error, effects)

    def fail_oversized(self, waiting: Iterable[Sequence[Command]], effects: SessionEffects) -> None:
        """Fail each of these transactions with TooLarge if it does not fit into one frame."""
        for commands in waiting:
            if (error := self.too_large_together(commands)) is not None:
                self.pipeline.withdraw(commands[0])
                for command in commands:
                    finish(command, type(error)(*error.args), effects)

    def too_large_together(self, commands: Sequence[Command]) -> TooLarge | None:
        """Return the error for a marker and its commands, unless they fit into one frame."""
        limits, size_bytes = self.limits, 0
        count_max = min(limits.session_window, limits.frame_operations_max)
        bytes_max = limits.frame_bytes_max - _FRAME_OVERHEAD_BYTES
        for one in commands:
            size_bytes += len(one.body) + one.surplus + one.target.head_bytes_max
        if len(commands) <= count_max and size_bytes <= bytes_max:
            return None
        return TooLarge(
            f"the transaction has {len(commands) - 1} commands and {size_bytes} bytes; the "
            f"limits are {count_max - 1} commands and {bytes_max} bytes: split it"
        )

    @property
    def _frame_bytes(self) -> int:
        """The number of bytes of operations at which a frame is full."""
        return min(self._config.frame_bytes, self.limits.frame_bytes_max - _FRAME_OVERHEAD_BYTES)

    def too_large(self, operation: SentOperation) -> TooLarge | None:
        """Return the error for an operation that does not fit into a frame, or None if it fits."""
        head = operation.target.head(operation.arguments, fenced=operation.fenced)
        size_bytes = len(operation.body) + len(head)
        if operation.claim is not None or operation.arguments != operation.target.carried:
            size_bytes = len(operation.body) + operation.target.head_bytes_max
        frame_bytes_max = self.limits.frame_bytes_max
        if operation.parts > parts_max(frame_bytes_max):
            return TooLarge(
                f"the arguments of an operation on {operation.target!r} consist of "
                f"{operation.parts} lists, dicts and pairs of dicts; {parts_max(frame_bytes_max)} "
                "are allowed: send them in several operations, or as bytes"
            )
        if size_bytes <= frame_bytes_max - _FRAME_OVERHEAD_BYTES:
            return None
        return TooLarge(
            f"an operation on {operation.target!r} has {size_bytes} bytes; "
            f"a frame may have {frame_bytes_max} (frame_bytes_max)"
        )

    def release(self, target: Target) -> None:
        """Close the resource of a dropped handle, so that the cluster can remove it if it is idle.

        The close is ordered after all commands issued so far, and before those of any new target
        with the same name, which therefore reopens the resource.
        """
        if self.targets.drop(target):
            self.closes += 1
            self.pipeline.issue(Close(self.targets, target))
        again = self.targets.take_open()
        if again is not None:
            self.closes += 1
            self.pipeline.issue(Close(self.targets, again))

    @property
    def asked_by_application(self) -> int:
        """The number of commands and reads issued, excluding automatic `Close` commands."""
        return self.pipeline.issued - self.closes + self.reads.issued

    def saw(self, index: int) -> None:
        """Advance `seen_index` to at least `index`."""
        if index > self.seen_index:
            self.seen_index = index

    # Sending

    def take_reads(self) -> list[bytes]:
        """Build frames for the reads that are ready to be sent."""
        pipeline = self.pipeline
        return self.reads.take_frames(pipeline.sent, pipeline.last_sequence, self.seen_index)

    def resend_commands(self, session_id: int) -> list[bytes]:
        """Build frames that resend unanswered commands, as far as the window allows."""
        return self.pipeline.resend_frames(session_id, self.events.last)

    # Receiving

    def results(self, fields: list[Any], effects: SessionEffects) -> SessionEnded | None:
        """Handle a RESULTS frame. Return its SessionEnded error, if it has one."""
        first, index, values, errors = fields
        begin = len(effects.answers)
        try:
            self.pipeline.answer(first, index, values, errors, effects.answers)
        finally:
            for operation in effects.answers[begin:]:
                if operation.by_name and operation.target.id:
                    self.targets.learned(operation.target)
        if index > self.seen_index:  # inlined from `saw`
            self.seen_index = index
        if not errors:
            return None
        if not self.pipeline.in_flight:
            self._repeat_mismatched(begin, effects)
        found = (one.error for one in effects.answers[begin:])
        return next((error for error in found if isinstance(error, SessionEnded)), None)

    def _repeat_mismatched(self, begin: int, effects: SessionEffects) -> None:
        """Resend the commands at the end of `effects.answers[begin:]` that failed because the
        resource's recorded codec changed while they were in flight. Transactions are not resent.

        A command keeps its error if a later one has completed, since resending it would break
        session order. An automatic `Close` does not count, because the application did not issue
        it.
        """
        commands: list[Command] = []
        for one in reversed(effects.answers[begin:]):
            if isinstance(one, Close):
                continue
            is_mismatch = one.claim and one.error and one.error.code == CodecMismatch.code
            if not (is_mismatch and isinstance(one, Command) and one.is_alone):
                break
            commands.append(one)
        if commands:
            repeated = set(commands)
            effects.answers[:] = [one for one in effects.answers if one not in repeated]
            codecs = {one.target: one.target.codec.followed for one in commands}
            self._resend_as(commands[::-1], codecs, effects)

    def _resend_as(
        self, commands: list[Command], codecs: dict[Target, str], effects: SessionEffects
    ) -> None:
        """Return `commands` to the front of the outbox. Then, for each target in `codecs`,
        re-encode the unsent commands whose encoding depends on that target's codec.

        A command that cannot be converted, or becomes too large, fails with its whole transaction.
        """
        self.reads.requeue_after(commands[0].number)
        self.pipeline.take_back(commands)
        for command in list(self.pipeline.outbox.values()):
            is_affected = command.target in codecs and command.number in self.pipeline.outbox
            if is_affected and command.claim and command.claim.follows:
                error: FolkmootError | None
                try:
                    command.encode_as(codecs[command.target])
                    error = self.too_large(command)
                except FolkmootError as failure:
                    error = failure
                if error is not None:
                    self.pipeline.withdraw(command)
                    for one in command.together or (command,):
                        finish(one, error, effects)
        self.fail_oversized(self.pipeline.queued_transactions(), effects)

    def refused(
        self, first: int, code: str, message: str, now: float, effects: SessionEffects
    ) -> bool:
        """Handle a REFUSED_COMMANDS frame. Return whether the client must reconnect and resend.

        The refused commands fail, except for the following, which are requeued in order:

        - After a codec mismatch, all commands. Their values are re-encoded if necessary.
        - If storage is full, the commands after the refused frame. The server has not examined
          them, and may accept a release or a delete.
        - While an upgrade is finishing, all commands, after a pause.
        - Otherwise, as under overload, the commands with `keeps_place`, after a pause.
        """
        index, records = decode_refusal(message) if code == CodecMismatch.code else (0, {})
        end = self.pipeline.frame_end(first)
        freed, again = self.pipeline.refused(first)
        if code == CodecMismatch.code and freed:
            codecs = {}
            for command in freed:
                if (record := records.get(command.sequence)) is not None:
                    command.target.codec.learn(record, index)
                    codecs[command.target] = followed(record)
            self._resend_as(freed, codecs, effects)
            return again
        if code == StorageFull.code:
            requeued = [command for command in freed if command.sequence > end]
            freed = freed[: len(freed) - len(requeued)]
        elif code == FINISHING:
            requeued, freed = freed, []
            self.pipeline.paused_until = now + PAUSE_S
        else:
            requeued = [command for command in freed if command.keeps_place]
            freed = [command for command in freed if not command.keeps_place]
            if requeued:
                self.pipeline.paused_until = now + PAUSE_S
        if requeued:
            self.reads.requeue_after(requeued[0].number)
            self.pipeline.take_back(requeued)
        for command in freed:
            finish(command, from_wire(code, message), effects)
        return again

    def read_results(self, fields: list[Any], effects: SessionEffects) -> bool:
        """Handle a READ_RESULTS frame. Return whether it shows that the server reaches a quorum."""
        request_id, index, values, errors = fields
        is_confirmed = self.reads.answer(request_id, index, values, errors, effects.answers)
        self.saw(index)
        return is_confirmed

    def end_reads(self, error: FolkmootError, effects: SessionEffects) -> bool:
        """Fail all reads in flight with `error`, and return whether there were any."""
        refused = self.reads.take_back()
        for query in refused:
            finish(query, type(error)(*error.args), effects)
        return bool(refused)

    # The end of a session

    def session_ended(self, unsent: FolkmootError, cause: str, effects: SessionEffects) -> None:
        """Fail the sent commands with OutcomeUnknown, and the others with `unsent`.

        Reads are resent by name in the next session. The cluster may remove a resource that no
        session has open, and a read by ID would then fail with ResourceDeleted.
        """
        sent_commands, unsent_commands = self.pipeline.end()
        for command in sent_commands:
            text = (
                f"{command.describe()}: command {command.sequence} of session "
                f"{command.session_id} was sent and has no answer; it may have been applied "
                f"({cause})"
            )
            finish(command, OutcomeUnknown(text), effects)
        for command in unsent_commands:
            finish(command, type(unsent)(*unsent.args), effects)
        self.events.session_ended()
        self.targets.session_ended()
        self.reads.repeat()


def finish(operation: SentOperation, error: FolkmootError, effects: SessionEffects) -> None:
    """Fail an operation, and add it to the results that the driver delivers."""
    operation.fail(error)
    effects.answers.append(operation)


class Sender:
    """Queues frames for the current connection in the right order.

    Requests start the failure detector (`Doubt` in `liveness.py`). An unresponsive server gets
    keep-alives, but no new commands or reads. If the session then ends, the commands that were held
    back are known not to have been applied.
    """

    def __init__(self, connector: Connector, traffic: Traffic, heartbeats: SignsOfLife) -> None:
        self._connector = connector
        self._traffic = traffic
        self._signs = heartbeats

    def send(self, frames: list[bytes]) -> None:
        """Send frames on the current connection."""
        connector = self._connector
        for frame in frames:
            connector.effects.send.append((connector.number, frame))

    def ask(self, now: float, frame_type: FrameType, *fields: object) -> None:
        """Send a request, and start the failure detector's timer for its response."""
        self.send([encode(frame_type, *fields)])
        self._connector.failure_detector.expect_response(now)

    def send_waiting(self, session_id: int, now: float) -> None:
        """Send the queued commands and reads, and a keep-alive if one is due."""
        traffic, heartbeats, failure_detector = (
            self._traffic,
            self._signs,
            self._connector.failure_detector,
        )
        pipeline = traffic.pipeline
        if pipeline.sent_sequence < pipeline.last_sequence:
            # The session was just resumed, so the server is known to be responsive.
            self.send(traffic.resend_commands(session_id))
            failure_detector.expect_response(now)
        if pipeline.outbox and not failure_detector.is_unresponsive:
            if pipeline.is_probe_due:
                pipeline.is_probe_due = False
                self._send_keep_alive(session_id, now, PROBE)
            is_first_in_line = not pipeline.in_flight
            frames = pipeline.take_frames(session_id, traffic.events.last, now)
            if frames:
                self.send(frames)
                # Command frames also acknowledge received events and results. Rely on that only if
                # no earlier command is in flight: the server may be holding that command back, and
                # these frames would wait behind it.
                if is_first_in_line:
                    heartbeats.sent()
                failure_detector.expect_response(now)
        if now >= heartbeats.due_at:
            self._send_keep_alive(session_id, now)
        if traffic.reads.queued and not failure_detector.is_unresponsive:
            self.send(traffic.take_reads())
            failure_detector.expect_response(now)

    def _send_keep_alive(self, session_id: int, now: float, flags: int = 0) -> None:
        number = self._signs.number_keep_alive(now) | flags
        marks = (self._traffic.pipeline.low_water, self._traffic.events.last)
        self.ask(now, FrameType.KEEP_ALIVE, session_id, *marks, number)
