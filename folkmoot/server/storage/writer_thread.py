"""The thread that writes and syncs the log, so that the server's event loop need not block.

Writes that arrive during one sync are combined into the next (group commit), without any timer.
When the writer is idle, the server may instead write inline, on its own thread, because the
handover between threads costs more than a fast sync. The server makes that choice, using `idle` and
`sync_ewma_s`.

The server's loop calls `submit`, `write_inline` and `close`, all from one thread. The callbacks run
on the worker's thread, so they must only queue their result and wake the loop.

A failure on the worker ends the thread and calls `on_error` once. After any failure, later writes
raise StorageError, and writes that were not yet reported as durable must not be acknowledged.
"""

from __future__ import annotations

import contextlib
import queue
import time
from collections import deque
from collections.abc import Callable, Iterator, Sequence

from folkmoot.core import lazy_attrs
from folkmoot.core.diagnostics.status import SyncStatus
from folkmoot.core.errors import StorageError
from folkmoot.core.protocol.log_write import Write
from folkmoot.core.util.recent import RecentValues
from folkmoot.runtime import native
from folkmoot.server.storage.log_store import LogStore

_EWMA_WEIGHT = 1 / 8
_SYNC_SAMPLES = 15
_SLOW_SYNC_S = 0.02
"""A sync this slow is reported for minutes. Faster ones only count among the latest samples."""
_IDLE_S = 1.0
"""After this long without a write the log is synced, and gets a mark that it is durable."""


@lazy_attrs.frozen
class _Probe:
    sync: Callable[[], None]


class _Sentinel:
    """A sentinel job that wakes or stops the worker."""


_WAKE = _Sentinel()
_STOP = _Sentinel()
_Job = Sequence[Write] | _Probe | _Sentinel


