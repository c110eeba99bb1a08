"""The base class of the blocking API's callbacks, campaigns, workers and schedulers.

It runs the work in a thread, decides which processes run it after a fork or under a development
server's reloader, and lets the pytest plugin suspend it between tests.
"""

from __future__ import annotations

import inspect
import math
import os
import sys
import traceback
from collections.abc import Awaitable, Callable
from enum import Enum
from functools import partial
from typing import Any, Generic, NamedTuple, TypeVar
from weakref import WeakKeyDictionary

from folkmoot.api.surroundings import REDIRECTION
from folkmoot.client.background import BackgroundRetry, report_end
from folkmoot.core.errors import FolkmootError, UsageError
from folkmoot.primitives.watching.callbacks import Loop
from folkmoot.runtime import native
from folkmoot.runtime.loggers import client as logger
from folkmoot.runtime.reloader import is_reloader_parent
from folkmoot.runtime.system.processes import at_fork
from folkmoot.sync import grace, uvicorn_check
from folkmoot.sync.cluster import ClusterBase
from folkmoot.sync.runtime import thread
from folkmoot.sync.runtime.host_detection import detect_host
from folkmoot.sync.runtime.lost import Lost
from folkmoot.sync.runtime.process import ON_START, Process, this_process
from folkmoot.sync.workers.preloading import after_uwsgi_fork, is_server_master

L = TypeVar("L", bound=Loop)
AfterFork = Enum("AfterFork", ["NOTHING", "WARN", "RESTART"])

_POLL_S = 0.25
_FORK = {"folkmoot_event": "fork"}
_NOT_INHERITED = (
    "%r was registered before a fork, and does not run in the child, process %d: call "
    "restart_after_fork() on its handle, or restart_after_fork(False) if that is intended"
)
_DEFERRED = (
    "%r %ss only when process %d first uses a cluster, because gevent has yet to patch it: "
    "call gevent.monkey.patch_all() at the top of the application to %s it at once"
)


class ProcessPolicy(NamedTuple):
    """Says which processes run one kind of background work, such as campaigns or callbacks."""

    in_master: bool
    """Whether the work may run in the master process of gunicorn or uWSGI. If not, starting the
    work there starts it in each of the server's workers instead.
    """
    in_reloader: bool
    after_fork: AfterFork
    """Whether a forked child restarts work that ran in its parent, warns, or does nothing."""

    def allows_this_process(self) -> bool:
        """Return False in a web server's master or a reloader's parent that the policy excludes."""
        is_barred = not self.in_master and is_server_master()
        return not is_barred and (self.in_reloader or not is_reloader_parent())


CAMPAIGN = ProcessPolicy(in_master=False, in_reloader=False, after_fork=AfterFork.NOTHING)
WORKER = ProcessPolicy(in_master=False, in_reloader=False, after_fork=AfterFork.NOTHING)
CALLBACK = ProcessPolicy(in_master=True, in_reloader=True, after_fork=AfterFork.WARN)
SCHEDULER = ProcessPolicy(in_master=True, in_reloader=False, after_fork=AfterFork.NOTHING)

REGISTRY: WeakKeyDictionary[Background[Any], Background[Any] | None] = WeakKeyDictionary()
"""All `Background` objects, as weak keys. The value is the object itself if a forked child may have
to start the work or warn that it does not run there, and otherwise None. That strong reference
keeps the object alive.
"""


class Run(NamedTuple, Generic[L]):
    """One process's run of background work: its state, and an event that is set when it has
    ended.
    """

    loop: L
    finished: Lost


