"""Keeps Folkmoot's threads from taking the application's signals. Windows has no signal masks.

The kernel delivers a signal to any thread that does not block it, but Python runs the handler only
when the main thread wakes. A sleeping program would therefore miss a signal that our thread took.

Threads and child processes inherit a mask, so our threads restore the application's while they run
its code. The application's own threads are never changed.
"""

from __future__ import annotations

import os
import signal
import sys
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager


class _Thread(threading.local):
    added: frozenset[int] | None = None
    """The signals that this thread blocks beyond the application's mask. None if it is not ours."""


_current = _Thread()


def _set_blocked(is_blocked: bool) -> None:
    if sys.platform != "win32" and _current.added is not None:
        if is_blocked:
            wanted = {signal.SIGTERM, signal.SIGINT, signal.SIGHUP, signal.SIGUSR1, signal.SIGUSR2}
            _current.added |= wanted - signal.pthread_sigmask(signal.SIG_BLOCK, wanted)
        else:
            added, _current.added = _current.added, frozenset()
            signal.pthread_sigmask(signal.SIG_UNBLOCK, added)


def without_signals(target: Callable[[], object]) -> Callable[[], None]:
    """Wrap the target of a new operating system thread. Call this in the thread that starts it."""
    inherited = _current.added or frozenset()

    def run() -> None:
        _current.added = inherited
        _set_blocked(True)
        target()

    return run


@contextmanager
def signal_mask(*, is_blocked: bool) -> Iterator[None]:
    """In one of our threads, run a block with signals blocked, or with the application's mask."""
    was_blocked = bool(_current.added)
    _set_blocked(is_blocked)
    try:
        yield
    finally:
        _set_blocked(was_blocked)


def _become_main_thread() -> None:
    _set_blocked(False)
    _current.added = None


if sys.platform != "win32":
    os.register_at_fork(after_in_child=_become_main_thread)
