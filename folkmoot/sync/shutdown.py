"""Closes the sessions of `folkmoot.sync` when a process ends, with or without `atexit`."""

from __future__ import annotations

import atexit
import sys
import threading
import time
from functools import partial
from importlib import import_module
from typing import Any, Protocol

import anyio

from folkmoot.core.diagnostics import loggers
from folkmoot.core.runtime import native
from folkmoot.sync.host import Caller
from folkmoot.sync.log_thread import LOG_WITHIN_S
from folkmoot.sync.process import ON_START, Process, this_caller, this_process
from folkmoot.sync.thread import run
from folkmoot.transport import shelter

END_WITHIN_S = 2.0
"""The end of the program waits so long for sessions to be closed; else they expire by themselves.
"""
LEAVE_WITHIN_S = 0.5
"""The end of the program waits so long for daemon threads to leave what a lock guards. Those
that have noticed the request get CLEANUP_TIMEOUT_S.
"""
_OWN_THREADS = ("folkmoot.", "folkmoot-")
"""Name prefixes of the threads that end when the sessions are closed."""


class AtTheEnd(Protocol):
    """What is done about the sessions when the program ends. In the event loop."""

    def ask_holders(self, me: Caller) -> bool:
        """Ask the other threads to give back what they hold; tell whether there are any."""

    def is_cleaning_up(self, me: Caller) -> bool:
        """Whether another thread has noticed that request, and is still in its block."""

    def end_waits(self, me: Caller) -> bool:
        """Revoke the grants of other threads that wait in a call; tell whether there are any."""

    async def close(self) -> None:
        """Close all."""


_AT_THE_END: list[AtTheEnd] = []


def before_the_end(sessions: AtTheEnd) -> None:
    """Have these closed when the program ends, in a bounded time."""
    _AT_THE_END.append(sessions)


def _end_with_multiprocessing() -> None:
    """Have a worker of a pool close its sessions: it ends without Python's `atexit`."""
    for package in ("multiprocessing", "billiard"):  # Celery's is the second
        if f"{package}.util" in sys.modules:
            util: Any = import_module(f"{package}.util")  # another thread may still be loading it
            if hasattr(util, "Finalize") and hasattr(util, "register_after_fork"):
                _finalize_with(util, package, this_process())
                # A forkserver's child forgets finalizers after it has loaded the main module.
                util.register_after_fork(this_process(), partial(_finalize_with, util, package))


def _finalize_with(util: Any, package: str, process: Process) -> None:
    if process is this_process():
        util.Finalize(None, _end_in_worker, (package,), exitpriority=0)


def _end_in_worker(package: str) -> None:
    """Other processes call this, too, from an `atexit` function which may come before those of the
    application. They have `_end` in its own turn, and so does a worker that was spawned.
    """
    module: Any = sys.modules[package]
    is_worker = module.current_process()._parent_pid is not None  # noqa: SLF001 - both have it
    if is_worker and module.get_start_method(allow_none=True) != "spawn":
        _end_after_threads()


def _end_after_threads() -> None:
    """Unlike `atexit`, multiprocessing calls this BEFORE it waits for the threads that are no
    daemons. Some end only once it does (those of an executor), so another thread waits for them.
    """

    def others() -> list[threading.Thread]:
        me = threading.current_thread()
        return [t for t in threading.enumerate() if t is not me and not t.daemon and t.is_alive()]

    def wait_and_end() -> None:
        while found := others():
            found[0].join()
        _end()

    if others():
        threading.Thread(target=wait_and_end, name="folkmoot.sync ends", daemon=False).start()
    else:
        _end()


def _end_with_last_thread() -> None:
    """Let a child exit that was forked outside the main thread.

    Python never finalizes such a process. It lives until its last thread ends, daemon or not, so
    our threads must end after the application's.
    """

    def application_threads() -> list[threading.Thread]:
        return [
            thread
            for thread in threading.enumerate()
            if not thread.name.startswith(_OWN_THREADS)
            and not isinstance(thread, threading._DummyThread)  # noqa: SLF001 - listed forever
        ]

    def wait_and_end() -> None:
        while application_threads():
            time.sleep(0.1)  # `join` is unreliable for the thread that has forked
        _end()

    # The forking thread becomes the child's `main_thread()`, but keeps its class.
    if not isinstance(threading.main_thread(), vars(threading)["_MainThread"]):
        native.new_thread(wait_and_end, "folkmoot.sync exit").start()


def _end() -> None:
    thread, me = this_process().thread, this_caller()
    if thread is None or thread.is_closing:
        return

    async def finish() -> None:
        thread.is_ending = True
        # Daemon threads work until the process is gone: closed now, the sessions would hand their
        # locks to others too early. Left open, they expire after that.
        thread.is_closing = await _have_left(me) or await _have_cleaned_up(me)
        # Who waits in a call cannot look at `lost`. Not earlier: the call may be its cleaning up.
        if not thread.is_closing and [one for one in _AT_THE_END if one.end_waits(me)]:
            thread.is_closing = await _have_left(me)
        if thread.is_closing:
            with anyio.move_on_after(END_WITHIN_S):
                for sessions in _AT_THE_END:
                    await sessions.close()

    run(finish, is_interruptible=False)
    if thread.is_closing:
        thread.stop()
        thread.logs.close(LOG_WITHIN_S)
    else:
        thread.logs.flush(LOG_WITHIN_S)


async def _have_left(me: Caller) -> bool:
    """Wait a while for other threads to leave what grants guard; tell whether all have."""
    with anyio.move_on_after(LEAVE_WITHIN_S):
        while _ask_to_leave(me):  # noqa: ASYNC110 - threads tell nobody
            await anyio.sleep(0.01)
        return True
    return False


async def _have_cleaned_up(me: Caller) -> bool:
    """Wait for the threads that are cleaning up; return whether all holders have left then."""
    with anyio.move_on_after(shelter.CLEANUP_TIMEOUT_S) as waiting:
        if not _is_cleaning_up(me):
            return False
        while _is_cleaning_up(me):  # noqa: ASYNC110 - threads tell nobody
            await anyio.sleep(0.01)
    if waiting.cancelled_caught:
        loggers.client.warning(
            "a thread did not finish its cleanup within %g s of the program's exit: its grants "
            "expire with the session",
            shelter.CLEANUP_TIMEOUT_S,
        )
    return await _have_left(me)


def _is_cleaning_up(me: Caller) -> bool:
    return any(one.is_cleaning_up(me) for one in _AT_THE_END)


def _ask_to_leave(me: Caller) -> bool:
    """Ask the code of other threads that holds grants to leave; tell whether some still runs."""
    return bool([one for one in _AT_THE_END if one.ask_holders(me)])


atexit.register(_end)
ON_START.extend([_end_with_multiprocessing, _end_with_last_thread])