class Background(Generic[L]):
    """Base class of work that has one daemon thread, or greenlet, in each process that runs it."""

    _policy: ProcessPolicy
    _thread_name: str

    def __init__(self, cluster: ClusterBase) -> None:
        self._cluster = cluster
        self._runs: dict[Process, Run[L]] = {}
        """The state of the work in each process that has started it. A forked child keeps its
        parent's entry, but never stops or resumes it.
        """
        self._is_closed = False
        self._outlives_test = REDIRECTION.address is None or _is_called_by("importlib._bootstrap")
        REGISTRY[self] = None

    def _new_loop(self) -> L:
        """Create the work's state for this process. Called in the thread that starts the work."""
        raise NotImplementedError

    def _work(self, loop: L) -> None:
        """Do the work in its own thread, once the cluster has started."""
        raise NotImplementedError

    def _ended(self, loop: L) -> None:
        """Clean up after the work has ended, or has failed to start."""
        _interrupt(loop)

    @property
    def _run(self) -> Run[L] | None:
        return self._runs.get(this_process())

    def _ensure_started(self, loop: L | None = None) -> L | None:
        """Start the work in this process if necessary, and return the state of its run.

        Returns None if the work has not started here, and is closed or barred from this process by
        its policy.
        """
        if self._run is None and not self._is_closed and self._policy.allows_this_process():
            new = Run(loop or self._new_loop(), Lost())
            # Another thread may have started the work since the check above.
            if self._runs.setdefault(process := this_process(), new) is new:
                REGISTRY[self] = None
                if self._policy.after_fork is not AfterFork.NOTHING:
                    self._watch_forks(may_start=False)
                check = self._prepare_exit(new.loop)
                if not start_thread(partial(self._main, process, new, check), self._thread_name):
                    self._end_unstarted(new)
        return run.loop if (run := self._run) else None

    def _prepare_exit(self, loop: L) -> Callable[[], Awaitable[None]] | None:
        """Arrange for a worker's running jobs to get their grace period at exit.

        For a worker or campaign that the application does not appear to close itself, return a
        check that warns if uvicorn will skip the exit handlers.
        """
        if self._policy is WORKER:
            grace.prepare()
        if self._policy in (WORKER, CAMPAIGN) and uvicorn_check.applies_to_caller():
            return partial(uvicorn_check.warn_if_served, loop)
        return None

    def _end_unstarted(self, run: Run[L]) -> None:
        loop = run.loop
        error = RuntimeError("cannot start a thread: raise the process's thread or memory limit")
        logger.error("%s has ended: %s", loop.title, error)
        loop.error, loop.is_closed = error, True
        self._ended(loop)
        run.finished.set()

    def _start(self) -> None:
        """Start the work in this process, unless the work is closed.

        If the policy excludes this process and web servers' masters (`in_master` is false), arrange
        to start the work in each forked child instead.
        """
        if not (
            self._ensure_started() or self._is_closed or self._policy.in_master or REGISTRY[self]
        ):
            self._watch_forks(may_start=True)
            after_uwsgi_fork(partial(self._after_fork, can_start=True))

    def _stop(self) -> Run[L] | None:
        """Close the work without waiting, and return this process's run, if any. Idempotent."""
        self._is_closed, REGISTRY[self] = True, None
        if run := self._run:
            _interrupt(run.loop)
        return run

    def _suspend(self) -> tuple[Run[L] | None, Callable[[], None]]:
        """Stop the work without a grace period, to isolate a test.

        Returns this process's run, if any, and a function that restores the work in the cluster's
        next session.
        """
        if self._run is not None:
            self._run.loop.grace_s = 0.0
        was_closed, run = self._is_closed, self._stop()

        def restore() -> None:
            if not was_closed:
                self._runs.pop(this_process(), None)
                self._is_closed = False
                if run is not None:
                    self._start()

        return run, restore

    def _watch_forks(self, *, may_start: bool) -> None:
        # A fork hook that starts threads must run after the hooks that close the parent's files and
        # sockets. Hooks run in order of registration and cannot be removed, so if the work may
        # start in a child, register a new hook. Only the latest one, named by `_latest_hook`, takes
        # effect.
        REGISTRY[self] = self
        if may_start or not _latest_hook:
            _latest_hook[:] = [hook := object()]
            at_fork(after_in_child=partial(_forked, hook))

    def _after_fork(self, *, can_start: bool) -> None:
        if self._run is not None:
            return
        if self._runs and self._policy.after_fork is not AfterFork.RESTART:
            REGISTRY[self] = None
            if self._policy.after_fork is AfterFork.WARN:
                logger.warning(_NOT_INHERITED, self, os.getpid(), extra=_FORK)
        elif not can_start:
            verb = "restart" if self._runs else "start"
            logger.warning(_DEFERRED, self, verb, os.getpid(), verb, extra=_FORK)
        else:
            try:
                self._ensure_started()
            except UsageError as error:
                REGISTRY[self] = None
                logger.error("%r cannot start: %s", self, error)

    def _main(
        self, process: object, run: Run[L], check: Callable[[], Awaitable[None]] | None
    ) -> None:
        if process is not this_process():
            return  # a fork has inherited this greenlet before it began
        loop = run.loop
        loop.calls.begin()
        try:
            if _start_cluster(self._cluster, loop):
                if check is not None:
                    thread.run_later(check)
                self._work(loop)
        except BaseException as error:
            if process is this_process() and loop.error is None:
                session = self._cluster._session  # noqa: SLF001 - `session()` can raise in a fork
                loop.error = report_end(session.cluster.client, loop.title, error)
            if not isinstance(error, Exception):
                raise
        finally:
            # Skip the cleanup in a child that the work itself has forked.
            if process is this_process():
                self._ended(loop)
                run.finished.set()


