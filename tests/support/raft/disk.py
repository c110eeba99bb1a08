"""An in-memory disk for Raft tests, with durable state, pending writes and snapshots."""

from __future__ import annotations

import attrs

from folkmoot.core.protocol.batch import Batch
from folkmoot.core.raft import Configuration, HardState, LogPoint, Write
from folkmoot.core.types import NodeId

NOWHERE = LogPoint(0, 0, 0)


@attrs.frozen
class Snapshot:
    """A snapshot: where it ends, and the state up to there."""

    configuration: Configuration
    point: LogPoint = NOWHERE
    applied: tuple[str, ...] = ()


@attrs.define(eq=False)
class Transfer:
    """A snapshot on its way to a follower."""

    deliver_at: float
    sender: NodeId
    receiver: NodeId
    snapshot: Snapshot


@attrs.define
class Disk:
    """A node's durable state, and its writes that are not durable yet."""

    hard_state: HardState
    batches: list[Batch]
    snapshot: Snapshot
    start: LogPoint = NOWHERE
    """The log position just before the first batch. It is at or before the snapshot's end."""
    staged: list[Snapshot] = attrs.field(factory=list)
    """Snapshots that were transferred and are not yet installed."""
    pending: list[Write] = attrs.field(factory=list)
    delay_s: float | None = 0.0
    """How long a write takes. With None, writes wait until the test calls `Network.durable`."""
    due: list[tuple[float, int]] = attrs.field(factory=list)

    @property
    def last_index(self) -> int:
        return self.batches[-1].last_index if self.batches else self.start.index

    def term_at(self, index: int) -> int | None:
        """Return the term at `index`, or None unless a batch ends or the log starts there."""
        if index == self.start.index:
            return self.start.term
        return next((b.term for b in self.batches if b.last_index == index), None)

    def finish(self, number: int) -> None:
        """Make the pending writes up to `number` durable, in order."""
        while self.pending and self.pending[0].number <= number:
            write = self.pending.pop(0)
            if write.hard_state is not None:
                assert write.hard_state.term >= self.hard_state.term
                self.hard_state = write.hard_state
            if write.install is not None:
                self._install(write.install)
            if write.truncate_after is not None:
                assert write.truncate_after >= self.start.index
                self.batches = [b for b in self.batches if b.last_index <= write.truncate_after]
            for batch in write.batches:
                assert batch.first_index == self.last_index + 1
                assert batch.term <= self.hard_state.term, "an entry before its term (bug A2)"
                self.batches.append(batch)
        self.due = [due for due in self.due if due[1] > number]

    def _install(self, point: LogPoint) -> None:
        assert point.index > self.snapshot.point.index, (point, self.snapshot)
        self.snapshot = next(snapshot for snapshot in self.staged if snapshot.point == point)
        self.staged = [snapshot for snapshot in self.staged if snapshot.point.index > point.index]
        self.start, self.batches = point, []

    def trim(self, start: LogPoint) -> None:
        """Discard the batches up to `start`."""
        self.start = start
        self.batches = [batch for batch in self.batches if batch.first_index > start.index]

    def crash(self) -> None:
        """Lose what is not durable."""
        self.pending, self.due, self.staged = [], [], []
