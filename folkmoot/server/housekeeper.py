"""Sequences compaction steps and storage jobs, for both the server and the simulator."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, nullcontext
from typing import Any, Literal

from folkmoot.core.errors import StorageCorrupt, StorageError, StorageFull
from folkmoot.core.protocol.snapshot_data import Frozen
from folkmoot.core.replica.maintenance.rescue import PastUnavailable
from folkmoot.core.snapshot.jobs import Job
from folkmoot.runtime.loggers import server as log
from folkmoot.server.storage.damage import COMPACTION
from folkmoot.server.storage.log_store import LogStore
from folkmoot.server.storage.snapshots.compaction import Compaction, merged

Then = Callable[[Any], None]
Task = Job | Frozen | None
"""A storage job to run, a frozen state to write as a snapshot, or None to abandon the current
compaction.
"""


class StorageJobRunner(ABC):
    """Runs jobs and one compaction at a time. A subclass decides when to call `start` and `step`.

    A full disk or a damaged file only abandons the compaction, which is retried later. Other
    storage errors propagate and stop the server.
    """

    checks_space = True
    """Whether a compaction stops before it takes the space reserved for the log."""

    def __init__(
        self,
        store: LogStore,
        wake: Callable[[], None],
        pause_writer: Callable[[], AbstractContextManager[None]] = nullcontext,
    ) -> None:
        self.store, self._wake, self._pause_writer = store, wake, pause_writer
        self.done: deque[tuple[Then, object]] = deque()
        self.frozen: list[Frozen] = []
        """Changes that no snapshot holds yet, including those of abandoned compactions."""
        self.compaction: Compaction | None = None
        self.phase: Literal["idle", "write", "install", "finish"] = "idle"
        self.written_bytes = 0
        self.is_hurried = False
        """Whether the server is waiting for the compaction in order to start or stop. If so, the
        compaction runs without its usual pauses.
        """
        self._has_lost_past = False
        self._steps: Iterator[int] = iter(())
        self._compacted: Then = lambda _: None

    @abstractmethod
    def post(self, job: Task, then: Then) -> None:
        """Queue a task for `start`. `take_done` passes its result to `then`."""

    def compact(self, frozen: Frozen, then: Then) -> None:
        """Queue a compaction. Its result is the size of the saved state, or None if abandoned."""
        self.post(frozen, then)

    def stop_compaction(self, then: Then) -> None:
        """Queue a request to abandon the current compaction."""
        self.post(None, then)

    def take_done(self) -> None:
        """Pass each finished task's result to its callback. Called on the server's loop."""
        while self.done:
            then, result = self.done.popleft()
            then(result)

    def start(self, task: Task, then: Then) -> None:
        """Run a job to its end, or begin or abandon a compaction."""
        assert self.phase != "finish", "a task between the install and the end of a compaction"
        store = self.store
        if task is None:
            self.abandon()
            self._deliver(then, None)
        elif isinstance(task, Frozen):
            assert self.compaction is None, f"a compaction to {task.index} during another"
            self.frozen = [merged([*self.frozen, task], store.compaction.index)]
            check = store.check_compaction if self.checks_space else None
            self.compaction = store.compact(self.frozen, check)
            self._steps, self._compacted, self.phase = self.compaction.steps(), then, "write"
        else:
            with self._pause_writer() if task.exclusive else nullcontext():
                result = task.run(store)
            self._deliver(then, result)

    def step(self, should_pause: Callable[[], bool] = lambda: True) -> None:
        """Advance the compaction to its next phase, or until `should_pause` interrupts writing."""
        assert self.compaction is not None, "no compaction is running"
        try:
            if self.phase == "write":
                self._write(should_pause)
            elif self.phase == "install":
                self.install(self.compaction)
            else:
                self.finish(self.store.snapshot.state_bytes)
        except StorageFull as error:
            self.abandon(error)

    def _write(self, should_pause: Callable[[], bool]) -> None:
        if self.checks_space:
            self.store.space().check_compaction()
        try:
            with self.store.damage.reading(COMPACTION):
                for written_bytes in self._steps:
                    self.written_bytes = written_bytes
                    if should_pause():
                        return
        except StorageCorrupt:
            self.abandon()
        else:
            self.phase = "install"

    def install(self, compaction: Compaction) -> None:
        """Make the written files the store's snapshot."""
        self._extend_past(compaction.index)
        with self._pause_writer():
            self.store.install(compaction)
        self.frozen, self.phase = [], "finish"
        # The replaced files count as free space until `finish`. Those that the past keeps must not
        # cause a shortage then.
        try:
            self.store.shrink_past()
        except StorageError as error:
            log.warning("%s", PastUnavailable(str(error)))

    def _extend_past(self, index: int) -> None:
        """Keep the log up to `index` in the rescue folder, if earlier states are being kept.

        The server can run without those states, so a failure is only logged.
        """
        try:
            self.store.extend_past(index)
        except StorageError as error:
            if not self._has_lost_past:
                log.warning("%s", PastUnavailable(str(error)))
            self._has_lost_past = True
        else:
            self._has_lost_past = False

    def abandon(self, _cause: StorageFull | None = None, /) -> None:
        """Abandon any running compaction. Its changes stay in `frozen` for the next compaction."""
        if self.compaction is not None:
            self.compaction.abandon()
            self.finish(None)

    def finish(self, state_bytes: int | None) -> None:
        """Delete the files that are no longer needed, and report the compaction's result."""
        self.compaction, self.phase = None, "idle"
        self.store.sweep()
        self._deliver(self._compacted, state_bytes)

    def _deliver(self, then: Then, result: object) -> None:
        self.done.append((then, result))
        self._wake()
