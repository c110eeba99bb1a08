"""Closes the sessions of `folkmoot.sync` when a process ends, with or without `atexit`."""

from __future__ import annotations

import atexit
import sys
import threading
import time
from functools import partial
from importlib import import_module
from typing import Any

import anyio

from folkmoot.primitives.grants.claim import Claim
from folkmoot.primitives.grants.drain import (
    CLOSE,
    EXIT,
    LEAVE_WITHIN_S,
    claims_among,
    drain,
    guards_of,
    wait_while,
)
from folkmoot.runtime import loggers, native, real_time
from folkmoot.runtime.backend import gather_results
from folkmoot.runtime.cancellation import shelter
from folkmoot.runtime.stacks import thread_stack
from folkmoot.sync.cluster import close_all, open_sessions, worker_pools
from folkmoot.sync.runtime.host import is_own_thread
from folkmoot.sync.runtime.log_thread import LOG_WITHIN_S
from folkmoot.sync.runtime.process import ON_START, Process, this_caller, this_process
from folkmoot.sync.runtime.thread import Call, run

END_WITHIN_S = 2.0
"""How long the exit waits for the sessions to close. Any that are still open then expire later."""
UNDO_WITHIN_S = 5.0
"""How long the exit waits for the effects of cancelled calls to be undone."""


def _end_with_multiprocessing() -> None:
    """Make a process pool's child close its sessions, although it ends without running `atexit`."""
    for package in ("multiprocessing", "billiard"):  # billiard is Celery's fork of multiprocessing
        if f"{package}.util" in sys.modules:
            # `import_module` waits if another thread is still importing the module.
            util: Any = import_module(f"{package}.util")
            if hasattr(util, "Finalize") and hasattr(util, "register_after_fork"):
                _finalize_with(util, package, this_process())
                # A forkserver's child clears its finalizers after it has loaded the main module, so
                # register ours again after that.
                util.register_after_fork(this_process(), partial(_finalize_with, util, package))


def _finalize_with(util: Any, package: str, process: Process) -> None:
    if process is this_process():
        util.Finalize(None, _end_in_worker, (package,), exitpriority=0)


def _end_in_worker(package: str) -> None:
    """Close the sessions from a multiprocessing finalizer, but only in a forked child.

    The main process and spawned children also run this finalizer, possibly before the application's
    exit handlers. They close their sessions later, when `atexit` calls `_end`.
    """
    module: Any = sys.modules[package]
    is_worker = module.current_process()._parent_pid is not None  # noqa: SLF001
    if is_worker and module.get_start_method(allow_none=True) != "spawn":
        _end_after_threads()


def _end_after_threads() -> None:
    """Close the sessions once all other non-daemon threads have ended.

    multiprocessing runs its finalizers before it joins those threads, and an executor's threads end
    only at that later step. Waiting here would deadlock, so a new thread waits instead.
    """

    def others() -> list[threading.Thread]:
        me = threading.current_thread()
        return [t for t in threading.enumerate() if t is not me and not t.daemon and t.is_alive()]

    def wait_and_end() -> None:
        while found := others():
            found[0].join()
        _end()

    if others():
        native.thread_or_greenlet(wait_and_end, "folkmoot.sync ends", daemon=False).start()
    else:
        _end()


def _end_with_last_thread() -> None:
    """If this process was forked from a non-main thread, stop our threads once no others run.

    Python never finalizes such a process. It lives until its last thread ends, daemon or not, so
    our threads must end after the application's.
    """

    def application_threads() -> list[threading.Thread]:
        return [
            thread
            for thread in threading.enumerate()
            if not is_own_thread(thread) and is_running(thread)
        ]

    def is_running(thread: threading.Thread) -> bool:
        # Only a dummy thread, one that `threading` did not start, stays listed after it ends.
        if not isinstance(thread, threading._DummyThread):  # noqa: SLF001
            return True
        # gevent removes the dummy threads of greenlets that have ended.
        is_greenlet = native.gevent_patches("threading")
        has_frame = bool(thread_stack(thread.ident or 0))
        return thread is threading.main_thread() and (is_greenlet or has_frame)

    def wait_and_end() -> None:
        while application_threads():
            time.sleep(0.1)  # `join` is unreliable for the thread that has forked
        _end()

    # The forking thread becomes the child's `main_thread()`, but keeps its class.
    if not isinstance(threading.main_thread(), vars(threading)["_MainThread"]):
        native.new_thread(wait_and_end, "folkmoot.sync exit").start()


