"""The per-process state of `folkmoot.sync`, and what happens to it in a fork.

A fork copies neither the loop's thread nor the sessions. The child starts a new thread with its
first call and never touches the old event loop, which shares its selector and sockets with the
parent. The thread is paused during the fork, so that the child inherits no lock that it held and no
half-imported module.
"""

from __future__ import annotations

import _thread
import os
import sys
import threading
from collections.abc import Callable

from folkmoot.sync.runtime.blocks import Blocks
from folkmoot.sync.runtime.host import Caller, Host
from folkmoot.sync.runtime.host_detection import detect_host
from folkmoot.sync.runtime.loop_thread import LoopThread, ended_error
from folkmoot.system.processes import at_fork

ON_START: list[Callable[[], None]] = []
"""Called in each process when its event loop has started."""


class Process:
    """What there is once per process: the thread, once it is needed."""

    def __init__(self) -> None:
        self.pid = os.getpid()
        self.thread: LoopThread | None = None
        self.lock = _thread.RLock()
        """Not gevent's lock: code that holds it must not switch greenlets."""
        self.host = Host()
        """Detected at the first call, because gunicorn patches a worker after forking it."""
        self.blocks = Blocks()
        self.awaits_jobs = False
        """Whether running jobs are getting their grace period at exit (`grace.py`)."""
        self.written_at_exit: set[str] | None = None
        """After that period, the names of the resources that exit handlers may have written to."""

    def note_write(self, name: str) -> None:
        """Note that the calling thread may be enqueueing a job, if it runs an exit handler."""
        if self.written_at_exit is not None and not threading.current_thread().daemon:
            self.written_at_exit.add(name)

    def start(self) -> LoopThread:
        """Return the thread; start it if this is the first call."""
        with self.lock:
            if self.thread is None:
                if sys.is_finalizing():
                    raise ended_error()
                started = LoopThread(detect_host())
                if self.thread is None:
                    self.host, self.thread = started.host, started
                    for hook in ON_START:
                        hook()
                else:  # a signal's handler has called in between
                    started.stop()
                    started.logs.close(0)
            return self.thread


_PROCESS = Process()
_CHILD_OF: dict[Process, Process] = {}
"""Has those of the parent and its parents: kept, so that nothing in them is ever closed."""


def this_process() -> Process:
    """Return the one that stands for this process: another one in a fork."""
    process = _PROCESS
    if process.pid != os.getpid():  # uWSGI forks without telling Python
        _forked(process)
    return _PROCESS


def this_caller() -> Caller:
    """Return the current thread or greenlet."""
    return this_process().host.local.caller  # type: ignore[no-any-return]


def _before_fork() -> None:
    this_process().lock.acquire()
    thread = _PROCESS.thread
    if thread is not None and not thread.is_here:
        thread.pause()
        thread.logs.before_fork()


def _after_fork() -> None:
    if _PROCESS.thread is not None:
        _PROCESS.thread.resume()
    _PROCESS.lock.release()


def _forked(parent: Process | None = None) -> None:
    global _PROCESS  # noqa: PLW0603 - a fork is another process
    _PROCESS = _CHILD_OF.setdefault(parent or _PROCESS, Process())  # two threads may notice it


at_fork(before=_before_fork, after_in_parent=_after_fork, after_in_child=_forked)
