"""Sends answers, events and read results to clients at the end of each turn.

Pure: no I/O, no clock, no randomness.

A connection is ready when it may have output and its link has room. Each ready connection gets up
to PULL_BYTES in one write, until the turn reaches TURN_BYTES or TURN_S. This keeps turns short, so
that heartbeats leave on time. A connection with more output goes to the back of the queue, or
waits until its link has room again.

When all links together buffer more than `limits.unsent_bytes_max`, the connection that has been
full the longest is closed.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

from folkmoot.core.budget.memory import MemoryBudget
from folkmoot.core.errors import Overloaded
from folkmoot.core.replica.local_member import LocalMember
from folkmoot.core.replica.serving.access_control import AccessControl
from folkmoot.core.replica.serving.connection import ClientConnection
from folkmoot.core.replica.serving.connection_table import ConnectionTable
from folkmoot.core.replica.serving.read_queue import PendingRead, Query, ReadQueue
from folkmoot.core.replica.timings import DELAY_MIN_S, Delay, Timings

PULL_BYTES = 512 << 10
"""One connection is told about so much in one turn."""
TURN_BYTES = 4 << 20
TURN_S = 0.02
"""All connections together are told about so much in one turn; reads are begun, and links written
to, for so long. Where the processor is busy with other things that is less, so that heartbeats
leave in time even when thousands are to be told something.
"""
_FRAME_BYTES_MIN = 2 << 10
"""What even the smallest frame counts for in that, as it takes some 10 us to make."""
RESUMED_MAX = 256
"""So many reads and sessions are looked at in one turn that are due."""
_LOOK_WRITES = 32
"""The clock is looked at after so many writes."""


class ClientOutput:
    """The way out of answers, events and reads.

    - A connection with more to tell is ready, or its link is full and will say when it has room.
    - `_full` holds what the links hold that are full, the one that has been so for the longest
      first.
    """

    def __init__(
        self,
        local: LocalMember,
        table: ConnectionTable,
        reads: ReadQueue,
        access_control: AccessControl,
        memory: MemoryBudget,
        timings: Timings,
        on_current: Callable[[PendingRead], None],
    ) -> None:
        self._local = local
        self._table = table
        self._reads = reads
        self._access_control = access_control
        self._memory = memory
        self._timings = timings
        self._on_current = on_current
        """Continues a resume or an admin request that waited for this server to catch up."""
        self.unflushed: list[ClientConnection] = []
        self.ready: dict[ClientConnection, None] = {}
        """Those that may have something to tell, and room for it."""
        self._full: dict[ClientConnection, int] = {}
        self._full_bytes = 0
        self._ends_at = 0.0
        """When this turn will have taken TURN_S."""
        self._is_late = False
        self._are_reads_left = False
        """More reads may be answered than one turn looks at."""

    @property
    def is_behind(self) -> bool:
        """Whether there is more to tell than one turn takes."""
        reads = self._reads
        are_reads_left = self._are_reads_left and reads.count > 0 and reads.are_near
        return bool(self.ready or self.unflushed or are_reads_left)

    def news(self, connection: ClientConnection) -> None:
        """There may be something to tell."""
        self.ready[connection] = None

    def has_room(self, connection: ClientConnection) -> None:
        """A link that was full has room again."""
        if connection in self._table.connections:
            self._full_bytes -= self._full.pop(connection, 0)
            self.ready[connection] = None

    def forget(self, connection: ClientConnection) -> None:
        """A connection is gone."""
        self.ready.pop(connection, None)
        self._full_bytes -= self._full.pop(connection, 0)

    def turn(self) -> None:
        """Tell what there is room for, with one write per connection."""
        reads = self._reads
        if reads.count and reads.are_near:
            self._take_due_reads()
        unfinished: list[ClientConnection] = []
        left_bytes = TURN_BYTES
        self._is_late, self._ends_at = False, 0.0
        while self.ready and left_bytes > 0 and not self._is_late:
            connection = next(iter(self.ready))
            del self.ready[connection]
            if not connection.link.is_full:
                left_bytes -= self._tell(connection, unfinished)
        self.flush()
        for connection in unfinished:
            if not connection.link.is_full and connection in self._table.connections:
                self.ready[connection] = None

    def _tell(self, connection: ClientConnection, unfinished: list[ClientConnection]) -> int:
        """Put the next frames of one connection into its output; return how many bytes."""
        size_bytes = 0
        while size_bytes < PULL_BYTES:
            frame = connection.next_frame()
            if frame is None:
                break
            connection.put(frame)
            size_bytes += len(frame) + _FRAME_BYTES_MIN
        while connection.due_reads and size_bytes < PULL_BYTES and not self._is_late:
            frame = self._answer_read(connection)
            connection.put(frame)
            size_bytes += len(frame)
            if self.ready or connection.due_reads:
                self._look_at_clock()
        if size_bytes >= PULL_BYTES or connection.due_reads:
            unfinished.append(connection)
        return size_bytes

    def _answer_read(self, connection: ClientConnection) -> bytes:
        """Make the next frame for a client's reads, in turns: a small one, which may ask whether
        this server serves at all, does not wait until a large one is answered.
        """
        multiplexer = self._local.multiplexer
        read = connection.due_reads[0]
        query: Query = multiplexer.query
        if connection.identity:
            query = partial(self._access_control.query, connection)
        timings, began = self._timings, self._local.clock()
        frame = read.next_frame(query, multiplexer.index, self._look_at_clock)
        now = self._local.clock()
        if now - began >= DELAY_MIN_S:
            timings.delayed(Delay.ANSWERING, began, now)
        connection.due_reads.popleft()
        if read.left:
            connection.due_reads.append(read)
        else:
            self._reads.done(read)
            if now - read.arrived_at >= timings.slow_s:
                timings.was_slow("read", read.session_id, read.arrived_at, now)
        return frame

    def _look_at_clock(self) -> bool:
        """Say whether it is time to end the turn, which begins with the first look."""
        now = self._local.clock()
        if not self._ends_at:
            self._ends_at = now + TURN_S
        self._is_late = now >= self._ends_at
        return self._is_late

    def _take_due_reads(self) -> None:
        """Let the reads whose moment has come wait for their connections only."""
        multiplexer, reads = self._local.multiplexer, self._reads
        if reads.leased:
            reads.leases_looked_at(
                multiplexer.index, is_valid=self._local.raft.lease_valid(self._local.clock())
            )
        due = reads.due(multiplexer.index, RESUMED_MAX)
        self._are_reads_left = len(due) == RESUMED_MAX
        for read in due:
            if read.connection not in self._table.connections:
                continue  # its client has left
            self._access_control.is_current = True  # until then all reads were linearizable
            if read.then is not None:
                reads.done(read)
                read.then()
            elif read.is_question or read.resume is not None:
                reads.done(read)
                self._on_current(read)
            else:
                read.connection.due_reads.append(read)
                self.ready[read.connection] = None

    def flush(self) -> None:
        """What was told leaves, with one write per connection; where that takes long, the rest in
        the next turns.
        """
        unflushed, done, ends_at = list(self.unflushed), 0, 0.0
        for connection in unflushed:
            connection.flush()
            done += 1
            if connection.link.is_full and connection in self._table.connections:
                self._note_full(connection)  # else it was closed in this turn
            if done % _LOOK_WRITES == 0:
                now = self._local.clock()
                ends_at = ends_at or now + TURN_S
                if now >= ends_at:
                    break
        del self.unflushed[:done]

    def send(self, connection: ClientConnection, frame: bytes) -> None:
        """Write one frame between turns, to a connection that is owed nothing else."""
        link = connection.link
        link.send(connection.later + frame)
        connection.later = b""
        if link.is_full and connection in self._table.connections:
            self._note_full(connection)

    def _note_full(self, connection: ClientConnection) -> None:
        """Keep to the limit on what all links hold."""
        unsent_bytes = connection.link.unsent_bytes
        self._full_bytes += unsent_bytes - self._full.get(connection, 0)
        self._full[connection] = unsent_bytes
        limit = self._memory.output_limit(self._local.config.limits.unsent_bytes_max)
        while self._full_bytes > limit:
            slowest = next(iter(self._full))
            why = f"{self._full_bytes} bytes wait for clients, the limit is {limit}"
            error = Overloaded(f"{why}: this one has not read for the longest")
            slowest.link.abort(str(error))  # to flush it first would keep what it holds
            self._table.closed(slowest)
