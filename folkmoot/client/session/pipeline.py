"""Numbers a session's commands, packs them into frames, matches responses, and resends.

Pure: no I/O, no clock, no randomness.

An issued command waits in the *outbox*. It gets a sequence number when its frame is built, and is
then *in flight* until its response arrives.

    issue -> outbox -> in flight -> answered
               |           |
               |           +-- refused by the server: see `Pipeline.refused`
               +-- withdrawn: never sent

Sequence numbers must have no gaps. If a caller gives up before its command is sent, the command
leaves the outbox without ever having a number. If the caller gives up later, the command stays in
flight and its result is discarded. The pipeline itself knows nothing about callers.

An encoded operation is a *head*, which names the resource, followed by a *body*. The head is added
when the frame is built, because the client may have learned the resource's ID by then.
"""

from __future__ import annotations

import math
from collections import deque
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from itertools import islice
from operator import attrgetter
from typing import Any, ClassVar

from folkmoot.client.session.codec_state import Encoding
from folkmoot.client.session.congestion import (
    COMMAND_BYTES,
    PROBE_INTERVAL_S,
    WINDOW_BYTES,
    Congestion,
    fastest_at_first,
    is_worth_probing,
    window_after,
)
from folkmoot.client.session.resources import Target
from folkmoot.core.config import LimitsConfig
from folkmoot.core.diagnostics.server_texts import reword
from folkmoot.core.errors import (
    FolkmootError,
    OutcomeUnknown,
    RemoteProtocolError,
    ResourceDeleted,
    SequenceGap,
    Unavailable,
    from_wire,
)
from folkmoot.core.protocol.client_frames import (
    DIRECTORY,
    PART_BYTES,
    commands_frame,
    weigh_operation,
)
from folkmoot.core.protocol.codec_record import CodecClaim, CodecMismatch
from folkmoot.core.protocol.idempotency import REPLAYED
from folkmoot.core.protocol.lease_scope import LeaseScope

_body = attrgetter("body")

Scope = tuple[int, int] | LeaseScope
"""An operation's optional fourth field: a fence, as the (resource ID, token) of a grant that must
still be held, or the lease on whose behalf the operation acts.
"""


class SentOperation:
    """One operation on a resource. Once `answered` is true, `value` or `error` has its outcome.

    Drivers subclass it and override `finished`.
    """

    __slots__ = (
        "answered",
        "arguments",
        "body",
        "by_name",
        "claim",
        "error",
        "fenced",
        "index",
        "note",
        "parts",
        "resource_id",
        "surplus",
        "target",
        "value",
    )

    def __init__(
        self,
        target: Target,
        name: str,
        args: tuple[object, ...],
        fence: Scope | None = None,
    ) -> None:
        self.target = target
        self.arguments = target.config
        """The arguments of the proxy that issued the operation."""
        self.body, self.parts = weigh_operation(name, args, fence)
        self.surplus = max(PART_BYTES * self.parts - len(self.body), 0) if self.parts else 0
        """Extra bytes charged against the frame limit if the arguments have many lists or dicts."""
        self.fenced = fence is not None
        self.by_name = False
        self.claim: CodecClaim | None = None
        """The codec of a command's values, if the servers may have to check or record it."""
        self.resource_id = 0
        """The target's resource ID at the time the operation was sent."""
        self.answered = False
        self.value: Any = None
        self.error: FolkmootError | None = None
        self.index = 0
        """The log index at which the command was applied or the query was evaluated."""
        self.note: str | None = None

    def finished(self) -> None:
        """Handle completion. The driver calls this for each of `SessionEffects.answers`."""

    def succeed(self, value: object, index: int) -> int:
        """Record a successful result. Return the resource ID if the response has one, or else 0."""
        found = 0
        if self.by_name:
            if type(value) is not list or len(value) not in (3, 4) or type(value[0]) is not int:
                raise RemoteProtocolError(
                    f"{self.target!r}: an answer by name must be [id, value, note]"
                )
            if value[0] < 0:  # servers would refuse every frame that names it
                raise RemoteProtocolError(f"{self.target!r}: resource id {value[0]} is below zero")
            found, value, self.note, *record = value
            target = self.target
            if record:
                target.codec.learn(record[0], index)
            if (record and record[0]) or self.claim is not None:
                target.codec.is_settled = not target.is_left
        elif self.claim is not None:
            self.target.codec.is_settled = self.target.known
        self.value = value
        self.index = index
        self.answered = True
        return found

    def fail(self, error: FolkmootError, index: int = 0) -> None:
        """Complete the operation with an error, rewording a replicated message for the user."""
        if self.by_name:
            self.target.is_refused = not self.target.known
            if self.claim is not None and error.code == CodecMismatch.code:
                self.target.codec.learn(getattr(error, "data", None), index)
        elif type(error) is ResourceDeleted and self.target.id != DIRECTORY:
            self.target.deleted |= self.resource_id == self.target.id
        if error.code == REPLAYED:  # an idempotency key has supplied the result
            self.value = getattr(error, "data", None)
        else:
            reword(error, self.target.type_name, self.target.name)
            self.error = error
        self.index = index
        self.answered = True


