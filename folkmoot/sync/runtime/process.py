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

from folkmoot.runtime.system.processes import at_fork
from folkmoot.sync.runtime.blocks import Blocks
from folkmoot.sync.runtime.host import Caller, Host
from folkmoot.sync.runtime.host_detection import detect_host
from folkmoot.sync.runtime.loop_thread import LoopThread, ended_error

ON_START: list[Callable[[], None]] = []
"""Called in each process when its event loop has started."""


class Process:
    """The state of `folkmoot.sync` in one process. A forked child gets a new instance."""

    def __init__(self) -> None:
        self.pid = os.getpid()
        self.thread: LoopThread | None = None
        self.lock = _thread.RLock()
        """Protects process-wide setup, and is held during a fork. This is a native lock even under
        gevent, so code that holds it must not switch greenlets.
        """
        self.host = Host()
        """The adapter for threads or greenlets. It is chosen only when the event loop starts,
        because gunicorn applies gevent's patches to a worker after forking it.
        """
        self.blocks = Blocks()
        self.awaits_jobs = False
        """Whether running jobs are getting their grace period at exit (`grace.py`)."""
        self.written_at_exit: set[str] | None = None
        """The names of the resources that exit handlers may have written to, so that the paused
        workers of those queues can resume. None until the jobs' grace period at exit has ended.
        """

    def note_write(self, name: str) -> None:
        """Record a possible write to a resource by an exit handler, which may be enqueueing a job.

        Does nothing in a daemon thread, or before the jobs' grace period at exit has ended.
        """
        if self.written_at_exit is not None and not threading.current_thread().daemon:
            self.written_at_exit.add(name)

    def start(self) -> LoopThread:
        """Return the event loop's thread, and start it if necessary."""
        with self.lock:
            if self.thread is None:
                if sys.is_finalizing():
                    raise ended_error()
                started = LoopThread(detect_host())
                if self.thread is None:
                    self.host, self.thread = started.host, started
                    for hook in ON_START:
                        hook()
                else:  # a signal handler has started another event loop meanwhile
                    started.stop()
                    started.logs.close(0)
            return self.thread


_PROCESS = Process()
_CHILD_OF: dict[Process, Process] = {}
"""Maps the state of each ancestor process to that of its child.

This keeps inherited objects alive, so that no finalizer closes what the parent still uses.
"""


def this_process() -> Process:
    """Return the current process's state. Compare results by identity to detect a fork."""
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
    global _PROCESS  # noqa: PLW0603 - a forked child needs its own state
    # `setdefault` makes two threads that notice the fork at once agree on one instance.
    _PROCESS = _CHILD_OF.setdefault(parent or _PROCESS, Process())


at_fork(before=_before_fork, after_in_parent=_after_fork, after_in_child=_forked)
