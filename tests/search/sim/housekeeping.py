"""Runs the server's `StorageJobRunner` on scheduler events instead of a thread.

Each job or compaction step is one event, so log writes, crashes and pauses can come between them.
Work that needs the writer's lock waits until the current group of writes is synced.
"""

from __future__ import annotations

import random
from collections import deque
from typing import TYPE_CHECKING, Any

from folkmoot.core.errors import StorageError, StorageFull
from folkmoot.core.protocol.snapshot_data import Frozen
from folkmoot.core.snapshot.jobs import BeginReceiving, Job, ReadArchive, Receive, Sweep, Trim
from folkmoot.server.housekeeper import StorageJobRunner, Task, Then
from folkmoot.server.storage.snapshots.compaction import Compaction
from folkmoot.server.storage.snapshots.incoming_snapshot import SUBDIR
from tests.support.storage.faulty_files import PowerCut

if TYPE_CHECKING:
    from tests.search.sim.disk import SimDisk


class SimHousekeeping(StorageJobRunner):
    """Runs a server's compactions and background disk jobs, until it next crashes or stops."""

    def __init__(self, disk: SimDisk, rng: random.Random) -> None:
        super().__init__(disk.store, disk.member.wake)
        # Check for free space only on disks of fixed capacity. In other runs, an injected shortage
        # should make the write itself fail.
        self.checks_space = bool(disk.member.world.options.disk_bytes)
        self._disk, self._rng = disk, rng
        self._jobs: deque[tuple[Task, Then]] = deque()
        self._rotten: set[bytes] = set()
        self._is_scheduled = False
        self._is_waiting = False
        """Whether the next task is waiting for the log writer to finish a sync."""

    def post(self, job: Task, then: Then) -> None:
        self._jobs.append((job, then))
        self._schedule_pending()

    @property
    def is_idle(self) -> bool:
        """Whether no job or compaction is pending, and the member has collected all results."""
        return not (self._jobs or self.done or self.compaction)

    def writer_is_idle(self) -> None:
        """Resume the task, if any, that was waiting for the sync that has just finished."""
        if self._is_waiting:
            self._is_waiting = False
            self._schedule(self._rng.choice((0.0, self._delay_s())))

    def close(self) -> None:
        """Run the queued jobs, and abandon a compaction unless it is in its final phase."""
        if self.phase == "finish":
            self.step()
        while self._jobs:
            self._do_next()
        self.abandon()

    # -- events --------------------------------------------------------------------------------

    def _delay_s(self) -> float:
        return self._disk.member.world.options.step_s * 2 * self._rng.random()

    def _schedule_pending(self) -> None:
        if (self._jobs or self.compaction is not None) and not self._is_waiting:
            self._schedule(self._delay_s() + self._disk.slow_s / 4)

    def _schedule(self, delay_s: float) -> None:
        if not self._is_scheduled:
            self._is_scheduled = True
            self._disk.member.world.scheduler.after(delay_s, self._on_time)

    def _on_time(self) -> None:
        member = self._disk.member
        if self._disk.housekeeping is not self or not member.is_up:
            return
        if member.is_paused:
            member.after_pause.append(self._on_time)
            return
        self._is_scheduled = False
        try:
            self._do_next()
        except (PowerCut, StorageError) as error:
            self._disk.failed(error)
        if member.is_up:
            self._schedule_pending()

    def _do_next(self) -> None:
        """Start the next queued task, or take a compaction step if there is none.

        A compaction's final phase goes before queued tasks. A task that needs exclusive access to
        the store waits until the log's current sync has finished.
        """
        if not self._jobs or self.phase == "finish":
            self._step()
            return
        task, then = self._jobs[0]
        if self._disk.is_busy and getattr(task, "exclusive", False):
            self._is_waiting = True
            return
        self._jobs.popleft()
        self.start(task, then)
        if isinstance(task, Frozen):
            self._trace("compaction begins", task.index)
        elif task is not None:
            self._tell(task, answer=self.done[-1][1])

    def _tell(self, job: Job, answer: Any) -> None:
        member = self._disk.member
        trace = member.world.trace
        trace.add("job", member.name, type(job).__name__)
        if isinstance(job, Trim):
            trace.count("logs trimmed")
        elif isinstance(job, Sweep):
            member.checks.swept(member)
        elif isinstance(job, BeginReceiving):
            trace.count("transfers begun")
            trace.count("transfers resumed", int(isinstance(answer, list) and any(answer)))
        elif isinstance(job, Receive):
            if isinstance(answer, int):  # else the disk had no room, and nothing was written
                self._corrupt_chunk(job)
            self._crash("while receiving")
        elif isinstance(job, ReadArchive):
            self._crash("while sending")

    def _crash(self, point: str) -> None:
        """Sometimes crash during a snapshot transfer, which random crashes would rarely hit."""
        member = self._disk.member
        options, is_healing = member.world.options, member.world.is_healing
        part = options.transfer_crash
        if part and not is_healing and self._rng.random() < part:
            member.strike = point
            member.strikes(point)

    def _corrupt_chunk(self, job: Receive) -> None:
        """Sometimes flip a bit in a received chunk, at most once for each snapshot.

        The receiver must detect the damage when it verifies the snapshot.
        """
        incoming, files = self._disk.store.incoming, self._disk.files
        rot = self._disk.member.world.options.rot
        if rot and self._rng.random() < rot and incoming.table and incoming.id not in self._rotten:
            self._rotten.add(incoming.id)
            one = incoming.table.files[job.file_number]
            where = f"{SUBDIR}/{one.origin}-{one.entry.file_id:010d}-"
            for name in files.contents():
                if name.startswith(where):
                    files.flip_bit(name, job.offset + self._rng.randrange(len(job.data)))

    # -- compaction ----------------------------------------------------------------------------

    def _step(self) -> None:
        member = self._disk.member
        if self.compaction is None:
            return
        if member.strike == "inside a step":
            member.strike = ""
            member.disk.cut_power_soon(3)
        if self.phase == "install" and self._disk.is_busy:
            self._is_waiting = True
        else:
            self.step()
        member.strikes("between steps")

    def abandon(self, cause: StorageFull | None = None, /) -> None:
        if self.compaction is not None:
            self._trace("compaction given up", self.compaction.index)
            self._disk.member.world.trace.count("compactions given up")
        super().abandon(cause)

    def finish(self, state_bytes: int | None) -> None:
        super().finish(state_bytes)
        self._disk.member.checks.swept(self._disk.member)

    def install(self, compaction: Compaction) -> None:
        assert not compaction.already_dead, (
            f"{compaction.already_dead} items died that did not live"
        )
        super().install(compaction)
        self._trace("compacted", compaction.index)
        count = self._disk.member.world.trace.count
        count("compactions installed")
        count("items files rewritten", compaction.rewritten)
        count("snapshots of several items files", int(len(compaction.items_files) > 1))

    def _trace(self, what: str, index: int) -> None:
        self._disk.member.world.trace.add(what, self._disk.member.name, index)