class Command(SentOperation):
    """An operation that goes through the log. `sequence` is 0 until its frame is built."""

    __slots__ = (
        "_original",
        "head_bytes",
        "is_alone",
        "number",
        "sequence",
        "session_id",
        "together",
    )
    is_alone: bool
    """Whether the command is outside any transaction. Set only if it has a codec claim."""
    keeps_place: ClassVar[bool] = False
    """Whether the command is resent, ahead of later ones, if an overloaded server refuses it.

    Releases need this. If one were retried out of order, it could undo a later acquisition.
    """

    def __init__(
        self,
        target: Target,
        name: str,
        args: tuple[object, ...],
        fence: Scope | None = None,
    ) -> None:
        SentOperation.__init__(self, target, name, args, fence)  # hot path: spares `super()`
        self.together: Sequence[Command] = ()
        """All commands of this command's transaction, in order, or empty. They share one frame."""
        self.head_bytes = 0
        """The length of the encoded resource reference (the head) at the start of `body`, or 0
        until the frame is built.
        """
        self.number = 0
        self.sequence = 0
        self.session_id = 0
        """The session in which the command was sent."""

    def stalled(self, reason: str) -> None:
        """Stop any caller's wait, because no server can start. The command stays queued."""

    def claim_codec(
        self, encoding: Encoding, name: str, args: tuple[object, ...], fence: Scope | None
    ) -> None:
        """Attach the name of the codec that encoded the command's values, for the servers to check.

        If the values can be converted, also keep the arguments for re-encoding, and convert them
        now to the codec that the resource most likely uses.
        """
        self.claim = CodecClaim(encoding.codec, follows=encoding.convert is not None)
        if encoding.convert is not None:
            self._original = encoding.convert, name, args, fence
            if (likely := self.target.codec.likely) != encoding.codec:
                # If the conversion fails, send the values as they are. The guessed codec may be
                # outdated, and the servers will check.
                with suppress(FolkmootError):
                    self.encode_as(likely)

    def encode_as(self, codec: str) -> None:
        """Re-encode the values of an unsent command for `codec`. The command keeps its place in the
        outbox. Only for commands whose `Encoding` had a `convert` function.
        """
        convert, name, args, fence = self._original
        arguments = self.arguments
        SentOperation.__init__(self, self.target, name, convert(args, codec), fence)
        self.arguments, self.claim = arguments, CodecClaim(codec, follows=True)

    def head(self) -> tuple[bytes, bool]:
        """Return the encoded resource reference, and whether it uses the name instead of the ID."""
        return self.target.command_head(self.arguments, self.claim, fenced=self.fenced)

    def add_head(self) -> None:
        """Prepend the resource reference to `body`, when the command is put into a frame."""
        head, self.by_name = self.head()
        self.head_bytes, self.resource_id, self.body = len(head), self.target.id, head + self.body
        if self.by_name:
            self.target.named_by = self.number
            self.target.sent_by_name(self.arguments, self.number)

    @property
    def size_bytes(self) -> int:
        """The size that counts against the frame limit."""
        return len(self.body) + self.surplus

    @property
    def may_be_applied(self) -> bool:
        """Whether the command was sent and not refused."""
        return self.sequence > 0 and (self.error is None or self.error.applied != "no")

    def describe(self) -> str:
        """Name the command's resource or transaction, for error messages."""
        if not self.together or self is not self.together[0]:
            return repr(self.target)
        targets = dict.fromkeys(one.target for one in self.together if one.target.name)
        return f"the transaction on {', '.join(map(repr, islice(targets, 5))) or 'a grant'}"

    @property
    def continues_transaction(self) -> bool:
        """Whether the command continues a transaction, and so must not start a frame."""
        return bool(self.together) and self is not self.together[0]