class StorageWriter:
    """Runs a LogStore's writes on a worker thread.

    Invariants:
    - Only the thread that holds `_lock` writes to the store.
    - Writes become durable in the order of submission.
    - `on_durable(number, elapsed_s)` is called once per group, with increasing write numbers. It is
      not called for inline writes.
    """

    def __init__(
        self,
        store: LogStore,
        on_durable: Callable[[int, float], None],
        on_error: Callable[[BaseException], None],
        *,
        clock: Callable[[], float] = time.perf_counter,
        idle_s: float = _IDLE_S,
    ) -> None:
        """Start the thread."""
        self._store = store
        self._on_durable = on_durable
        self._on_error = on_error
        self._clock = clock
        self._idle_s = idle_s
        self._jobs: native.SimpleQueue[_Job] = native.SimpleQueue()
        self._lock = native.Lock()
        self._submitted = 0  # changed by the server's thread only
        self._finished = 0  # changed by the worker only
        self._has_idle_timeout = False  # whether the waiting worker will wake by itself
        self._wake_queued = False  # a `_WAKE` job is already queued
        self._failure: BaseException | None = None
        self._closed = False
        self.sync_ewma_s = 0.0
        """Exponentially weighted time of one write with its sync; 0 before the first."""
        self._syncs_s = deque[float](maxlen=_SYNC_SAMPLES)
        self._slow_syncs_s = RecentValues(max)
        self._commit_since: float | None = None
        """When the present write began, on either thread."""
        self._worker_since: float | None = None
        """When the worker began its present job, which includes waiting for `_lock`."""
        self.groups = 0
        self.writes = 0
        """The number of synced writes, including inline ones. `groups` counts their commits."""
        self._thread = native.new_thread(self._run, "folkmoot-storage")
        self._start()

    def _start(self) -> None:
        self._thread.start()

    @property
    def idle(self) -> bool:
        """Whether no disk work is pending, so that `write_inline` would start immediately."""
        return self._submitted == self._finished and not self._lock.locked()

    @property
    def stalled_s(self) -> float:
        """How long the present disk operation has taken, or 0. Safe in any thread."""
        began = [one for one in (self._commit_since, self._worker_since) if one is not None]
        return max(self._clock() - min(began), 0.0) if began else 0.0

    def status(self) -> SyncStatus:
        """Return the disk's timings for the server's status."""
        syncs_s = sorted(self._syncs_s) or [0.0]
        slowest_s = max(syncs_s[-1], self._slow_syncs_s.result(self._clock()))
        return {
            "sync_ewma_ms": round(1000 * self.sync_ewma_s, 3),
            "sync_ms": round(1000 * syncs_s[(len(syncs_s) - 1) // 2], 3),
            "slowest_sync_ms": round(1000 * slowest_s, 3),
            "stalled_s": round(self.stalled_s, 3),
        }

    def submit_probe(self, sync: Callable[[], None]) -> None:
        """Have the worker time `sync`, which must not touch the log. Safe in any thread."""
        self._jobs.put(_Probe(sync))

    def submit(self, writes: Sequence[Write]) -> None:
        """Queue writes for the worker, which calls `on_durable` once they are durable."""
        self._check_alive()
        self._submitted += 1
        self._jobs.put(writes)

    def write_inline(self, writes: Sequence[Write], *, sync: bool = True) -> int:
        """Write on the calling thread. Return the highest write number that may be acknowledged.

        No submitted write may be pending, because this one would overtake it.
        """
        if self._failure is not None or self._closed:
            self._check_alive()
        assert self._submitted == self._finished, (
            f"{self._submitted - self._finished} jobs wait: an inline write would overtake them"
        )
        try:
            with self._lock:
                number = self._commit(writes) if sync else self._store.write_tail(writes)
        except BaseException as error:
            self._failure = error
            raise
        if not self._wake_queued and (self._store.wants_prepare or not self._has_idle_timeout):
            self._wake_queued = True
            self._jobs.put(_WAKE)
        return number

    @contextlib.contextmanager
    def paused(self) -> Iterator[None]:
        """Keep other threads from writing, so that the caller's thread may change the store."""
        with self._lock:
            yield

    def close(self) -> None:
        """Finish everything that was submitted, then end the thread. The store stays open."""
        if not self._closed:
            self._closed = True
            self._jobs.put(_STOP)
        self._thread.join()

    def _check_alive(self) -> None:
        if self._failure is not None:
            if isinstance(self._failure, StorageError):
                raise self._failure
            raise StorageError(f"the storage stopped: {self._failure!r}") from self._failure
        if self._closed:
            raise StorageError("the storage's worker was closed")

    def _commit(self, writes: Sequence[Write]) -> int:
        started_s = self._commit_since = self._clock()
        try:
            number = self._store.commit(writes)
        finally:
            self._commit_since = None
        elapsed_s = self._clock() - started_s
        self._syncs_s.append(elapsed_s)
        if elapsed_s >= _SLOW_SYNC_S:
            self._slow_syncs_s.add(elapsed_s, started_s + elapsed_s)
        if self.sync_ewma_s:
            elapsed_s = self.sync_ewma_s + (elapsed_s - self.sync_ewma_s) * _EWMA_WEIGHT
        self.sync_ewma_s = elapsed_s
        self.groups += 1
        self.writes += len(writes)
        return number

    def _probe(self, probe: _Probe) -> None:
        # The lock keeps the event loop from syncing inline on a disk that is not responding.
        # An error is a response, and only a failed write to the log stops the server.
        with self._lock, contextlib.suppress(OSError):
            started_s = self._clock()
            probe.sync()
            ended_s = self._clock()
            self._syncs_s.append(ended_s - started_s)
            self._slow_syncs_s.add(ended_s - started_s, ended_s)

    def _run(self) -> None:
        try:
            while self._run_once():
                pass
        except BaseException as error:  # noqa: BLE001 - every failure must reach the server
            self._failure = error
            self._on_error(error)

    def _run_once(self) -> bool:
        """Commit all waiting writes as one group. Return False to end the thread."""
        self._worker_since = None
        jobs = self._gather()
        started_s = self._worker_since = self._clock()
        groups = [job for job in jobs if not isinstance(job, _Probe | _Sentinel)]
        if groups:
            with self._lock:
                number = self._commit([write for group in groups for write in group])
            # Count these as finished first, because the server may react with an inline write.
            self._finished += len(groups)
            self._on_durable(number, self._clock() - started_s)
        elif isinstance(probe := jobs[0] if jobs else None, _Probe):
            self._probe(probe)
        if _STOP in jobs:
            return False
        if self._store.wants_prepare:
            with self._lock:
                self._store.prepare()
        return True

    def _gather(self) -> list[_Job]:
        """Take all queued jobs. Wait for the first one unless preallocation is due."""
        jobs: list[_Job] = []
        if not self._store.wants_prepare:
            first = self._wait()
            if first is not None:
                jobs.append(first)
        while True:
            try:
                jobs.append(self._jobs.get_nowait())
            except queue.Empty:
                self._wake_queued = False
                return jobs

    def _wait(self) -> _Job | None:
        """Wait for a job. After `idle_s` without writes, sync and mark the log.

        Returns None if preallocation has become due in the meantime.
        """
        store = self._store
        while True:
            # Clear the flag first, so that an inline write during the check wakes this thread.
            self._has_idle_timeout = False
            self._has_idle_timeout = store.wants_mark or store.durable_index < store.last_index
            seen = self.groups, store.last_index
            try:
                return self._jobs.get(timeout=self._idle_s if self._has_idle_timeout else None)
            except queue.Empty:
                self._worker_since = self._clock()
                with self._lock:
                    if seen == (self.groups, store.last_index):
                        store.sync()
                        store.mark()
                    self._worker_since = None
                    if self._store.wants_prepare:
                        return None


class InstantWriter(StorageWriter):
    """A writer without a thread, for in-memory storage, whose writes never block."""

    def _start(self) -> None: ...

    @property
    def idle(self) -> bool:
        """Always true, because writes are never queued."""
        return True

    def submit(self, writes: Sequence[Write]) -> None:
        """Write at once."""
        self._on_durable(self.write_inline(writes), 0.0)

    def write_inline(self, writes: Sequence[Write], *, sync: bool = True) -> int:
        """Write, and then do one step of preallocating the next segment if that is due."""
        self._wake_queued = True
        number = super().write_inline(writes, sync=sync)
        if self._store.wants_prepare:
            with self._lock:
                self._store.prepare()
        return number

    def close(self) -> None:
        """Reject further writes."""
        self._closed = True
