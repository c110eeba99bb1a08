"""Reads that wait on this server for their moment (§6.4).

Pure: no I/O, no clock, no randomness. Driven by `core/replica/replica.py`.

A linearizable read waits for a READ INDEX: a commit index that a leader had after the read arrived,
confirmed by a majority in a round that began after it arrived. All reads of one turn share one
token, so one round. Then, like every other read, it waits until this server has applied that far,
and is answered from the local state.

A lease read needs no round while the lease holds: at that moment no other leader can have committed
anything that this server has not applied. The clock is looked at after the read has arrived, so a
pause before that cannot hide (etcd #20418), and one behind it makes a right answer late.
Without a lease it becomes a linearizable read.

A sequential read waits only for what its own session has seen and done: first, with its connection,
for the commands that were sent before it, then for the index that its client has seen.

NOBODY HAS SEEN AN INDEX THAT IS NOT COMMITTED. So a read that names a later one than was committed
when its round began is answered with an error: it would wait for ever. A sequential read needs a
round only where this server does not know that its index is committed: it has to wait there anyway.
"""

from __future__ import annotations

import heapq
from collections.abc import Callable, Iterator, Sequence
from itertools import islice
from typing import Any

import attrs

from folkmoot.core import lazy_attrs
from folkmoot.core.config import LimitsConfig
from folkmoot.core.errors import BadCommand, CommandError, Overloaded
from folkmoot.core.protocol.client_frames import (
    READ_OVERHEAD_BYTES,
    READ_RESULTS,
    error_fields,
)
from folkmoot.core.replica.serving.answer_frame import FRAME_BYTES, SLOT_BYTES, AnswerFrame
from folkmoot.transport.codec import elements, pack_answer

Query = Callable[[int, list[Any]], Any]
"""Answers one operation of a session from the present state. Raises CommandError, only that."""

_DECODED = 80
"""So many times its bytes a frame may take when it is decoded (see transport/codec.py)."""
DECODED_BYTES_MAX = 4 << 20
"""While reads take more on a server, further ones wait as the bytes that came."""

OPERATIONS_UNTIMED = 16
"""After so many operations of a read, and after 1, 2, 4 and 8, the clock is looked at: one may take
a machine long, and then the next does, too.
"""


@lazy_attrs.define(eq=False)
class PendingRead:
    """One READ frame."""

    connection: Any
    request_id: int
    at_least: int
    """Index that must have been applied."""
    session_id: int
    after_sequence: int
    """Sequence of the session that must have been applied (0: none)."""
    body: bytes = attrs.field(repr=False)
    left: int
    """How many operations have not been answered."""
    resume: tuple[int, bytes, int, int] | None = None
    """Not a read but a session that wants to be resumed: it needs the log's end just the same."""
    is_question: bool = attrs.field(default=False, kw_only=True)
    """Not a read but an ADMIN frame, which is to be judged by the newest access rules."""
    then: Callable[[], None] | None = attrs.field(default=None, kw_only=True)
    """Not a read but a function to call once this server has caught up."""
    arrived_at: float = attrs.field(default=0.0, kw_only=True)
    refusal: str = ""
    """Why its operations are not asked, but refused."""
    operations: Iterator[Any] | None = attrs.field(default=None, repr=False)
    """Those that are left; None: they are to be decoded anew."""
    size_bytes: int = attrs.field(init=False)
    """What it takes while it waits."""

    @size_bytes.default
    def _size_bytes(self) -> int:
        return READ_OVERHEAD_BYTES + len(self.body)

    def next_frame(self, query: Query, index: int, is_late: Callable[[], bool]) -> bytes:
        """Answer as many operations as fit into one frame, from the state of `index`.

        The others are answered in the next frames, each from the state of its moment. Once it
        `is_late`, no more go into this frame.
        """
        if self.operations is None:
            self.operations = elements(self.body, 4)
        if self.refusal:
            query = self._refuse
        frame, session_id, size_bytes = AnswerFrame(), self.session_id, 0
        add, count = frame.values.append, 1
        while True:
            for operation in islice(self.operations, count):
                try:
                    data = pack_answer(query(session_id, operation))
                except CommandError as error:
                    size_bytes += frame.fail(error_fields(error))
                else:
                    add(data)  # in place, as this is the hot path
                    size_bytes += SLOT_BYTES + len(data)
                if size_bytes >= FRAME_BYTES:
                    break
            if size_bytes >= FRAME_BYTES or len(frame.values) == self.left or is_late():
                break
            count = min(2 * count, OPERATIONS_UNTIMED)
        self.left -= len(frame.values)
        return frame.encode(READ_RESULTS, self.request_id, index)

    def _refuse(self, session_id: int, operation: list[object]) -> object:
        raise BadCommand(self.refusal)