class Pipeline:
    """All commands of one session, in order.

    - `in_flight` has exactly the sequence numbers from `low_water + 1` to `last_sequence`.
    - No command is sent more than `window` past `low_water`, which bounds the server's result
      cache.
    - The commands in flight up to `sent_sequence` have been sent on the current connection.
    - A command is in the outbox, in flight, or done. The outbox has all commands of a transaction,
      or none.
    """

    def __init__(self, window_bytes: int, frame_bytes: int, limits: LimitsConfig) -> None:
        self._window_bytes = window_bytes
        self.apply_limits(limits, frame_bytes)
        self.outbox: dict[int, Command] = {}
        self.in_flight: deque[Command] = deque()
        self.low_water = 0
        self.last_sequence = 0
        self.sent_sequence = 0
        self.flight_bytes = 0
        self.issued = 0
        """The total number of commands issued. Reads use it to wait for earlier commands."""
        self.paused_until: float | None = None
        """While this is set, no command leaves the outbox, so that the server can catch up."""
        self.marker_for: Callable[[Sequence[Command]], Command | None] | None = None
        """Returns the marker of an idempotency key, if the write that is being issued has one."""
        self._has_transactions = False
        """Whether this client has ever issued a transaction."""
        self._repeated = 0
        self._frames: deque[tuple[int, float, int]] = deque()
        """Unanswered frames, as (first sequence number, time first sent, bytes of the congestion
        window in use just after sending).
        """
        self.pace_bytes: float = WINDOW_BYTES
        """The congestion window. It limits the load: bytes in flight, plus COMMAND_BYTES for each
        command.
        """
        self._fastest_s = 0.0
        self.is_probe_due = False
        """Whether a latency probe should go ahead of the next commands. The sender resets it."""
        self._next_probe_at = math.inf
        self._congestion: Congestion | None = None

    def apply_limits(self, limits: LimitsConfig, frame_bytes: int) -> None:
        """Apply the servers' limits to future frames."""
        self.window = limits.session_window
        self.window_bytes = min(self._window_bytes, limits.session_window_bytes)
        self.frame_bytes = frame_bytes
        self.frame_operations = limits.frame_operations_max

    # Sending

    @property
    def sent(self) -> int:
        """The highest `Command.number` up to which all commands have been sent or withdrawn."""
        return next(iter(self.outbox)) - 1 if self.outbox else self.issued

    @property
    def is_overloaded(self) -> bool:
        """Whether the outbox has been growing for seconds, although the cluster answers."""
        return self._congestion is not None and self._congestion.is_overload

    def issue(self, command: Command) -> None:
        """Queue a command. It leaves with the next frame that has room."""
        if (
            self.marker_for is not None
            and command.target.name  # the directory's commands only accompany a write
            and not command.keeps_place
            and (marker := self.marker_for((command,))) is not None
        ):
            command.is_alone = False  # it must never be resent without the marker
            self._queue_together((marker, command))
            return
        command.number = self.issued = number = self.issued + 1
        self.outbox[number] = command

    def issue_together(self, commands: Sequence[Command]) -> None:
        """Queue the commands of a transaction, which must fit into one frame."""
        marker = None if self.marker_for is None else self.marker_for(commands)
        self._queue_together(commands if marker is None else (marker, *commands))

    def _queue_together(self, commands: Sequence[Command]) -> None:
        self._has_transactions = True
        for command in commands:
            command.together = commands
            command.number = self.issued = self.issued + 1
            self.outbox[self.issued] = command

    def queued_transactions(self) -> list[Sequence[Command]]:
        """Return the transactions in the outbox."""
        if not self._has_transactions:
            return []
        found = [one.together for one in self.outbox.values() if one.together]
        return [one for at, one in enumerate(found) if not at or one is not found[at - 1]]

    def withdraw(self, command: Command) -> bool:
        """Remove an unsent command and the rest of its transaction. Return whether it was
        unsent.
        """
        was_queued = self.outbox.pop(command.number, None) is not None
        for one in command.together:
            self.outbox.pop(one.number, None)
        return was_queued

    def take_frames(self, session_id: int, event_index: int, now: float) -> list[bytes]:
        """Build frames from the outbox until the window is full.

        Returns none during a pause, or while earlier commands still have to be resent.
        """
        frames: list[bytes] = []
        if self.paused_until is not None:
            return frames
        while self.outbox and self.sent_sequence >= self.last_sequence:
            taken = self._take_lone() or self._gather()
            if not taken:
                break
            first = self._send(taken, session_id, now)
            bodies = list(map(_body, taken))
            frames.append(commands_frame(session_id, first, self.low_water, event_index, bodies))
        if not self.outbox:
            self._congestion = None
        return frames

    def adopt(self, commands: list[Command], session_id: int, sent_at: float) -> None:
        """Track commands as in flight that a thread has already sent directly, in one frame, while
        it had borrowed the session (see `loan.py`).
        """
        for command in commands:
            command.number = self.issued = self.issued + 1
            command.add_head()
        self._send(commands, session_id, sent_at)

    def _send(self, commands: list[Command], session_id: int, now: float) -> int:
        """Put the commands of one frame in flight, and return their first sequence."""
        sequence, size_bytes = self.last_sequence, self.flight_bytes
        first = sequence + 1
        for command in commands:
            command.sequence = sequence = sequence + 1
            command.session_id = session_id
            size_bytes += len(command.body)
        self.in_flight += commands
        self.sent_sequence = self.last_sequence = sequence
        self.flight_bytes = size_bytes
        load_bytes = size_bytes + COMMAND_BYTES * len(self.in_flight)
        self._frames.append((first, now, load_bytes))
        return first

    def _take_lone(self) -> list[Command] | None:
        """A fast path for `_gather`: take the only queued command, if nothing is in flight.

        Returns None if that does not apply, if the command must carry its resource's name,
        arguments or codec, or if the client has ever issued a transaction.
        """
        if self.in_flight or len(self.outbox) != 1 or self._has_transactions:
            return None
        (command,) = self.outbox.values()
        target = command.target
        if not target.known or command.claim is not None or command.arguments != target.carried:
            return None
        head = target.head(command.arguments, fenced=command.fenced)
        command.by_name, command.head_bytes, command.resource_id = False, len(head), target.id
        command.body, self.outbox = head + command.body, {}
        return [command]

    def _gather(self) -> list[Command]:
        """Remove as many commands from the outbox as fit into one frame and the send windows, and
        prepend each one's resource reference to its body.
        """
        free_slots = self.window - (self.last_sequence - self.low_water)
        bytes_left = self.window_bytes - self.flight_bytes
        pace_left = self.pace_bytes - self.flight_bytes - COMMAND_BYTES * len(self.in_flight)
        taken: list[Command] = []
        size_bytes = 0
        count_max = max(min(free_slots, self.frame_operations), 0)
        for command in islice(self.outbox.values(), count_max):
            target = command.target
            arguments, fenced = command.arguments, command.fenced
            if command.claim is None and arguments == target.carried:
                head, by_name = target.head(arguments, fenced=fenced), not target.known
            else:
                head, by_name = target.command_head(arguments, command.claim, fenced=fenced)
            if command.keeps_place:
                if self._may_be_recreated(target):
                    head, by_name = target.head_by_name(arguments, fenced=fenced), True
            elif by_name:
                target.named_by = command.number
            size_bytes += len(command.body) + len(head) + command.surplus
            if size_bytes > self.frame_bytes and taken:
                break
            pace_left -= COMMAND_BYTES
            if (size_bytes > bytes_left or size_bytes > pace_left) and (taken or self.in_flight):
                break
            command.by_name, command.head_bytes, command.resource_id = by_name, len(head), target.id
            command.body = head + command.body
            if by_name:
                target.sent_by_name(arguments, command.number)
            taken.append(command)
        if self._has_transactions:
            self._keep_transaction_whole(taken, count_max, min(bytes_left, pace_left))
        if len(taken) == len(self.outbox):
            self.outbox = {}
        else:
            for command in taken:
                del self.outbox[command.number]
        return taken

    def _may_be_recreated(self, target: Target) -> bool:
        """Whether a command that addresses `target` by name, and so may recreate it, is unanswered.

        A release or other undo must then use the name too, because of this race:

        1. requests A and B are sent by name; the answer to A reports id 5
        2. the resource is deleted before B, which creates it again with id 9
        3. B is cancelled: an undo sent to id 5 would leave it behind

        If no such command is unanswered, `target.id` identifies the latest resource that any
        request reached, so the undo can use it.
        """
        return bool(self.in_flight) and self.in_flight[0].number <= target.named_by

    def take_issued_after(self, number: int) -> list[Command]:
        """Remove and return the unsent commands that were issued after command `number`.

        Commands with `keeps_place`, such as releases, stay in the outbox. To requeue the removed
        commands, pass them to `take_back`.
        """
        found = [one for one in self.outbox.values() if one.number > number and not one.keeps_place]
        for command in found:
            del self.outbox[command.number]
        return found

    def _keep_transaction_whole(
        self, taken: list[Command], count_max: int, bytes_left: float
    ) -> None:
        """Adjust `taken` so that the frame does not end in the middle of a transaction.

        A transaction that starts the frame is completed if the window allows, even beyond
        `frame_bytes`. Otherwise the whole transaction is left for a later frame.
        """
        transaction = taken[-1].together if taken else ()
        if not transaction or taken[-1] is transaction[-1]:
            return
        begin = taken.index(transaction[0])
        size_bytes = sum(one.size_bytes for one in transaction)
        if (
            begin == 0
            and len(transaction) <= count_max
            and (size_bytes <= bytes_left or not self.in_flight)
        ):
            for command in transaction[len(taken) :]:
                command.add_head()
                taken.append(command)
            return
        for command in taken[begin:]:
            command.body = command.body[command.head_bytes :]
            command.head_bytes = 0
        del taken[begin:]

    def renew_codec_claims(self) -> None:
        """Rebuild the resource references of unanswered by-name commands for a new connection.

        Their codec claims are marked as repeated, so that the server does not refuse a command that
        may already be in the log.
        """
        for command in self.in_flight:
            if command.by_name:
                target, claim = command.target, command.claim
                resource_id = 0 if target.is_left else command.resource_id
                if claim is None and resource_id and not command.keeps_place:
                    claim = CodecClaim(target.codec.declared)
                claim = claim and claim._replace(resource_id=resource_id, is_repeated=True)
                head = target.head_by_name(command.arguments, claim, fenced=command.fenced)
                self.flight_bytes += len(head) - command.head_bytes
                command.body = head + command.body[command.head_bytes :]
                command.head_bytes = len(head)

    def resume(self) -> None:
        """Mark all unanswered commands for resending on a new connection."""
        self._repeated = self.last_sequence
        self.sent_sequence = self.low_water

    def bound(self, greeting_s: float) -> None:
        """Reset the base latency for a new connection, whose session request took `greeting_s`."""
        self._fastest_s = fastest_at_first(greeting_s)
        self.is_probe_due = False
        self._next_probe_at = -math.inf

    def probed(self, latency_s: float) -> None:
        """Raise the connection's base latency to at least `latency_s`, which a probe measured while
        the server had no backlog.
        """
        self._fastest_s = max(self._fastest_s, latency_s)

    def left(self) -> None:
        """Reset overload detection: without a connection, a growing outbox does not show
        overload.
        """
        self._congestion = None

    def resend_frames(self, session_id: int, event_index: int) -> list[bytes]:
        """Build frames that resend unanswered commands in order. The server detects duplicates.

        Stops at the end of the window, which may have shrunk since the commands were first sent.
        """
        frames = []
        for chunk in self._chunks():
            first, bodies = chunk[0].sequence, list(map(_body, chunk))
            frames.append(commands_frame(session_id, first, self.low_water, event_index, bodies))
        self.sent_sequence = min(self.last_sequence, self.low_water + self.window)
        return frames

    def _chunks(self) -> Iterator[list[Command]]:
        chunk: list[Command] = []
        size_bytes = 0
        for command in islice(self.in_flight, self.sent_sequence - self.low_water, self.window):
            if chunk and not command.continues_transaction:
                group = command.together or (command,)
                group_bytes = sum(one.size_bytes for one in group)
                is_full = len(chunk) + len(group) > self.frame_operations
                if is_full or size_bytes + group_bytes > self.frame_bytes:
                    yield chunk
                    chunk, size_bytes = [], 0
            size_bytes += command.size_bytes
            chunk.append(command)
        if chunk:
            yield chunk

    # Responses

    def answer(
        self,
        first: int,
        index: int,
        values: list[object],
        errors: list[object] | None,
        done: list[SentOperation],
    ) -> None:
        """Match results to the commands in flight, and append the completed commands to `done`.

        Duplicate results are skipped (bug G1). Raises RemoteProtocolError if a result skips a
        command, belongs to an unsent command, or is invalid. Commands already matched stay
        completed.
        """
        skip = self.low_water + 1 - first
        if skip < 0:
            raise RemoteProtocolError(
                f"RESULTS from sequence {first}, but {self.low_water + 1} has no answer yet"
            )
        count = len(values)
        if (last := first + count - 1) > self.last_sequence:
            raise RemoteProtocolError(
                f"RESULTS up to sequence {last}; the last one sent is {self.last_sequence}"
            )
        failed = errors_by_offset(errors, count) if errors else {}
        for offset in range(skip, count):
            command, at = self.in_flight[0], index + offset + 1 - count
            if offset in failed:
                if isinstance(failed[offset], _INCONCLUSIVE_ERRORS):
                    raise RemoteProtocolError(
                        f"sequence {first + offset} was answered with {failed[offset]!r}"
                    )
                command.fail(failed[offset], at)
            elif resource_id := command.succeed(values[offset], at):
                if resource_id != command.target.id:  # the ID changes if the resource was recreated
                    command.target.learn(resource_id)
                if command.target.carried is None:
                    command.target.confirm_arguments(command.arguments, command.number)
            self.in_flight.popleft()
            command.together = ()  # break the reference cycle
            self.low_water += 1
            self.flight_bytes -= len(command.body)
            done.append(command)
        if self.sent_sequence < self.low_water:  # the original was answered before it was resent
            self.sent_sequence = self.low_water

    def answered(self, now: float) -> float | None:
        """Update the congestion window from the frames answered since the last call.

        Returns when the newest of them was first sent, or None if there are none. The time of a
        resend is never used, because the response may belong to the original.
        """
        sent_at = None
        while self._frames and self._frames[0][0] <= self.low_water:
            _, sent_at, load_bytes = self._frames.popleft()
            if (round_trip_s := now - sent_at) < self._fastest_s:
                self._fastest_s = round_trip_s
            self.pace_bytes = window_after(load_bytes, round_trip_s, self._fastest_s)
        if not self.outbox:
            self._congestion = None
        elif self._congestion is None:
            self._congestion = Congestion(now, self.issued, self.low_water)
        else:
            self._congestion.count(now, self.issued, self.low_water)
            if sent_at is not None and now >= self._next_probe_at:
                self._plan_probe(now - sent_at, now)
        return sent_at

    def _plan_probe(self, round_trip_s: float, now: float) -> None:
        if is_worth_probing(self.flight_bytes, round_trip_s, self._fastest_s):
            self.is_probe_due, self._next_probe_at = True, now + PROBE_INTERVAL_S

    def frame_end(self, first: int) -> int:
        """Return the last sequence number of the frame whose first sequence number is `first`."""
        later = (begin for begin, *_ in self._frames if begin > first)
        return next(later, self.last_sequence + 1) - 1

    def take_back(self, commands: list[Command]) -> None:
        """Return commands to the front of the outbox, to be sent with new sequence numbers.

        They must be in issue order, and older than the commands in the outbox.
        """
        for command in commands:
            command.body = command.body[command.head_bytes :]
            command.head_bytes = command.sequence = 0
        self.outbox = {command.number: command for command in commands} | self.outbox

    def refused(self, first: int) -> tuple[list[Command], bool]:
        """Handle the server's refusal of all commands from sequence number `first` on.

        Returns the commands whose sequence numbers are free again, and whether others must be
        resent on a new connection. A command that was sent on an earlier connection may already be
        in the log, so it keeps its number.
        """
        if first <= self.low_water:
            # 1. The client resends 5..9. The server has applied 5..7, and returns their results.
            # 2. The server has no capacity for the frame, so it refuses everything from 5 on.
            # 3. The server now expects 5, but the client would send 8. Reconnecting resolves this.
            return [], True
        # Keep the commands before `first`, and those sent on an earlier connection. If an earlier
        # refusal already removed the rest, the loop frees nothing.
        keep = max(first - 1, self._repeated)
        freed = []
        while self.last_sequence > keep:
            command = self.in_flight.pop()
            self.flight_bytes -= len(command.body)
            self.last_sequence -= 1
            freed.append(command)
        self.sent_sequence = min(self.sent_sequence, self.last_sequence)
        while self._frames and self._frames[-1][0] > self.last_sequence:
            self._frames.pop()
        return freed[::-1], keep >= first

    def end(self) -> tuple[list[Command], list[Command]]:
        """Reset for a new session. Return the commands that were in flight, and the unsent ones."""
        sent, unsent = list(self.in_flight), list(self.outbox.values())
        self.in_flight.clear()
        self.outbox = {}
        self._frames.clear()
        self.pace_bytes, self._congestion = WINDOW_BYTES, None
        self.low_water = self.last_sequence = self.sent_sequence = 0
        self.flight_bytes = self._repeated = 0
        return sent, unsent


_INCONCLUSIVE_ERRORS = (SequenceGap, Unavailable, OutcomeUnknown)
"""Errors that leave a command's outcome undecided, and so are invalid in a RESULTS frame."""


def errors_by_offset(errors: list[object], count: int) -> dict[int, FolkmootError]:
    """Decode the errors of RESULTS or READ_RESULTS. Each is [offset, code, message, data]."""
    found = {}
    for fields in errors:
        if (
            type(fields) is not list
            or len(fields) != 4
            or tuple(map(type, fields[:3])) != (int, str, str)
        ):
            raise RemoteProtocolError("an error must be [offset, code, message, data]")
        if not 0 <= fields[0] < count:
            raise RemoteProtocolError(f"an error at offset {fields[0]} of {count} answers")
        found[fields[0]] = from_wire(*fields[1:])
    return found
