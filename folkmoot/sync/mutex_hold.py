"""The process-local part of a mutex: a lock between threads (`MutexState`) and its owner (`Hold`).

A signal handler can raise between any two lines here. Each state change is therefore either a
single call into C, or safe to repeat.
"""

from __future__ import annotations

import math
import threading
from _thread import RLock
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from operator import call

from folkmoot.core.errors import GrantLost, NotHeld
from folkmoot.runtime import loggers, real_time
from folkmoot.sync.grants.classes import Grant
from folkmoot.sync.runtime.host import Caller
from folkmoot.sync.runtime.process import Process

LONG_WAIT_S = 30.0
"""A wait for another thread of this process is logged after this time, because the cluster's list
of waiters does not show it.
"""
_SLICE_S = 0.5


class Hold:
    """One caller's ownership of a mutex, from its outermost acquisition to the matching release."""

    owner: Caller | None = None
    depth = 0
    grant: Grant | None = None
    loss: GrantLost | None = None
    """The error if `Condition.wait()` found the lock lost. The last release raises it."""
    _has_gate: Sequence[bool] = ()
    _opener: Iterator[None]
    """An iterator whose only step releases the local lock, so that a repeated release does
    nothing.
    """

    def __init__(self, gate: MutexState, is_block: bool = False) -> None:
        self.gate = gate
        self.is_block = is_block
        """Whether the outermost acquisition was a `with` statement. Only then does losing the lock
        interrupt the thread's other calls.
        """

    def count(self, change: int) -> int:
        """Add `change` to the number of nested acquisitions, unless that is 0. Return the
        number.
        """
        with self.gate.counting:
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
        gate = self.gate
        result: list[bool] = []
        self._has_gate, self._opener = result, map(call, gate.release)
        result.extend(map(gate.acquire, (timeout_s,)))
        return result[0]

    def wait_at_gate(self, name: str, deadline: float | None, check: Callable[[], None]) -> bool:
        """Wait for the local lock, calling `check` at intervals. Return False at the deadline."""
        log_at = real_time.monotonic() + LONG_WAIT_S
        while (left_s := (deadline or math.inf) - real_time.monotonic()) > 0:
            if self.take_gate(min(left_s, _SLICE_S)):
                return True
            check()
            if real_time.monotonic() >= log_at and (hold := self.gate.hold) and hold.owner:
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

    def __init__(self, process: Process) -> None:
        self.process = process
        self.lock = threading.Lock()  # created at first use, after any gevent patch
        self.acquire = partial(self.lock.acquire, True)
        self.release = (self.lock.release,)
        self.counting = RLock()
        """Protects `Hold.depth` from a finalizer that releases in the event loop's thread."""
        self.hold: Hold | None = None
