"""A member's disk: the real `LogStore` on in-memory files.

As in production, each group of writes is written, then synced, and then reported to Raft. A crash
can occur between these steps, or at any file operation within them. The files survive a restart,
and the `LogStore` is reopened. Background jobs are in `housekeeping.py`.
"""

from __future__ import annotations

import contextlib
import random
from collections.abc import Callable, Iterator, Sequence
from typing import TYPE_CHECKING, Any

from folkmoot.core.budget.disk import DiskUsage
from folkmoot.core.config import StorageConfig
from folkmoot.core.errors import StorageCorrupt, StorageError, StorageFull
from folkmoot.core.protocol.batch import Batch
from folkmoot.core.protocol.identity import Identity
from folkmoot.core.raft import Write
from folkmoot.server.storage.keyring import Key, Keyring
from folkmoot.server.storage.log_store import LogStore
from tests.search.sim.checks import Violation
from tests.search.sim.housekeeping import SimHousekeeping
from tests.search.sim.trace import INSTANT_WRITES
from tests.support.storage.faulty_files import FaultyFiles, PowerCut

if TYPE_CHECKING:
    from tests.search.sim.member import Member

KEYS = [Key(bytes([number]) * 32) for number in range(3)]

HUNG_POLL_S = 0.05
"""How often a hung sync checks whether it may return."""


class FixedFiles(FaultyFiles):
    """A disk of fixed capacity, on which every truncation is synced at once.

    The freed space may be reused, so a power cut that undid a truncation could overfill the disk.
    """

    def truncate(self, name: str, size_bytes: int) -> None:
        super().truncate(name, size_bytes)
        self.sync(name)


class Crashed(Exception):
    """A fault has ended the member in the middle of its replica's call to the disk."""


