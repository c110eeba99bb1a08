"""The process-local part of a mutex: a lock between threads (`MutexState`) and its owner (`Hold`).

A signal handler can raise between any two lines here. Each state change is therefore either a
single call into C, or safe to repeat.
"""

from __future__ import annotations

import math
import threading
from _thread import RLock
from collections.abc import Callable, Iterator
from operator import call

from folkmoot.core.diagnostics import loggers
from folkmoot.core.errors import GrantLost, NotHeld
from folkmoot.core.runtime import real_time
from folkmoot.sync.grants.classes import Grant
from folkmoot.sync.runtime.host import Caller

LONG_WAIT_S = 30.0
"""A wait for another thread of this process is logged after this time, because the cluster's list
of waiters does not show it.
"""
_SLICE_S = 0.5


class Hold:
    """One caller's ownership of a mutex, from its outermost acquisition to the matching release."""

    def __init__(self, gate: MutexState) -> None:
        self._gate = gate
        self.owner: Caller | None = None
        self.is_block = False
        """Whether the outermost acquisition was a `with` statement. Only then does losing the lock
        interrupt the thread's other calls.
        """
        self.depth = 0
        self.grant: Grant | None = None
        self.loss: GrantLost | None = None
        """The error if `Condition.wait()` found the lock lost. The last release raises it."""
        self._has_gate: list[bool] = []
        self._opener: Iterator[None] = iter(())
        """An iterator whose only step releases the local lock, so that a repeated release does
        nothing.
        """
        self._counting = RLock()
        """Protects `depth` from a finalizer that releases in the event loop's thread."""

    def count(self, change: int) -> int:
        """Add `change` to the number of nested acquisitions, unless that is 0. Return the
        number.
        """
        with self._counting:
            if self.depth:
                self.depth += change
            return self.depth

    def reenter(self) -> bool:
        """Add a reentrant acquisition. Return False if the mutex was released meanwhile.

        Raises `LockLost` if the grant was lost.
        """
        try:
            if (grant := self.grant) is not None:
                grant.check()
        except NotHeld:
            if self.depth:  # a depth of 0 means that a finalizer has just released the mutex
                raise
        return self.count(1) > 0

    def take_gate(self, timeout_s: float) -> bool:
        """Try to acquire the local lock within the timeout, and return whether that succeeded.

        One C call both acquires the lock and records the result, so Ctrl-C cannot separate the two.
        """
        lock = self._gate.lock
        self._has_gate = []
        self._opener = map(call, [lock.release])
        self._has_gate.extend(map(lock.acquire, [True], [timeout_s]))
        return self._has_gate[0]

    def wait_at_gate(self, name: str, deadline: float | None, check: Callable[[], None]) -> bool:
        """Wait for the local lock, calling `check` at intervals. Return False at the deadline."""
        log_at = real_time.monotonic() + LONG_WAIT_S
        while (left_s := (deadline or math.inf) - real_time.monotonic()) > 0:
            if self.take_gate(min(left_s, _SLICE_S)):
                return True
            check()
            if real_time.monotonic() >= log_at and (hold := self._gate.hold) and hold.owner:
                log_at = math.inf
                loggers.general.warning(
                    "thread %r has waited over %g s for the mutex %r, which thread %r of this "
                    "process acquired. Only release() or a restart ends the wait; breaking the "
                    "lock does not",
                    *(threading.current_thread().name, LONG_WAIT_S, name, hold.owner.name),
                )
        return False

    def open_gate(self) -> None:
        """Release the local lock, if this hold has acquired it. Idempotent."""
        if any(self._has_gate):
            next(self._opener, None)


class MutexState:
    """The state of a mutex in one process."""

    def __init__(self) -> None:
        self.lock = threading.Lock()  # created at first use, after any gevent patch
        self.hold: Hold | None = None
