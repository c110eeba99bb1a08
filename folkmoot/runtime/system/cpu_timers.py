"""Timers that count the CPU time of this process, and so stand still while it is idle or paused.

They leave SIGALRM to other code. Windows has no such timers.
"""

from __future__ import annotations

import _thread
import faulthandler
import os
import signal
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from functools import partial
from types import FrameType

from folkmoot.runtime.system import disk


@contextmanager
def ticking(
    handler: Callable[[int, FrameType | None], None], interval_s: float
) -> Iterator[Callable[[], None]]:
    """Run `handler` in the main thread after each `interval_s` of CPU time during the block.

    Yields a function with which another thread can trigger the handler at once. Except on Windows,
    that also interrupts a blocking system call. Windows has no CPU timer, so only this function
    runs the handler there.
    """
    if sys.platform == "win32":
        previous = signal.signal(signal.SIGABRT, handler)
        try:
            yield partial(_thread.interrupt_main, signal.SIGABRT)
        finally:
            signal.signal(signal.SIGABRT, previous)
    else:
        signal.signal(signal.SIGVTALRM, handler)
        signal.setitimer(signal.ITIMER_VIRTUAL, interval_s, interval_s)
        try:
            yield partial(signal.pthread_kill, _thread.get_ident(), signal.SIGVTALRM)
        finally:
            signal.setitimer(signal.ITIMER_VIRTUAL, 0)
            signal.signal(signal.SIGVTALRM, lambda *_: None)  # a last signal may be on its way


class StallTimer:
    """Writes all stacks to a file if the process computes for `limit_s` without a `restart`.

    It needs no Python code to run, so it works while native code keeps the GIL and ignores signals.
    With `is_fatal`, the process then ends. It does nothing on Windows, or if a profiler is using
    the same timer.
    """

    def __init__(self, limit_s: float, path: str = "", *, is_fatal: bool = False) -> None:
        """`path` is a log file, which may be rotated. The default is standard error."""
        self._limit_s, self._path, self._is_fatal = limit_s, path, is_fatal
        self._descriptor = -1
        self._is_active = False

    def __enter__(self) -> None:
        if sys.platform != "win32" and not any(signal.getitimer(signal.ITIMER_PROF)):
            signal.signal(signal.SIGPROF, signal.SIG_DFL if self._is_fatal else signal.SIG_IGN)
            self._descriptor = os.dup(2)
            faulthandler.register(signal.SIGPROF, self._descriptor, chain=self._is_fatal)
            self._is_active = True
            self._open_log(os.O_CREAT)
            self.restart()

    def __exit__(self, *_: object) -> None:
        if sys.platform != "win32" and self._is_active:
            self._is_active = False
            signal.setitimer(signal.ITIMER_PROF, 0)
            faulthandler.unregister(signal.SIGPROF)
            os.close(self._descriptor)

    def restart(self) -> None:
        """Start counting from zero. Any thread may call this."""
        if sys.platform != "win32" and self._is_active:
            signal.setitimer(signal.ITIMER_PROF, self._limit_s)
            self._open_log()

    def _open_log(self, flags: int = 0) -> None:
        with suppress(OSError):
            if self._path and not disk.is_at(self._descriptor, self._path):
                current = disk.open_file(self._path, os.O_WRONLY | os.O_APPEND | flags)
                os.dup2(current, self._descriptor, inheritable=False)
                os.close(current)