def registered() -> list[Background[Any]]:
    """Return all `Background` objects, oldest first. Safe while other threads create more."""
    return [work for reference in REGISTRY.keyrefs() if (work := reference())]


def start_thread(function: Callable[[], object], name: str) -> bool:
    """Start a function in a daemon thread, or in a greenlet under gevent.

    Returns False if the system refuses to start a thread.
    """
    process = this_process()
    # `process.host` is chosen only when the event loop starts. Until then, as just after a fork,
    # detect here whether this process uses greenlets.
    host = process.host if process.thread else detect_host()
    return host.starter(function, name)() is not False


def _interrupt(loop: Loop) -> None:
    async def stop() -> None:
        loop.stop()

    # Set the flag here too, because `run_later` does nothing if the event loop has not started.
    loop.is_closed = True
    thread.run_later(stop)


def _start_cluster(cluster: ClusterBase, loop: Loop) -> bool:
    """Start a cluster, retrying temporary errors. Return False if the work is stopped first."""
    retry = BackgroundRetry(cluster.session().cluster.client, f"{loop.title} cannot start")
    while not loop.is_over():
        try:
            cluster.start()
        except FolkmootError as error:
            delay_s = retry.delay_after(error)
        else:
            return True
        for _ in range(max(1, math.ceil(delay_s / _POLL_S))):
            Lost().wait(_POLL_S)  # a sleep that also suits greenlets
            # Another thread may have started or closed the cluster during the sleep.
            session = cluster.session()
            if loop.is_over() or session.is_started or session.is_closed:
                break
    return False


def _is_called_by(*modules: str) -> bool:
    frames = traceback.walk_stack(inspect.currentframe())
    return any(frame.f_globals.get("__name__") in modules for frame, _ in frames)


def _forked(hook: object) -> None:
    # Start no work in a child of `subprocess`, which is about to call `exec`. That module runs the
    # fork hooks if `preexec_fn` is given, or under gevent.
    if hook in _latest_hook and not _is_called_by("subprocess", "gevent.subprocess"):
        # gunicorn's gevent worker monkey-patches the process after the fork, which fails once our
        # event loop's thread has started. Defer the work in that case, unless the patches are
        # already applied.
        will_patch = "gunicorn.workers.ggevent" in sys.modules
        _notify(can_start=not will_patch or native.gevent_patches("threading"))


def _notify(*, can_start: bool = True) -> None:
    # Take the lock, because two threads can be here at once: the thread of restarted work starts
    # the event loop, which calls this function again through `ON_START`.
    with this_process().lock:
        for work in filter(REGISTRY.get, registered()):
            work._after_fork(can_start=can_start)  # noqa: SLF001


_latest_hook: list[object] = []
# Also handle inherited work when a process starts its event loop. This covers work that the fork
# hook deferred, and uWSGI, which forks without running Python's hooks.
ON_START.append(_notify)
