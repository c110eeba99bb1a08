"""Chooses whether the server's loop or a worker thread writes the log.

A round trip to another thread costs as much as a fast sync. While recent syncs have been fast and
the worker is idle, the loop therefore writes inline, at the end of its turn (see `Server._loop`).
Under load or on a slow disk, the worker writes while the loop continues, so only the first slow
sync delays heartbeats.
"""

from __future__ import annotations

import math
import time
from collections import deque
from collections.abc import Sequence

from folkmoot.core.budget.disk import DiskUsage
from folkmoot.core.config import StorageConfig
from folkmoot.core.diagnostics.status import DiskStatus
from folkmoot.core.protocol.batch import Batch
from folkmoot.core.raft import Write
from folkmoot.core.replica.local_member import LocalMember
from folkmoot.runtime.wakeup import Wakeup
from folkmoot.server.disk_watchdog import DiskWatchdog, RunningClock
from folkmoot.server.housekeeping import Housekeeping
from folkmoot.server.storage.disk.guarded import GuardedFiles
from folkmoot.server.storage.log_store import LogStore
from folkmoot.server.storage.writer_thread import InstantWriter, StorageWriter
from folkmoot.server.unsynced_tail import UnsyncedTail


class DiskDriver:
    """The replica's access to the disk: log writes, reads and background jobs.

    - Writes keep their order: nothing is written inline while the worker has writes pending.
    """

    def __init__(
        self,
        store: LogStore,
        wakeup: Wakeup,
        config: StorageConfig,
        *,
        in_memory: bool = False,
        guard: GuardedFiles | None = None,
    ) -> None:
        """`guard` is the store's files, if they are in a real directory."""
        self.guard = guard
        self.store = store
        self.inline: list[Write] = []
        self.tail: UnsyncedTail | None = None
        """Decides which writes may skip their sync. Only a background server, which serves the
        processes of one host, sets this. If it is None, every write is synced.
        """
        self._needs_sync = True
        """Whether the writes in `inline` must be synced."""
        self.failure: BaseException | None = None
        self.done: deque[tuple[int, float]] = deque()
        self._inline_max_s = math.inf if in_memory else config.inline_sync_max_s
        self._wakeup = wakeup
        kind = InstantWriter if in_memory else StorageWriter
        self._clock = RunningClock()
        clock = time.perf_counter if in_memory else self._clock.now  # only a watchdog ticks it
        self._writer = kind(store, self._on_durable, self._on_error, clock=clock)
        self.housekeeping = Housekeeping(
            store, self._writer, config, wakeup.set_from_thread, self._on_error, in_memory=in_memory
        )
        self._config = config
        self._watchdog: DiskWatchdog | None = None
        self.boundary_from = store.boundary_from
        self.trim_target = store.trim_target
        self.wants_cleaning = store.wants_cleaning
        self.stale_index = store.stale_index
        self.unerased_files = store.snapshot.unerased_files
        self.post = self.housekeeping.post
        self.compact = self.housekeeping.compact
        self.received = store.incoming.read_back
        self.stop_compaction = self.housekeeping.stop_compaction

    def watch(self, directory: str) -> None:
        """Start a watchdog that warns when the disk that holds `directory` stops responding.

        If the `fsync` setting is on, the watchdog also probes the disk while the log is idle.
        """
        probes = self._config.fsync
        self._watchdog = DiskWatchdog(self._writer, self._clock, directory, probes=probes)
        self._watchdog.start()

    def report_to(self, local: LocalMember) -> None:
        """Let a recovered replica learn of damaged files and of a lost log."""
        local.damage = self.damage
        if self.guard is not None:
            local.log_loss, self.guard.is_alone = self.guard.check, lambda: local.is_alone

    @property
    def has_lost_log(self) -> bool:
        """Whether a file of the log is known to have been removed or replaced."""
        return self.guard is not None and bool(self.guard.loss)

    def damage(self) -> list[str]:
        """List the known damage to the files, and log any that is new."""
        return self.store.describe_damage(self.guard.changed if self.guard else {})

    def usage(self) -> DiskUsage:
        """Measure the directory and its disk. This happens regularly, so it also logs damage."""
        usage = self.store.usage()
        self.damage()
        return usage

    @property
    def stalled_s(self) -> float:
        """How long the current disk operation has taken, or 0 if there is none."""
        return self._writer.stalled_s

    def submit(self, writes: Sequence[Write]) -> bool:
        """Queue writes. Return True if the caller must perform them with `sync_inline`."""
        if self.tail is not None:
            writes, needs_sync = self.tail.take(writes)
            if not writes:
                return False
            self._needs_sync = needs_sync or bool(self.inline)
        quick = not self._needs_sync or self._writer.sync_ewma_s <= self._inline_max_s
        if quick and self._writer.idle and not self.done:
            self.inline.extend(writes)
            return True
        self._writer.submit([*self.inline, *writes])
        self.inline.clear()
        return False

    def sync_inline(self) -> int:
        """Perform the inline writes, and return the last write number that may be acknowledged."""
        writes, self.inline = self.inline, []
        if self.tail is None or self._needs_sync:
            return self._writer.write_inline(writes)
        number = self._writer.write_inline(writes, sync=False)
        self.tail.written()
        return number

    def write_at_once(self, writes: Sequence[Write]) -> int | None:
        """Perform writes inline and return their last number, or queue them and return None."""
        return self.sync_inline() if self.submit(writes) else None

    def sync_tail(self) -> None:
        """Make everything that is written durable before returning."""
        with self._writer.paused():
            self.store.sync()

    def read(self, first_index: int, bytes_max: int) -> list[Batch]:
        """Read about `bytes_max` of batches, starting with the one that contains `first_index`."""
        return self.store.read(first_index, bytes_max)

    def status(self) -> DiskStatus:
        """Return the storage's part of the status report."""
        return {
            **self.store.status(),
            "log_lost": self.guard.check() if self.guard else "",
            "damage": self.damage(),
            "compacting": self.housekeeping.compaction is not None,
            **self._writer.status(),
        }

    def take_done(self) -> tuple[int, float]:
        """Collect the worker's completed writes since the last call.

        Returns the highest durable write number (0 if none), and the seconds that the writes took.
        """
        number, took_s = 0, 0.0
        while self.done:
            number, elapsed_s = self.done.popleft()
            took_s += elapsed_s
        return number, took_s

    def close(self) -> None:
        """Finish the submitted writes, abandon any compaction, and close the log."""
        self.housekeeping.close()
        self._writer.close()
        if self._watchdog is not None:
            self._watchdog.close()
        self.store.close()

    def _on_durable(self, number: int, elapsed_s: float) -> None:
        self.done.append((number, elapsed_s))
        self._wakeup.set_from_thread()

    def _on_error(self, error: BaseException) -> None:
        if self.failure is None:  # later errors are consequences of the first
            self.failure = error
        self._wakeup.set_from_thread()