@lazy_attrs.define
class ReadQueue:
    """All reads that wait here.

    - A read is in exactly one place: with its connection, unconfirmed, leased, in a round, or
      confirmed.
    - It counts in its connection's `reads_waiting`. Where that is 0 its client has left, and the
      read is passed over where it is met.
    """

    unconfirmed: list[PendingRead] = attrs.field(factory=list)
    """Need a read index and are in no round yet."""
    leased: list[PendingRead] = attrs.field(factory=list)
    """Of this turn: due at its end if the lease still holds, else unconfirmed."""
    rounds: dict[int, list[PendingRead]] = attrs.field(factory=dict)
    """Token -> the reads that wait for that round."""
    _confirmed: list[tuple[int, int, PendingRead]] = attrs.field(factory=list)
    """Heap by the index that they need."""
    count: int = 0
    """Reads that have not been answered to the end."""
    size_bytes: int = 0
    """What these take."""
    _left_bytes: int = 0
    """What those took whose clients have left, since they were swept away last."""
    _number: int = 0
    _token: int = 0

    def overload(self, read: PendingRead, limits: LimitsConfig) -> Overloaded | None:
        """Say which limit of its connection keeps a read out; None: it may wait.

        The first one always may, however large.
        """
        count = read.connection.reads_waiting
        size_bytes = read.connection.read_bytes + read.size_bytes
        count_max, bytes_max = limits.pending_reads_per_client, limits.pending_read_bytes_per_client
        if not count or (count < count_max and size_bytes <= bytes_max):
            return None
        return Overloaded(
            f"{count} reads of this connection wait, with this one of {size_bytes} bytes "
            f"(limits: {count_max} reads, {bytes_max} bytes)"
        )

    def take(self, read: PendingRead, operations: list[Any], limits: LimitsConfig) -> None:
        """A read has come in: it counts until `done`, or until its client goes away.

        What was decoded is kept as long as it leaves its client half of the room.
        """
        decoded_bytes = _DECODED * len(read.body)
        own_bytes = limits.read_bytes_max // 2 - read.connection.read_bytes
        if decoded_bytes <= min(DECODED_BYTES_MAX - self.size_bytes, own_bytes - read.size_bytes):
            read.operations = iter(operations)
            read.size_bytes += decoded_bytes
        self.count += 1
        self.size_bytes += read.size_bytes
        read.connection.read_bytes += read.size_bytes
        read.connection.reads_waiting += 1

    def done(self, read: PendingRead) -> None:
        """A read has been answered to the end."""
        self.count -= 1
        self.size_bytes -= read.size_bytes
        read.connection.read_bytes -= read.size_bytes
        read.connection.reads_waiting -= 1

    @property
    def are_near(self) -> bool:
        """Whether any read may be answered in this turn: all others wait for a round."""
        return bool(self._confirmed or self.leased)

    def begin_round(self) -> int:
        """Put every unconfirmed read into one new round; return its token."""
        self._token += 1
        self.rounds[self._token] = self.unconfirmed
        self.unconfirmed = []
        return self._token

    def confirmed(self, token: int, index: int) -> None:
        """The round ended: its reads may be answered from `index` on, the last committed one."""
        for read in self.rounds.pop(token, ()):
            if read.at_least > index:
                read.refusal = (
                    f"at_least is {read.at_least}, and the log ends at {index}: take it from an "
                    "answer of this cluster"
                )
            read.at_least = index
            self.add_confirmed(read)

    def lost(self, token: int) -> None:
        """The round was lost with its leader: its reads need another."""
        self.unconfirmed.extend(self.rounds.pop(token, ()))

    def add_sequential(self, read: PendingRead, sequence: int, commit_index: int) -> None:
        """A sequential read; its session has come to `sequence`, the log to `commit_index`."""
        if read.after_sequence > sequence:
            read.connection.reads_behind.append(read)
        elif read.at_least > commit_index:
            self.unconfirmed.append(read)
        else:
            self.add_confirmed(read)

    def session_came(self, connection: Any, sequence: int, commit_index: int) -> None:
        """The session of a connection has come to `sequence`."""
        behind = connection.reads_behind
        while behind and behind[0].after_sequence <= sequence:
            self.add_sequential(behind.popleft(), sequence, commit_index)

    def add_confirmed(self, read: PendingRead) -> None:
        """A read that only has to wait for its index."""
        self._number += 1
        heapq.heappush(self._confirmed, (read.at_least, self._number, read))

    def leases_looked_at(self, applied: int, *, is_valid: bool) -> None:
        """The lease still holds, or does not, while `applied` is the last index applied here."""
        leased, self.leased = self.leased, []
        if not is_valid:
            self.unconfirmed += leased
            return
        for read in leased:
            read.at_least = max(read.at_least, applied)
            self.add_confirmed(read)

    def due(self, applied: int, count_max: int) -> Sequence[PendingRead]:
        """Take the reads that may be answered now, in the order in which they were confirmed per
        index; of very many the first.
        """
        found: list[PendingRead] = []
        heap = self._confirmed
        while heap and heap[0][0] <= applied and len(found) < count_max:
            found.append(heapq.heappop(heap)[2])
        return found

    def refused(self, connection: Any, first_sequence: int) -> None:
        """Commands of a client from `first_sequence` on were not taken: no read waits for them.

        1. a client sends commands 5..9 and a sequential read behind them, which names 9
        2. the commands are refused, as too many wait; the client gives them up
        3. nothing with the sequence 9 may come for hours, and the read would wait for it

        What is refused later never has a lower sequence, so each read is looked at once.
        """
        for read in reversed(connection.reads_behind):
            if read.after_sequence < first_sequence:
                break
            read.after_sequence = first_sequence - 1

    def forget(self, connection: Any) -> None:
        """A client went away.

        What it leaves is swept out once that is more than what others have here: so a client that
        leaves costs in proportion to what it left, however much the others have.
        """
        self.count -= connection.reads_waiting
        self.size_bytes -= connection.read_bytes
        self._left_bytes += connection.read_bytes
        connection.read_bytes = connection.reads_waiting = 0
        connection.reads_behind.clear()
        if self._left_bytes > self.size_bytes:
            self._sweep()

    def _sweep(self) -> None:
        """Let go of the reads of all clients that have left."""
        self._left_bytes = 0
        self.unconfirmed, self.leased = _living(self.unconfirmed), _living(self.leased)
        rounds = {token: _living(reads) for token, reads in self.rounds.items()}
        self.rounds = {token: reads for token, reads in rounds.items() if reads}
        self._confirmed = [item for item in self._confirmed if item[2].connection.reads_waiting]
        heapq.heapify(self._confirmed)


def _living(reads: list[PendingRead]) -> list[PendingRead]:
    return [read for read in reads if read.connection.reads_waiting]
