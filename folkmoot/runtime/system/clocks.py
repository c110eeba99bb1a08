"""Clocks, in seconds. Libraries that freeze time do not affect the monotonic ones."""

from __future__ import annotations

import sys
import time
from collections.abc import Callable
from functools import partial

monotonic: Callable[[], float]
"""On Linux, this clock stops while the host is suspended."""
unix_time: Callable[[], float]
"""The wall clock. freezegun does not affect it, but time-machine does."""

if sys.platform == "win32":
    monotonic = partial(time.monotonic)  # freezegun would find and replace a bare reference
    unix_time = partial(time.time)  # noqa: TID251
else:
    monotonic = partial(time.clock_gettime, time.CLOCK_MONOTONIC)
    unix_time = partial(time.clock_gettime, time.CLOCK_REALTIME)


def _boot_clock() -> Callable[[], float]:
    if sys.platform == "linux":
        return partial(time.clock_gettime, time.CLOCK_BOOTTIME)
    return monotonic


boot_clock = _boot_clock()
"""A clock that also counts suspension. Processes with the same `boot_id` can compare readings."""


def suspended_s() -> float:
    """Return the time that `boot_clock` has counted and `monotonic` has not."""
    return 0.0 if boot_clock is monotonic else boot_clock() - monotonic()


def is_synchronized() -> bool | None:
    """Whether NTP keeps the wall clock right. None if the system does not report it."""
    if sys.platform == "linux":
        import ctypes

        time_error = 5
        # A zeroed `struct timex` makes adjtimex report the clock's state without changing it.
        state: int = ctypes.CDLL(None).adjtimex(ctypes.create_string_buffer(512))
        if state >= 0:
            return state != time_error
    return None
