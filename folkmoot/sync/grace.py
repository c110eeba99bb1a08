"""Gives running jobs their grace period at exit, while the interpreter still works.

When the main thread ends, Python shuts executors down, waits for the non-daemon threads, and calls
the exit handlers. Jobs need executors, often unknowingly, as in `async_to_sync`. So in a process
that has workers, a non-daemon thread takes over the first of those steps:

    1. It waits for the application's non-daemon threads, and briefly for executors' pending calls.
    2. It pauses the workers, and waits for their running jobs.
    3. It shuts the executors down.

The main thread cannot do this itself, because other threads may be waiting for it to end.

The workers stay paused during the exit handlers, since a job that started then could fail halfway.
They resume only if a handler appears to wait for a job. `shutdown.py` finally closes them.
"""

from __future__ import annotations

import atexit
import math
import threading
from contextlib import suppress
from functools import cache, partial

from folkmoot.core.errors import ClosedError
from folkmoot.primitives.grants.drain import wait_while
from folkmoot.primitives.messaging.worker_pool import Pool
from folkmoot.runtime import loggers, native, real_time
from folkmoot.sync import executors
from folkmoot.sync.cluster import worker_pools
from folkmoot.sync.runtime import thread
from folkmoot.sync.runtime.host import is_own_thread
from folkmoot.sync.runtime.process import Process, this_process

APPLICATION_WAIT_S = 10.0
"""How long the exit waits for executor calls, which may end only when their executor shuts down.
The application may live on in its threads, so after this time those are only named in a warning.
"""
RESUME_AFTER_PUT_S = 0.1
"""The delay before a paused worker resumes after an exit handler has enqueued a job for it. If the
handlers finish sooner, the job does not start.
"""
RESUME_AFTER_S = 3.0
"""Paused workers resume if the exit handlers run for this long, because a handler may be waiting
for a job that was enqueued earlier.
"""
UNLIMITED_GRACE_S = 60.0
"""The longest that a job with `grace=None` delays the exit handlers. There is a limit because the
job may itself be waiting for an exit handler.
"""

_LATE_THREADS = (
    "the main thread ended %g s ago, but workers and executors keep running until these threads "
    "end: %s. To exit, stop them or create them with daemon=True. To keep running without this "
    "warning, join them in the main thread"
)
_LATE_CALLS = (
    "the exit has waited %g s for executor calls in %s, so workers and executors take no new work. "
    "Python still waits for those calls: stop them, or wait for them, before the main thread ends"
)
_EXITING: set[Process] = set()
"""The processes that have started an `_Exit`. A forked child inherits its ancestors' entries."""


class _Exit:
    """One process's exit sequence: wait for the application, finish the jobs, and stop the
    executors.
    """

    def __init__(self) -> None:
        self._process = this_process()
        self._written: set[str] = set()
        self._is_finished = False

    def start(self) -> None:
        native.thread_or_greenlet(self._run, "folkmoot.sync grace", daemon=False).start()
        atexit.register(self._end_process_pools)  # the last to be registered runs first

    def _run(self) -> None:
        try:
            _wait_for_application()
            self._process.awaits_jobs = True
            with suppress(ClosedError):
                thread.run(self._finish_jobs, is_interruptible=False)
        finally:
            self._process.awaits_jobs, self._is_finished = False, True
            executors.shut_down(executors.PROCESSES, executors.THREADS)

    async def _finish_jobs(self) -> None:
        unlimited_until = real_time.monotonic() + UNLIMITED_GRACE_S
        await wait_while(partial(_pause_workers, unlimited_until), None)
        self._process.written_at_exit = self._written
        for pool in worker_pools():
            thread.run_later(partial(self._resume_when_needed, pool))

    async def _resume_when_needed(self, pool: Pool) -> None:
        due = real_time.monotonic() + RESUME_AFTER_S

        def is_needed() -> bool:
            if getattr(pool.source, "name", None) in self._written:
                return True
            # Resume after `RESUME_AFTER_S`, in case an exit handler is waiting for a job. The
            # exception is a worker that has given up on a job while non-daemon threads remain: that
            # job may be stuck in an executor's thread, which would explain the slow exit.
            return real_time.monotonic() >= due and not (pool.has_abandoned_jobs and _non_daemons())

        await wait_while(lambda: not (pool.is_closed or is_needed()), None)
        await real_time.sleep(RESUME_AFTER_PUT_S)
        if not pool.is_closed:
            pool.resume()

    def _end_process_pools(self) -> None:
        """Shut the process pools down if Ctrl-C cut the exit sequence short.

        multiprocessing's exit handler would otherwise wait for their idle children.
        """
        if not self._is_finished and this_process() is self._process:
            executors.shut_down(executors.PROCESSES)


@cache
def prepare() -> None:
    """Arrange for running jobs to get their grace period when this process or a fork exits."""
    executors.intercept_shutdown(_begin)


def _begin() -> bool:
    """Start the exit sequence once, if this process has workers.

    Returns whether the sequence has started, in which case it will shut the executors down itself.
    """
    process = this_process()
    if process not in _EXITING and worker_pools():
        # Starting a thread fails at the system's thread limit, and during exit in Python 3.12.0 to
        # 3.12.2.
        with suppress(RuntimeError):
            _Exit().start()
            _EXITING.add(process)
    return process in _EXITING


def _non_daemons() -> list[threading.Thread]:
    """Return the threads that Python waits for before it calls the exit handlers."""
    others = (one for one in threading.enumerate() if one is not threading.main_thread())
    return [one for one in others if not one.daemon and one.is_alive()]


def _application_threads() -> list[threading.Thread]:
    return [one for one in _non_daemons() if not (is_own_thread(one) or executors.owns(one))]


def _wait_for_application() -> None:
    warn_at, left_s = real_time.monotonic() + APPLICATION_WAIT_S, APPLICATION_WAIT_S
    while True:
        warn_at = _wait_for_threads(warn_at)
        if left_s > 0:
            left_s = _wait_for_calls(left_s)
        if not _application_threads():  # the calls may have started some
            return


def _wait_for_calls(timeout_s: float) -> float:
    """Wait for the executors' pending calls, and return the remaining time."""
    deadline = real_time.monotonic() + timeout_s
    if late := executors.wait_for_calls(list(filter(executors.owns, _non_daemons())), deadline):
        loggers.general.warning(_LATE_CALLS, APPLICATION_WAIT_S, _names(late))
    return deadline - real_time.monotonic()


def _wait_for_threads(warn_at: float) -> float:
    """Wait for the application's threads. Return when the warning is due: never, once logged."""
    while found := _application_threads():
        if real_time.monotonic() >= warn_at:
            loggers.general.warning(_LATE_THREADS, APPLICATION_WAIT_S, _names(found))
            warn_at = math.inf
        # Use a timeout, since this may turn out to be an executor's thread: an executor registers a
        # thread only after starting it.
        found[0].join(0.5)
    return warn_at


def _names(threads: list[threading.Thread]) -> str:
    return ", ".join(repr(one.name) for one in threads)


def _pause_workers(unlimited_until: float) -> bool:
    """Pause the workers, and return whether any still runs a job that the exit waits for."""
    for pool in (pools := worker_pools()):
        pool.pause()
    waits_for_all = real_time.monotonic() < unlimited_until
    return any(pool.is_busy and (waits_for_all or pool.grace_s < math.inf) for pool in pools)