def close_clusters() -> None:
    """Close all blocking clusters, in a process that may end without calling its exit handlers."""

    async def finish() -> None:
        await wait_while(lambda: thread.undoing > 0, UNDO_WITHIN_S)
        await close_all()

    process = this_process()
    if process.thread is not None or worker_pools():
        thread = process.start()
        run(finish, is_interruptible=False)
        thread.logs.flush(LOG_WITHIN_S)


def _end() -> None:
    thread = this_process().thread
    if thread is None or thread.is_closing:
        return
    if this_process().awaits_jobs and this_caller().is_main:
        # A signal has interrupted the jobs' grace period, so exit without waiting for them or
        # closing the sessions.
        return

    async def finish() -> None:
        # Stop the workers first, while their running jobs can still use the cluster normally.
        await wait_while(_stop_workers, None)
        await wait_while(lambda: thread.undoing > 0, UNDO_WITHIN_S)
        thread.is_ending = True
        # Daemon threads run until the process ends. Closing the sessions while one is in a critical
        # section would pass its lock on too early. So if any holder does not stop, the sessions
        # stay open, and expire after the process has ended.
        thread.is_closing = await _stop_holders()
        if thread.is_closing:
            with anyio.move_on_after(END_WITHIN_S):
                await gather_results(session.close() for session in open_sessions())

    run(finish, is_interruptible=False)
    if thread.is_closing:
        thread.stop()
        thread.logs.close(LOG_WITHIN_S)
    else:
        thread.logs.flush(LOG_WITHIN_S)


def _stop_workers() -> bool:
    """Tell the queue and schedule workers to stop, and return whether any has yet to end."""
    for pool in (pools := worker_pools()):
        pool.stop()
    return bool(pools)


async def _stop_holders() -> bool:
    """Ask the other threads that hold grants to stop, and return whether all did so in time."""
    deadline = real_time.monotonic() + shelter.CLEANUP_TIMEOUT_S
    late = await drain(_claims, EXIT, shelter.CLEANUP_TIMEOUT_S)
    # A thread that is blocked in a call cannot see `lost`, so interrupt the call. This comes only
    # after the wait above, because the call may be part of the thread's cleanup.
    blocked = [one for one in late if any(guard.is_in_call for guard in one.guards)]
    if await drain(lambda: blocked, CLOSE, 0):
        await wait_while(_still_held, LEAVE_WITHIN_S)
    # Campaigns with an `on_lost` function end last, because the other threads may still pass their
    # leadership terms as `fence=` to writes.
    terms = [one for one in _claims() if any(guard.has_epilogue for guard in one.guards)]
    late = await drain(lambda: terms, CLOSE, max(deadline - real_time.monotonic(), END_WITHIN_S))
    late += _still_held()
    if late and real_time.monotonic() >= deadline:
        loggers.client.warning(
            "a thread did not finish its cleanup within %g s of the program's exit: its grants "
            "expire with the session",
            shelter.CLEANUP_TIMEOUT_S,
        )
    return not late


def waits_for(call: Call[Any]) -> bool:
    """Return whether the call comes from a critical section, whose end the exit awaits."""
    return bool(call.blocks) or any(one.is_inside for one in guards_of(call.caller, _claims()))


def _still_held() -> list[Claim]:
    return [one for one in _claims() if any(EXIT.awaits(one, guard) for guard in one.guards)]


def _claims() -> list[Claim]:
    """Return the claims that threads may rely on, and keep their clients from starting new jobs."""
    found = []
    for session in open_sessions():
        if session.is_started:
            client = session.cluster.client
            client.is_ending = True
            found += claims_among((*client.requests.all(), *client.stopped_blocks))
    return found


atexit.register(_end)
ON_START.extend([_end_with_multiprocessing, _end_with_last_thread])
