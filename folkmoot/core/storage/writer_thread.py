"""The storage's one thread: everything that waits becomes one write and one sync.

What it is: the place where a durable log meets a server that must not wait for it. What it is not:
no event loop and no policy. When to sync inline is the server's decision; it finds here what it
needs for it.

The server's loop calls `submit`, `write_inline` and `close`, all from one thread. The callbacks run
on the worker's thread, so they must only queue their result and wake the loop.

GROUP COMMIT is natural: while one sync runs, writes gather; the next sync takes them all. Nothing
waits for a timer. INLINE (performance.md's "adaptive sync"): when nothing is under way, handing a
write to another thread and being woken by it costs more than a fast sync itself.

A failure ends the thread: `on_error` is called once, and every later call raises the same error.
Nothing that was submitted and not reported durable may be acknowledged then, whatever became of it.
"""

from __future__ import annotations

import contextlib
import queue
import time
from collections import deque
from collections.abc import Callable, Iterator, Sequence

from folkmoot.core import lazy_attrs
from folkmoot.core.errors import StorageError
from folkmoot.core.protocol.log_write import Write
from folkmoot.core.runtime import native
from folkmoot.core.storage.log_store import LogStore
from folkmoot.core.util.recent import RecentValues

_EWMA_WEIGHT = 1 / 8
_SYNC_SAMPLES = 15
_SLOW_SYNC_S = 0.02
"""A sync that takes this long is remembered for minutes, and others only as samples."""
_IDLE_S = 1.0
"""After this long without a write the log is synced, and gets a mark that it is durable."""


@lazy_attrs.frozen
class _Probe:
    sync: Callable[[], None]


class _Token:
    """A job without content: wake up and look around, or stop."""


_WAKE = _Token()
_STOP = _Token()
_Job = Sequence[Write] | _Probe | _Token


class StorageWriter:
    """One worker thread around a LogStore.

    Invariants:
    - the store is written by one thread at a time, which holds `_lock`;
    - writes become durable in the order in which they were handed in;
    - `on_durable(number, elapsed_s)` comes once per group, with rising numbers; never for a write
      that was done inline.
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
        self._watching = False  # the worker will look around by itself before long
        self._woken = False  # it was told to look around at once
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
        """Writes and the groups that they were synced in, inline ones among them."""
        self._thread = native.new_thread(self._run, "folkmoot-storage")
        self._start()

    def _start(self) -> None:
        self._thread.start()

    @property
    def idle(self) -> bool:
        """Say whether nothing is under way, so that `write_inline` does not wait."""
        return self._submitted == self._finished and not self._lock.locked()

    @property
    def stalled_s(self) -> float:
        """How long the present disk operation has taken, or 0. Safe in any thread."""
        began = [one for one in (self._commit_since, self._worker_since) if one is not None]
        return max(self._clock() - min(began), 0.0) if began else 0.0

    def status(self) -> dict[str, float]:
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
        """Hand writes to the worker; `on_durable` tells when they are durable."""
        self._check_alive()
        self._submitted += 1
        self._jobs.put(writes)

    def write_inline(self, writes: Sequence[Write], *, sync: bool = True) -> int:
        """Write here and now; return the highest number that may be acknowledged.

        Nothing may be under way: it would be overtaken.
        """
        if self._failure is not None or self._closed:
            self._check_alive()
        waiting = self._submitted - self._finished
        assert waiting == 0, f"{waiting} jobs wait: an inline write would overtake them"
        try:
            with self._lock:
                number = self._commit(writes) if sync else self._store.write_tail(writes)
        except BaseException as error:
            self._failure = error
            raise
        if not self._woken and (self._store.wants_prepare or not self._watching):
            self._woken = True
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
            while self._turn():
                pass
        except BaseException as error:  # noqa: BLE001 - the server must hear of whatever ended us
            self._failure = error
            self._on_error(error)

    def _turn(self) -> bool:
        """Commit all waiting writes as one group. Return False to end the thread."""
        self._worker_since = None
        jobs = self._gather()
        started_s = self._worker_since = self._clock()
        groups = [job for job in jobs if not isinstance(job, _Probe | _Token)]
        if groups:
            with self._lock:
                number = self._commit([write for group in groups for write in group])
            # Finished before it is said: who hears it may write inline at once.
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
        """Wait for a job, unless there is something to do, and take all that wait."""
        jobs: list[_Job] = []
        if not self._store.wants_prepare:
            first = self._wait()
            if first is not None:
                jobs.append(first)
        while True:
            try:
                jobs.append(self._jobs.get_nowait())
            except queue.Empty:
                self._woken = False
                return jobs

    def _wait(self) -> _Job | None:
        """Wait for a job; after a quiet while, mark the log and then wait without waking up."""
        store = self._store
        while True:
            self._watching = False  # first, so that a write during the next line wakes this thread
            self._watching = store.wants_mark or store.durable_index < store.last_index
            seen = self.groups, store.last_index
            try:
                return self._jobs.get(timeout=self._idle_s if self._watching else None)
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
    """The same without a thread, for a disk in memory: nobody has to wait for that."""

    def _start(self) -> None: ...

    @property
    def idle(self) -> bool:
        """It always is."""
        return True

    def submit(self, writes: Sequence[Write]) -> None:
        """Write at once."""
        self._on_durable(self.write_inline(writes), 0.0)

    def write_inline(self, writes: Sequence[Write], *, sync: bool = True) -> int:
        """Write, and make the next segment where it is time for that."""
        self._woken = True
        number = super().write_inline(writes, sync=sync)
        if self._store.wants_prepare:
            with self._lock:
                self._store.prepare()
        return number

    def close(self) -> None:
        """Take nothing more."""
        self._closed = True
