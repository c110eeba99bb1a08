"""Collects Raft's outputs, and holds each message until the state that it reports is durable.

Pure: no I/O, no clock, no randomness. A `Write` is a numbered request to the storage. The driver
calls `durable(number)` once every write up to that number is on disk.

This is the only module that enforces "persist before sending" (§3.8):

- `send` waits for the latest write of the term and vote, because every message carries the term.
- `send_when_stored` waits for all writes so far, because the reply acknowledges stored entries.

A leader's appends use `send`. Its term was durable before it won, so they leave at once, before its
own disk has the entries (§10.2.1). It counts itself towards a quorum only up to `durable_index`.

If two successful replies wait for the same write, only the later one is sent. A truncation drops
held replies that acknowledge truncated entries:

    1. The leader of term 5 appends 8..10. The reply that acknowledges 10 waits for write 4.
    2. The leader of term 6 appends 8..9. Write 5 truncates after 7, and the held reply is dropped.
    3. `durable(5)` covers both writes. The reply would now claim an entry that the disk lacks.

Raft would be safe even with that reply, because the old leader needs a majority, which overlaps the
one that elected its successor. Dropping it gives a simpler invariant that tests can observe: an
entry is durable at the moment when it is acknowledged.

Installing a snapshot replaces the whole log (§5.1). Until that write completes, the disk may hold
either the old log or the snapshot. Both contain the entries already reported to the driver as
committed, so only those count as durable in the meantime.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Sequence

from folkmoot.core import lazy_attrs
from folkmoot.core.diagnostics.trace import TraceEvent
from folkmoot.core.protocol.batch import Batch
from folkmoot.core.protocol.log_write import HardState, LogPoint, Write
from folkmoot.core.raft.messages import AppendReply, Message
from folkmoot.core.types import NodeId


@lazy_attrs.define
class ReadState:
    """A read may be answered once `index` is applied here (§6.4)."""

    token: int
    index: int


@lazy_attrs.define
class LogRead:
    """A request to load uncached batches for `peer`. Pass the result to `Raft.log_read`."""

    peer: NodeId
    first_index: int
    bytes_max: int


class Ready:
    """The work that the driver should do now. It is falsy if there is none.

    The driver may handle the fields in any order. It must perform the writes in order, and call
    `Raft.durable` only for writes that are on disk.

    Each turn makes two of these, mostly empty, so only the fields that have work are assigned.
    """

    commit_index: int
    """The index to apply up to. It is both committed and durable on this server (bug B9)."""
    advanced = False
    """Whether `commit_index` has risen since the previous `Ready`."""
    messages: Sequence[tuple[NodeId, Message]] = ()
    writes: Sequence[Write] = ()
    reads: Sequence[ReadState] = ()
    reads_lost: Sequence[int] = ()
    """Tokens of failed reads: the leader is unknown, changed, refused or did not reply."""
    log_reads: Sequence[LogRead] = ()
    trace: Sequence[TraceEvent] = ()

    def __bool__(self) -> bool:
        return vars(self).keys() != {"commit_index"}


class Effects:
    """Accumulates outputs until the next call of `Raft.ready`.

    - Writes are numbered from 1. A held message is released once the write that it awaits is
      durable.
    - `durable_index` is the last durable log index. Queuing a truncation or a snapshot install
      lowers it immediately (bug B7).
    - An entry never becomes durable before its term, because all writes share one queue (bug A2).
    """

    __slots__ = (
        "_durable",
        "_held",
        "_open",
        "_pending_writes",
        "_submitted",
        "_term_write",
        "_written",
        "durable_index",
        "log_reads",
        "messages",
        "reads",
        "reads_lost",
        "reported_commit",
        "trace",
        "traces_commits",
        "writes",
    )

    def __init__(self, durable_index: int) -> None:
        self.durable_index = durable_index
        self.reported_commit = 0
        self.messages: list[tuple[NodeId, Message]] = []
        self.writes: list[Write] = []
        self.reads: list[ReadState] = []
        self.reads_lost: list[int] = []
        self.log_reads: list[LogRead] = []
        self.trace: list[TraceEvent] = []
        self.traces_commits = False
        """Whether to trace commits too. They are as frequent as writes, so this is optional."""
        self._open: Write | None = None
        self._written = 0
        """Number of the newest write."""
        self._term_write = 0
        """Number of the newest write of the hard state."""
        self._submitted = 0
        """Number of the newest write that the driver has been given."""
        self._durable = 0
        self._held: list[tuple[int, NodeId, Message]] = []
        self._pending_writes: deque[list[int]] = deque()
        """For each pending change of the log: [write number, `durable_index` after it]."""

    @property
    def is_term_durable(self) -> bool:
        """True when the present term and vote are on disk."""
        return self._term_write <= self._durable

    # -- messages ------------------------------------------------------------------------------

    def send(self, peer: NodeId, message: Message) -> None:
        """Send as soon as the present term and vote are durable."""
        if self._term_write <= self._durable:
            self.messages.append((peer, message))
        else:
            self._held.append((self._term_write, peer, message))

    def send_when_stored(self, peer: NodeId, reply: AppendReply) -> None:
        """Send as soon as everything that was written so far is durable."""
        entry = (self._written, peer, reply)
        if self._written <= self._durable:
            self.messages.append((peer, reply))
        elif self._held and self._is_covered(self._held[-1], entry):
            self._held[-1] = entry
        else:
            self._held.append(entry)

    @staticmethod
    def _is_covered(
        earlier: tuple[int, NodeId, Message], later: tuple[int, NodeId, AppendReply]
    ) -> bool:
        """Return whether both replies await the same write, and the later implies the earlier."""
        message, reply = earlier[2], later[2]
        return (
            earlier[:2] == later[:2]
            and type(message) is AppendReply
            and message.success
            and message.term == reply.term
            and message.match_index <= reply.match_index
        )

    # -- writes --------------------------------------------------------------------------------

    def write_hard_state(self, hard_state: HardState) -> None:
        """Queue a new term or vote. A `Write` stores these before it changes the log."""
        write = self._open
        if write is None or write.install or write.truncate_after is not None or write.batches:
            write = self._begin()
        write.hard_state = hard_state
        self._term_write = write.number

    def write_batch(self, batch: Batch) -> None:
        """Queue `batch` to be appended to the log on disk."""
        write = self._open or self._begin()
        write.batches.append(batch)
        self._pending_writes.append([write.number, batch.last_index])

    def write_truncation(self, index: int) -> None:
        """Queue a truncation after `index`. Later entries stop counting as durable at once."""
        write = self._open
        if write is None or write.truncate_after is not None or write.batches:
            write = self._begin()
        write.truncate_after = index
        # Entries that are about to be truncated must not be acknowledged (§3.8, bug B7).
        self._revoke_durability_after(index)

    def write_install(self, point: LogPoint) -> None:
        """Queue the replacement of the log with a snapshot that ends at `point`.

        Until the write completes, only entries already reported as committed count as durable. The
        old log and the snapshot agree on those.
        """
        self._begin().install = point
        # After a crash, the disk could hold either the old log or the snapshot (§3.8).
        self._revoke_durability_after(self.reported_commit)
        self._pending_writes.append([self._written, point.index])

    def _revoke_durability_after(self, index: int) -> None:
        """Stop counting entries above `index` as durable, and drop their held acknowledgements."""
        self.durable_index = min(self.durable_index, index)
        for pending in self._pending_writes:
            pending[1] = min(pending[1], index)
        self._held = [entry for entry in self._held if not _acknowledges_after(entry[2], index)]

    def _begin(self) -> Write:
        self._written += 1
        write = self._open = Write(self._written)
        self.writes.append(write)
        return write

    def durable(self, number: int) -> None:
        """Record that all writes up to `number` are on disk, and release the waiting messages."""
        assert self._durable <= number <= self._submitted, (
            f"write {number} durable after {self._durable}, of {self._submitted} handed out"
        )
        self._durable = number
        pending = self._pending_writes
        while pending and pending[0][0] <= number:
            self.durable_index = pending.popleft()[1]
        if self._held:
            waiting = []
            for entry in self._held:
                if entry[0] <= number:
                    self.messages.append((entry[1], entry[2]))
                else:
                    waiting.append(entry)
            self._held = waiting

    # -- output --------------------------------------------------------------------------------

    def take(self, commit_index: int) -> Ready:
        """Return the accumulated effects and clear them."""
        ready = Ready()
        # A server applies only entries that are durable on its own disk (bug B9).
        ready.commit_index = index = min(commit_index, self.durable_index)
        if index != self.reported_commit:
            assert index > self.reported_commit, f"{index} to apply after {self.reported_commit}"
            ready.advanced, self.reported_commit = True, index
        if self.messages:
            ready.messages, self.messages = self.messages, []
        if self.writes:
            ready.writes = self.take_writes()
        if self.reads:
            ready.reads, self.reads = self.reads, []
        if self.reads_lost:
            ready.reads_lost, self.reads_lost = self.reads_lost, []
        if self.log_reads:
            ready.log_reads, self.log_reads = self.log_reads, []
        if self.trace:
            ready.trace, self.trace = self.trace, []
        return ready

    def take_writes(self) -> list[Write]:
        """Return the accumulated writes and clear them."""
        writes, self.writes = self.writes, []
        self._submitted, self._open = self._written, None
        return writes


def _acknowledges_after(message: Message, index: int) -> bool:
    return type(message) is AppendReply and message.success and message.match_index > index
