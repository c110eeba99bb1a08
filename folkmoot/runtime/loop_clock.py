"""The clock for a client's deadlines: event loop time, plus the time that the host was suspended.

`anyio.current_time` works only inside the event loop. This clock follows the same time source, even
a mocked one, but any thread may read it. Threads that hold a lock use it to check their deadline.

The event loop's clock stops while the host is suspended, but the cluster's clock does not. A laptop
that slept for an hour would wake up believing that it still holds its locks (bug C8). The suspended
time is therefore added on systems that report it (CLOCK_BOOTTIME).
"""

from __future__ import annotations

import asyncio
import sys
from collections.abc import Callable

from folkmoot.runtime import real_time
from folkmoot.runtime.backend import running_backend
from folkmoot.runtime.system import clocks

_NOTICEABLE_S = 0.05
"""Smaller increases are ignored as noise: suspension is the difference between two clocks, which
cannot be read at the same instant.
"""


class Suspension:
    """The seconds that the host has spent suspended since it booted. The value never decreases."""

    def __init__(self, read: Callable[[], float]) -> None:
        self._read = read
        self._known_s = 0.0

    def __call__(self) -> float:
        """Return the total suspended time so far."""
        found_s = self._read()
        if found_s > self._known_s + _NOTICEABLE_S:
            self._known_s = found_s
        return self._known_s


SUSPENDED = Suspension(clocks.suspended_s)


def _is_uvloop(loop: object) -> bool:
    return type(loop).__module__.partition(".")[0] == "uvloop"


def loop_clock(suspended: Callable[[], float] = SUSPENDED) -> Callable[[], float]:
    """Return a clock for the running event loop. Raises UsageError outside an event loop.

    The clock keeps running if a test freezes time, because the servers would expire the session
    regardless. Compare its readings only with each other, not with `anyio.current_time`.
    """
    is_real = real_time.has_default_clock()
    clock: Callable[[], float]
    if running_backend() == "asyncio":
        loop = asyncio.get_running_loop()
        clock = loop.time
        is_real = is_real or clock is real_time.monotonic or _is_uvloop(loop)
    else:
        clock = sys.modules["trio"].lowlevel.current_clock().current_time
    if suspended is SUSPENDED and is_real:
        return clocks.boot_clock  # already includes suspended time, and needs only one call
    return lambda: clock() + suspended()
