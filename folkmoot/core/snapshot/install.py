"""Restores a received snapshot, and switches the server over to it.

Pure: no I/O, no clock, no randomness, except that the snapshot's source reads the received files.
`Snapshots` runs one step per turn, so that the server keeps responding to its leader (bug A15).

1. RESTORING: build a new state next to the current one, which verifies every byte.
2. STOPPING: stop this server's own compaction.
3. READY: wait until Raft can accept the snapshot.
4. WRITING: Raft installs it in one durable write. The server then switches to the new state.

A crash before that write is durable leaves the old log, the old snapshot and the received files
intact. After the write, a restart uses the new snapshot (bug E4).

The snapshot is discarded if normal replication has delivered its entries meanwhile (bug E3). While
no leader is known, the install waits, so that an election does not waste a long transfer.
"""

from __future__ import annotations

import enum
from collections.abc import Callable, Iterator
from typing import Any, Protocol

from folkmoot.core.budget.memory import MemoryBudget
from folkmoot.core.errors import StorageCorrupt
from folkmoot.core.protocol.log_write import LogPoint
from folkmoot.core.protocol.snapshot_data import SnapshotSource
from folkmoot.core.raft import Configuration, Raft, Role
from folkmoot.core.snapshot.compaction_policy import CompactionPolicy, decode_members
from folkmoot.core.snapshot.receiver import SnapshotReceiver
from folkmoot.core.state.machine_faults import MachineFault
from folkmoot.core.state.multiplexer import Multiplexer

RECORDS_PER_STEP = 64
"""One call of `SnapshotInstall.step` restores at most this many snapshot records, or one block of
entries.
"""
RECORD_BYTES_PER_STEP = 256 << 10
"""One step of a snapshot restore ends early after this many bytes of records. The next step then
checks the free memory first.
"""
MEMORY_CHECK_S = 0.01
"""The interval between checks of the free memory during a restore."""


class ReceivedSnapshot(SnapshotSource, Protocol):
    """A received snapshot, including its record of the Raft configuration."""

    configuration: bytes
    live_count: int | None
    """The number of live entries. Like `configuration`, it is set once the records are read."""
    record_bytes: int
    """The size of the records read so far."""


class InstallPort(Protocol):
    """The part of the storage that an install needs."""

    def received(self) -> ReceivedSnapshot:
        """Open the completely received snapshot for reading."""

    def stop_compaction(self, then: Callable[[Any], None]) -> None:
        """Abandon any running compaction, and call `then(None)` once it has stopped."""


class InstallState(enum.StrEnum):
    """The phases of an install."""

    IDLE = "idle"
    RESTORING = "restoring"
    STOPPING = "stopping"
    READY = "ready"
    WRITING = "writing"


