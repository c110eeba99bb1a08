"""The clock of a client's deadlines: the event loop's, and the time in which the machine slept.

`anyio.current_time` answers only inside the event loop. What is returned here goes by the same
clock, a mocked one too, and may be called from any thread: guarded code in threads asks it whether
its time is up.

The event loop's clock stands still while the machine is suspended, and the cluster's does not: a
laptop that slept for an hour would believe in its locks when it wakes (bugs C8). So the time in
suspension is added, where the system tells it (CLOCK_BOOTTIME).
"""

from __future__ import annotations

import asyncio
import sys
from collections.abc import Callable

from folkmoot.core.runtime import real_time
from folkmoot.system import clocks
from folkmoot.transport.backend import running_backend

_NOTICEABLE_S = 0.05
"""The two clocks are read one after the other; a smaller change is taken for that."""


class Suspension:
    """The time in seconds for which the machine has been suspended since its start. Never falls."""

    def __init__(self, read: Callable[[], float]) -> None:
        self._read = read
        self._known_s = 0.0

    def __call__(self) -> float:
        """Return the time in suspension until now."""
        found_s = self._read()
        if found_s > self._known_s + _NOTICEABLE_S:
            self._known_s = found_s
        return self._known_s


SUSPENDED = Suspension(clocks.suspended_s)


def _is_uvloop(loop: object) -> bool:
    return type(loop).__module__.partition(".")[0] == "uvloop"


def loop_clock(suspended: Callable[[], float] = SUSPENDED) -> Callable[[], float]:
    """Return the clock of the running event loop. Raises UsageError where none runs.

    A frozen clock is bypassed: the servers would expire the session regardless.
    Its values compare with one another only, not with `anyio.current_time`.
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
        return clocks.boot_clock  # the same, in one call
    return lambda: clock() + suspended()
