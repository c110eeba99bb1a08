"""A session's traffic: commands, reads, their answers, and events.

Pure: no I/O, no clock, no randomness. Driven by `core/session/session.py`, which knows when
there is a session and which connection carries it; this only knows what belongs to the present one.

It holds together what must be in one order: answers teach the ids that events name.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from itertools import repeat
from typing import Any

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
from folkmoot.core.protocol.codec_record import CodecMismatch, decode_refusal, followed
from folkmoot.core.protocol.releases import FINISHING
from folkmoot.core.session.connector import Connector
from folkmoot.core.session.effects import SessionEffects
from folkmoot.core.session.events import Event, EventChain
from folkmoot.core.session.liveness import SignsOfLife
from folkmoot.core.session.pipeline import Command, Pipeline, SentOperation
from folkmoot.core.session.queries import Reads
from folkmoot.core.session.resources import Target, Targets
from folkmoot.transport.codec import pack_checked

PAUSE_S = 0.05
"""Before a command is sent again that an overloaded server has refused."""
_FRAME_OVERHEAD_BYTES = 64
"""What a frame has beside its operations, at most."""


class Close(Command):
    """Says that this client does not use a resource any more."""

    __slots__ = ("_left", "_targets")
    keeps_place = True

    def __init__(self, targets: Targets, left: Target) -> None:
        super().__init__(targets.directory, "close", ([left.id],))
        self._targets = targets
        self._left = left

    @staticmethod
    def packed(targets: Targets, left: Target) -> bytes:
        """Return the bytes that it has in a frame."""
        return pack_checked((targets.directory.id, "close", ((left.id,),)))

    def finished(self) -> None:
        """Remember what stays open, as the session owns something in it."""
        if self.value:
            self._targets.stays_open(self._left)


class Traffic:
    """Everything of the application's that is under way.

    - `seen_index` never falls, not even from one session to the next.
    """

    def __init__(self, config: ClientConfig) -> None:
        self.limits = config.limits
        """What the servers take: as configured, until one has said it."""
        self._config = config
        self.pipeline = Pipeline(config.window_bytes, self._frame_bytes, config.limits)
        self.reads = Reads(self._frame_bytes, config.limits)
        self.targets = Targets()
        self.events = EventChain(self.targets)
        self.closes = 0
        """The number of `Close` commands issued."""
        self.seen_index = 0
        """Highest index that any answer, event or sign of life came with."""

    def keep_to(self, limits: LimitsConfig, effects: SessionEffects) -> None:
        """Send only what the servers take from now on. What waits and is too large ends here."""
        before, self.limits = self.limits, limits
        self.pipeline.keep_to(limits, self._frame_bytes)
        self.reads.keep_to(limits, self._frame_bytes)
        self.refuse_too_many(self.pipeline.waiting_together(), effects)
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

    def refuse_too_many(
        self, waiting: Iterable[Sequence[Command]], effects: SessionEffects
    ) -> None:
        """End those commands that must be in one frame, and do not fit into any."""
        limits = self.limits
        most = min(limits.session_window, limits.frame_operations_max)
        bytes_max = limits.frame_bytes_max - _FRAME_OVERHEAD_BYTES
        for commands in waiting:
            size_bytes = 0
            for one in commands:
                size_bytes += len(one.body) + one.surplus + one.target.head_bytes_max
            if len(commands) > most or size_bytes > bytes_max:
                error = TooLarge(
                    f"{len(commands) - 1} commands of {size_bytes} bytes at once: a frame takes "
                    f"{most - 1}, and {bytes_max} bytes"
                )
                self.pipeline.withdraw(commands[0])
                for command in commands:
                    finish(command, type(error)(*error.args), effects)

    @property
    def _frame_bytes(self) -> int:
        """So many bytes of operations go into one frame."""
        return min(self._config.frame_bytes, self.limits.frame_bytes_max - _FRAME_OVERHEAD_BYTES)

    def too_large(self, operation: SentOperation) -> TooLarge | None:
        """Say what is wrong with an operation that does not fit into a frame, if it does not."""
        size_bytes = len(operation.body) + len(operation.target.head(fenced=operation.fenced))
        if operation.claim is not None:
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
        """Leave the resource of a target that has no holder any more, so that it can be collected.

        The directory hears of it behind everything issued so far and before whatever is done
        through a new target of that name, which so opens the resource again.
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
        """How many commands and reads were issued, without those of `release`."""
        return self.pipeline.issued - self.closes + self.reads.issued

    def saw(self, index: int) -> None:
        """Something has come with this index."""
        if index > self.seen_index:
            self.seen_index = index

    # sending

    def take_reads(self) -> list[bytes]:
        """Build the frames of the reads that may go out."""
        pipeline = self.pipeline
        return self.reads.take_frames(pipeline.sent, pipeline.last_sequence, self.seen_index)

    def repeat_commands(self, session_id: int) -> list[bytes]:
        """Build the frames of what must be sent again, and may."""
        return self.pipeline.repeat_frames(session_id, self.events.last)

    # receiving

    def results(self, fields: list[Any], effects: SessionEffects) -> SessionEnded | None:
        """Take a RESULTS frame; return the error that says the session is gone, if any."""
        first, index, values, errors = fields
        begin = len(effects.answers)
        try:
            self.pipeline.answer(first, index, values, errors, effects.answers)
        finally:
            for operation in effects.answers[begin:]:
                if operation.by_name and operation.target.id:
                    self.targets.learned(operation.target)
        if index > self.seen_index:  # `saw`
            self.seen_index = index
        if not errors:
            return None
        if not self.pipeline.in_flight:
            self._repeat_mismatched(begin, effects)
        found = (one.error for one in effects.answers[begin:])
        return next((error for error in found if isinstance(error, SessionEnded)), None)

    def _repeat_mismatched(self, begin: int, effects: SessionEffects) -> None:
        """Resend the last commands if the record changed while they were on their way.

        One that a later command has overtaken keeps its error, because session order must hold.
        The close of an unused resource does not count: the program has not ordered it.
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
        """Put commands back in their places, and convert all unsent values for these targets."""
        self.reads.repeat_behind(commands[0].number)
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
        self.refuse_too_many(self.pipeline.waiting_together(), effects)

    def refused(
        self, first: int, code: str, message: str, now: float, effects: SessionEffects
    ) -> bool:
        """Take a REFUSED_COMMANDS frame; tell whether some of it must be sent again.

        Where the disk is full, that is said of one frame. What was sent behind it was not looked
        at, and some of it may well be taken (a release, a delete): it is sent again, in its place.
        Under overload the same goes for each command that `keeps_place`, after a pause. While
        an upgrade is being finished, every command keeps its place.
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
            kept = [command for command in freed if command.sequence > end]
            freed = freed[: len(freed) - len(kept)]
        elif code == FINISHING:
            kept, freed = freed, []
            self.pipeline.paused_until = now + PAUSE_S
        else:
            kept = [command for command in freed if command.keeps_place]
            freed = [command for command in freed if not command.keeps_place]
            if kept:
                self.pipeline.paused_until = now + PAUSE_S
        if kept:
            self.reads.repeat_behind(kept[0].number)
            self.pipeline.take_back(kept)
        for command in freed:
            finish(command, from_wire(code, message), effects)
        return again

    def read_results(self, fields: list[Any], effects: SessionEffects) -> bool:
        """Take a READ_RESULTS frame; tell whether a majority stood behind the answer."""
        request_id, index, values, errors = fields
        is_confirmed = self.reads.answer(request_id, index, values, errors, effects.answers)
        self.saw(index)
        return is_confirmed

    def end_reads(self, error: FolkmootError, effects: SessionEffects) -> bool:
        """End the reads that were sent, as servers refuse them; say whether there were any."""
        refused = self.reads.take_back()
        for query in refused:
            finish(query, type(error)(*error.args), effects)
        return bool(refused)

    def take_events(self, batches: list[object], effects: SessionEffects) -> tuple[int, int]:
        """Take an EVENTS frame; return how many events, and how many bytes, were new."""
        new: list[Event] = []
        try:
            return self.events.receive(batches, new)
        finally:
            self.saw(self.events.last)
            effects.notices += new

    # ends

    def session_ended(self, unsent: FolkmootError, cause: str, effects: SessionEffects) -> None:
        """End all commands: what was sent as unknown, what was not with the error given.

        Reads go on, by name: what no session has open may be collected, so that its id is
        answered with ResourceDeleted.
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
    """End an operation with an error that no server sent."""
    operation.fail(error)
    effects.answers.append(operation)


class Sender:
    """The frames for the present connection, in the order in which they leave.

    What must be answered makes the server OWE an answer (see `Doubt` in core/session/liveness.py).
    While it is certain that it does not serve it gets signs of life only: what waits here was
    certainly not applied, should the session end.
    """

    def __init__(self, connector: Connector, traffic: Traffic, signs: SignsOfLife) -> None:
        self._connector = connector
        self._traffic = traffic
        self._signs = signs

    def send(self, frames: list[bytes]) -> None:
        """Send these on the present connection."""
        number = self._connector.number
        for frame in frames:
            self._connector.effects.send.append((number, frame))

    def ask(self, now: float, frame_type: FrameType, *fields: object) -> None:
        """Send what the present server must answer soon."""
        self.send([encode(frame_type, *fields)])
        self._connector.doubt.owe(now)

    def send_waiting(self, session_id: int, now: float) -> None:
        """Send the commands and reads that were issued, and a sign of life where one is due."""
        traffic, signs, doubt = self._traffic, self._signs, self._connector.doubt
        pipeline = traffic.pipeline
        if pipeline.sent_sequence < pipeline.last_sequence:
            # The session was resumed a moment ago, so the server serves.
            self.send(traffic.repeat_commands(session_id))
            doubt.owe(now)
        if pipeline.outbox and not doubt.is_certain:
            if pipeline.is_probe_due:
                pipeline.is_probe_due = False
                self._send_keep_alive(session_id, now, PROBE)
            is_first_in_line = not pipeline.in_flight
            frames = pipeline.take_frames(session_id, traffic.events.last, now)
            if frames:
                connector = self._connector
                connector.effects.send += zip(repeat(connector.number), frames)
                # Behind throttled commands, the acknowledgement in these frames would wait too.
                if is_first_in_line:
                    signs.sent()
                doubt.owe(now)
        if now >= signs.due_at:
            self._send_keep_alive(session_id, now)
        if traffic.reads.queued and not doubt.is_certain:
            self.send(traffic.take_reads())
            doubt.owe(now)

    def _send_keep_alive(self, session_id: int, now: float, flags: int = 0) -> None:
        number = self._signs.number_keep_alive(now) | flags
        marks = (self._traffic.pipeline.low_water, self._traffic.events.last)
        self.ask(now, FrameType.KEEP_ALIVE, session_id, *marks, number)