class SimDisk:
    """Holds a member's files across crashes, and implements its replica's storage interface."""

    def __init__(self, member: Member, rng: random.Random) -> None:
        self.member = member
        self.rng = rng
        self.files = FixedFiles() if member.world.options.disk_bytes else FaultyFiles()
        self._capacity_bytes = member.world.options.disk_capacity(member.node_id)
        self.files.capacity_bytes = self._capacity_bytes
        self.store: LogStore
        self.housekeeping: SimHousekeeping
        self._slow_s = 0.0
        self.hung_until = 0.0
        """No sync returns before this time."""
        self.is_busy = False
        """Whether a group of writes has been written but not yet synced."""
        self._queue: list[Write] = []

    @property
    def is_hung(self) -> bool:
        """Whether syncs do not return at the moment."""
        return self.member.world.scheduler.now < self.hung_until

    @property
    def slow_s(self) -> float:
        """The minimum extra delay that faults currently add to a sync."""
        return self._slow_s or (HUNG_POLL_S if self.is_hung else 0.0)

    @slow_s.setter
    def slow_s(self, seconds: float) -> None:
        self._slow_s = seconds

    def open(self, config: StorageConfig, identity: Identity) -> bool:
        """Recover the log store. Return False if an injected fault interrupts the recovery.

        `StorageCorrupt` propagates and fails the run, because no fault damages durable data.
        """
        self._queue, self.is_busy = [], False
        housekeeping_rng = random.Random(self.rng.random())
        options = self.member.world.options
        if options.encrypts:
            # If servers compact, each start may rotate the encryption key.
            keys = self.rng.sample(KEYS, len(KEYS)) if options.compacts else KEYS
            self.files.keyring = Keyring(keys, random_bytes=self.member.world.salts.randbytes)
        with self._faults() as whole:
            self.store = store = LogStore.open(self.files, config, identity)
            self.housekeeping = keeper = SimHousekeeping(self, housekeeping_rng)
            self.post, self.compact = keeper.post, keeper.compact
            self.stop_compaction, self.received = keeper.stop_compaction, store.incoming.read_back
            self.boundary_from, self.trim_target = store.boundary_from, store.trim_target
            self.wants_cleaning, self.stale_index = store.wants_cleaning, store.stale_index
            self.unerased_files = store.snapshot.unerased_files
            whole.append(True)
        if whole and self.store.recovered.torn_tail is not None:
            self.member.world.trace.count("torn tails cut")
        return bool(whole)

    def close(self, record_stop: Callable[[], None]) -> None:
        """Sync and close the store for a graceful stop. An injected fault may interrupt this."""
        with self._faults():
            record_stop()
            self.store.sync()
            self.is_busy = False
            self.housekeeping.close()
            self.store.close()

    @contextlib.contextmanager
    def _faults(self) -> Iterator[list[bool]]:
        """Absorb injected faults during opening or closing, when there is no replica to crash.

        The block can append to the yielded list to show that it ran to its end.
        """
        trace = self.member.world.trace
        try:
            yield []
        except StorageCorrupt:
            raise
        except (PowerCut, StorageError) as error:
            self._check_space(error)
            trace.add("fault", self.member.name, type(error).__name__)
            trace.count("faults in recovery or closing")
            if isinstance(error, PowerCut):
                self.files.crash(self.rng)
            else:
                self.files.kill()

    def _check_space(self, error: Exception) -> None:
        if self._capacity_bytes and isinstance(error, StorageFull):
            raise Violation(f"LogHasSpace: server {self.member.name} filled its own disk: {error}")

    def calm(self) -> None:
        """Cancel all injected disk faults."""
        self.slow_s = self.hung_until = 0.0
        self.files.cut_power_at, self.files.capacity_bytes = None, self._capacity_bytes
        self.files._failures.clear()

    def cut_power_soon(self, operations_max: int) -> None:
        """Cut the power at a random one of the next `operations_max` file operations."""
        self.files.cut_power_at = self.files.operations + self.rng.randint(1, operations_max)

    def limit(self, free_bytes: int | None) -> None:
        """Set the capacity so that `free_bytes` are free. None makes the disk unlimited."""
        self.files.capacity_bytes = None
        if free_bytes is not None:
            used_bytes = sum(map(self.files.size, self.files.contents()))
            self.files.capacity_bytes = used_bytes + free_bytes

    # The storage interface that the replica calls

    def submit(self, writes: Sequence[Write]) -> bool:
        """Queue writes for the end of this turn. Return whether they will be synced inline."""
        self._queue.extend(writes)
        return self.member.world.options.inline_sync and not (self.slow_s or self.is_busy)

    def write_at_once(self, writes: Sequence[Write]) -> int | None:
        """Write now if the disk is fast. Raises Crashed if a fault ends the member meanwhile."""
        if not self.submit(writes):
            return None
        number = self._write_inline()
        if not self.member.is_up:
            raise Crashed
        self.member.world.trace.count(INSTANT_WRITES)
        return number

    def _write_inline(self) -> int | None:
        loop = self.member.loop
        self.work()
        number, loop.synced = loop.synced, None
        return number

    def read(self, first_index: int, bytes_max: int) -> list[Batch]:
        self.member.world.trace.count("log reads")
        return self.store.read(first_index, bytes_max)

    def usage(self) -> DiskUsage:
        return self.store.usage()

    def status(self) -> dict[str, Any]:
        return self.store.status()

    # Called by the simulator

    def work(self) -> None:
        """Write all queued writes, unless a sync is in progress, and schedule their sync.

        With `options.inline_sync`, the sync runs at once, unless a fault is slowing the disk.
        """
        if self.is_busy or not self._queue:
            return
        member, world = self.member, self.member.world
        group, self._queue = self._queue, []
        self.is_busy = True
        installs = any(write.install is not None for write in group)
        if installs and member.strike == "inside an install":
            member.strike = ""
            self.cut_power_soon(12)
        try:
            self.store.write(group)
        except (PowerCut, StorageError) as error:
            self.failed(error)
            return
        for write in group:
            member.checks.written(member, write)
        if member.strikes("before a sync"):
            return
        if world.options.inline_sync and not self.slow_s:
            self._sync(member.life)
        else:
            delay = world.options.sync_s * (0.5 + self.rng.random()) + self.slow_s
            world.scheduler.after(delay, self._sync, member.life)

    def _sync(self, life: int) -> None:
        member = self.member
        if life != member.life or not member.is_up:
            return
        if member.is_paused:
            member.after_pause.append(lambda: self._sync(life))
            return
        if self.is_hung:
            member.world.scheduler.after(HUNG_POLL_S, self._sync, life)
            return
        is_to_fail = "sync" in self.files._failures
        try:
            number = self.store.sync()
        except (PowerCut, StorageError) as error:
            self.failed(error)
            return
        if is_to_fail and "sync" not in self.files._failures:
            raise Violation(f"FailStop: server {member.name} goes on after a failed sync (F2)")
        self.is_busy = False
        self.housekeeping.writer_is_idle()
        member.checks.synced(member)
        member.world.trace.add("synced", member.name, number, self.store.durable_index)
        if not member.strikes("after a sync"):
            member.on_durable(number)

    def failed(self, error: Exception) -> None:
        """Crash the member after an injected disk fault. Any other error fails the run.

        So does running out of space on a disk of fixed capacity, which the server must prevent.
        """
        self._check_space(error)
        if isinstance(error, PowerCut):
            self.member.world.trace.count("crashes inside a disk operation")
            self.member.crash(power_cut=True)
        elif isinstance(error, StorageFull) or "injected" in str(error):
            self.member.world.trace.count("disks failed")
            self.member.crash(power_cut=False)
        else:
            raise error