class SnapshotInstall:
    """Installs one received snapshot at a time.

    - From STOPPING on, `_state` is the restored state, no new compaction starts, and the receiver
      ignores other offers.
    """

    def __init__(
        self,
        raft: Raft,
        receiver: SnapshotReceiver,
        compacting: CompactionPolicy,
        storage: InstallPort,
        free_memory: Callable[[], int | None],
        budget: MemoryBudget,
    ) -> None:
        self._free_memory = free_memory
        self._budget = budget
        self._raft = raft
        self._receiver = receiver
        self._compacting = compacting
        self._storage = storage
        self._clear()

    def _clear(self) -> None:
        self.phase = InstallState.IDLE
        self.restored = 0
        """The number of entries restored so far."""
        self._steps: Iterator[int] = iter(())
        self._source: ReceivedSnapshot | None = None
        self._state: Multiplexer | None = None
        self._configuration: Configuration | None = None
        self._point = LogPoint()
        self._transfer = 0
        self._memory_check_at = 0.0

    @property
    def is_restoring(self) -> bool:
        """Whether a restore is running, in which case the next turn is due at once."""
        return self.phase is InstallState.RESTORING

    @property
    def is_writing(self) -> bool:
        """Whether the snapshot is replacing the log, whose remaining entries are never applied."""
        return self.phase is InstallState.WRITING

    @property
    def live_count(self) -> int | None:
        """How many entries there are to restore, once that is known."""
        return None if self._source is None else self._source.live_count

    def step(self, current: Multiplexer, now: float) -> str | None:
        """Advance the install. Return a message for the operator if the snapshot is damaged."""
        if self.phase is InstallState.RESTORING and self._transfer != self._receiver.number:
            self._clear()  # the transfer was abandoned or replaced
        if self.phase is InstallState.IDLE:
            if self._receiver.is_complete:
                self._begin(current)
        elif self.phase is InstallState.RESTORING and self._has_memory(now):
            return self._restore()
        elif self.phase is InstallState.READY:
            self._install(now)
        return None

    def _begin(self, current: Multiplexer) -> None:
        table = self._receiver.table
        assert table is not None, "complete with no table"
        self._transfer = self._receiver.number
        self._point = table.point
        self._source = self._storage.received()
        self._steps = self._restoring(current, self._source)
        self.phase = InstallState.RESTORING
        self._budget.begin_restore(self._free_memory())

    def _has_memory(self, now: float) -> bool:
        """Return True to continue, or abandon the restore if memory is running out.

        The new state must fit next to the old one. Without this check, the server would run out of
        memory again after every restart.
        """
        if not self._budget.restore_floor_bytes or now < self._memory_check_at:
            return True
        self._memory_check_at, free_bytes = now + MEMORY_CHECK_S, self._free_memory()
        if free_bytes is None or self._budget.allows_restore(free_bytes):
            return True
        self._abandon(free_bytes)
        return False

    def _abandon(self, free_bytes: int) -> None:
        self._budget.end_restore(did_fit=False)
        self._clear()
        self._receiver.too_large(free_bytes)

    def _restoring(self, current: Multiplexer, source: ReceivedSnapshot) -> Iterator[int]:
        self._state = yield from current.successor(source)
        self._configuration = self._checked(self._state, source)

    def _checked(self, state: Multiplexer, source: ReceivedSnapshot) -> Configuration:
        """Return the Raft configuration that the snapshot stores.

        Raises StorageCorrupt if the state's index or log time differs from the leader's offer.
        """
        point = self._point
        if (state.index, state.time) != (point.index, point.log_time):
            raise StorageCorrupt(
                f"it holds a state of entry {state.index} at log time {state.time}, "
                f"but the leader offered {point}"
            )
        return decode_members(source.configuration)

    def _restore(self) -> str | None:
        source = self._source
        assert source is not None, "restoring nothing"
        before, until_bytes = self.restored, source.record_bytes + RECORD_BYTES_PER_STEP
        try:
            for _ in range(RECORDS_PER_STEP):
                self.restored = next(self._steps)
                if source.record_bytes >= until_bytes:
                    self._memory_check_at = 0.0
                    break
                if self.restored != before:
                    break
        except StopIteration:
            self.phase = InstallState.STOPPING
            self._budget.end_restore(did_fit=True)
            self._receiver.hold()
            self._compacting.stop()
            self._storage.stop_compaction(self._on_stopped)
        except StorageCorrupt as error:
            # Nothing depends on these files yet, so the damaged ones can be fetched again.
            index = self._point.index
            self._clear()
            self._receiver.damaged()
            return f"the received snapshot up to entry {index} is damaged: {error}"
        except (MemoryError, MachineFault) as error:
            # A single step can exhaust the memory between two checks. The current state is intact.
            if not any(isinstance(one, MemoryError) for one in (error, error.__cause__)):
                raise
            self._abandon(0)
        return None

    def _on_stopped(self, _: None) -> None:
        assert self.phase is InstallState.STOPPING, f"a compaction is stopped in {self.phase}"
        self.phase = InstallState.READY

    def _install(self, now: float) -> None:
        raft, point, configuration = self._raft, self._point, self._configuration
        assert configuration is not None, "nothing was restored"
        if raft.has_entry(point.index, point.term) or raft.role is Role.LEADER:
            self._compacting.resume()
            self._receiver.give_up()
            self._clear()
        elif raft.may_install(point.index, point.term):
            raft.install(point.index, point.term, point.log_time, configuration, now)
            self.phase = InstallState.WRITING

    def take(self, applicable: int) -> Multiplexer | None:
        """Finish the install and return the restored state, or return None if it is not ready.

        `applicable` is the highest log index that may be applied. The state is ready once Raft has
        accepted the snapshot, and `applicable` has reached the snapshot's index.
        """
        if self.phase is not InstallState.WRITING or applicable < self._point.index:
            return None
        state = self._state
        self._clear()
        self._receiver.installed()
        assert state is not None, "installed with no state"
        return state
