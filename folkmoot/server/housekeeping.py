"""The thread that runs a server's `StorageJobRunner`.

A compaction must not compete with the event loop. It holds the interpreter for about a millisecond
at a time, and then sleeps long enough to stay within `compaction_duty` and
`compaction_bytes_per_s`. It sleeps less when the log grows faster than it is compacted, and not at
all while the server waits for it in order to start or stop.
"""

from __future__ import annotations

import queue
import time
from collections.abc import Callable
from contextlib import suppress

from folkmoot.core.config import StorageConfig
from folkmoot.core.errors import StorageFull
from folkmoot.core.protocol.snapshot_data import Frozen
from folkmoot.runtime import loggers, native
from folkmoot.server.housekeeper import StorageJobRunner, Task, Then
from folkmoot.server.storage.log_store import LogStore
from folkmoot.server.storage.snapshots.compaction import Compaction
from folkmoot.server.storage.writer_thread import StorageWriter

log = loggers.server
_STEP_S = 0.001
"""CPU time that a compaction may use between two pauses."""


class Pace:
    """Computes the pauses that keep a compaction within its CPU and bandwidth limits."""

    def __init__(self, config: StorageConfig, log_bytes: int) -> None:
        """Set the CPU and bandwidth limits for compacting `log_bytes` of log.

        Beyond twice `compaction_log_bytes`, both limits rise in proportion to `log_bytes`.
        """
        urgency = max(1.0, log_bytes / (2 * config.compaction_log_bytes))
        self.duty = min(1.0, config.compaction_duty * urgency)
        self.bytes_per_s = config.compaction_bytes_per_s * urgency
        self._written = 0

    def pause_s(self, worked_s: float, written: int) -> float:
        """Return the pause after `worked_s` of CPU time. `written` is the total bytes so far."""
        fresh, self._written = written - self._written, written
        return max(worked_s * (1.0 / self.duty - 1.0), fresh / self.bytes_per_s)


class Housekeeping(StorageJobRunner):
    """A housekeeper with its own thread.

    - Jobs run in order, during the pauses of a compaction.
    """

    def __init__(
        self,
        store: LogStore,
        writer: StorageWriter,
        config: StorageConfig,
        wake: Callable[[], None],
        on_error: Callable[[BaseException], None],
        *,
        in_memory: bool = False,
    ) -> None:
        """Start the thread. `wake` and `on_error` are called from it.

        With `in_memory`, jobs run inline until the first compaction starts the thread.
        """
        super().__init__(store, wake, writer.paused)
        self._config, self._on_error = config, on_error
        self._jobs: native.SimpleQueue[tuple[Task, Then] | None] = native.SimpleQueue()
        self._pace = Pace(config, 0)
        self._step_at = 0.0
        self._has_warned_of_space = False
        self._thread = native.new_thread(self._run, "folkmoot-housekeeping")
        self._has_begun = not in_memory
        if self._has_begun:
            self._thread.start()

    def post(self, job: Task, then: Then) -> None:
        """Queue a task for the thread, or run the task inline if the thread has not started.

        With in-memory storage, the first compaction starts the thread.
        """
        if not self._has_begun and isinstance(job, Frozen):
            self._has_begun = True
            self._thread.start()
        if self._has_begun:
            self._jobs.put((job, then))
        else:
            self.start(job, then)

    def close(self) -> None:
        """Run the queued jobs, abandon any compaction, and end the thread."""
        if self._has_begun:
            self._jobs.put(None)
            self._thread.join()

    def _run(self) -> None:
        try:
            for task, then in iter(self._next_task, None):
                self.start(task, then)
                if isinstance(task, Frozen) and self.compaction is not None:
                    self._pace, self._step_at = Pace(self._config, self.compaction.log_bytes), 0.0
            self.abandon()
        except BaseException as error:  # noqa: BLE001 - any failure here must stop the server
            self._on_error(error)

    def _next_task(self) -> tuple[Task, Then] | None:
        """Wait for the next task, and advance any compaction meanwhile. Return None on close."""
        while self.compaction is not None:
            pause_s = 0.0 if self.is_hurried else max(self._step_at - time.monotonic(), 0.0)
            with suppress(queue.Empty):
                return self._jobs.get(timeout=pause_s)
            self._work()
        return self._jobs.get()

    def _work(self) -> None:
        begun_s = time.thread_time()
        self.step(lambda: time.thread_time() - begun_s >= _STEP_S)
        pause_s = self._pace.pause_s(time.thread_time() - begun_s, self.written_bytes)
        self._step_at = time.monotonic() + pause_s
        while self.phase in ("install", "finish"):
            self.step()

    def install(self, compaction: Compaction) -> None:
        """Install the snapshot. Warn if a state machine superseded an item that was not live."""
        super().install(compaction)
        self._has_warned_of_space = False
        if compaction.already_dead:
            log.warning(
                "machines have superseded %d items that were not live: a custom machine supersedes "
                "an item twice, or one that it never retained",
                compaction.already_dead,
            )

    def abandon(self, cause: StorageFull | None = None, /) -> None:
        """Abandon the compaction. Warn about a full disk only once until a compaction succeeds."""
        if cause is not None and not self._has_warned_of_space:
            self._has_warned_of_space = True
            log.warning(
                "a compaction was abandoned, so the log grows: %s. It is retried "
                "automatically; free disk space if `folkmoot status` keeps showing a low disk",
                cause,
            )
        super().abandon(cause)
