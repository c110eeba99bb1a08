"""File descriptors: how many connections this process has room for.

Each connection takes one, and so do files of the log, links to members, and whatever else the
process does. Where clients had taken the last ones the log could not go on, so some are kept.
"""

from __future__ import annotations

import contextlib
import os
import sys

if sys.platform != "win32":  # there, sockets do not count towards any such limit
    import resource

UNLIMITED = 1 << 31
KEPT = 64
"""Descriptors that accepted connections leave to everything else; of few, a quarter."""
_OPEN_MAX = 10_240
"""What macOS accepts in place of its hard limit, which is infinite."""


def raise_limit() -> None:
    """Let this process open as many files as it may. For a program, not for a library."""
    if sys.platform != "win32":
        soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
        for wanted in hard, max(soft, _OPEN_MAX):
            with contextlib.suppress(OSError, ValueError):
                resource.setrlimit(resource.RLIMIT_NOFILE, (wanted, hard))
                return


def room_for_links() -> int:
    """Return how many more connections may be accepted, as things are now."""
    limit = _limit()
    if limit == UNLIMITED:
        return limit
    used = 0
    with contextlib.suppress(FileNotFoundError):
        used = len(os.listdir("/dev/fd"))
    return max(limit - used - _kept(limit), 1)


def is_one_of_the_last(descriptor: int) -> bool:
    """Whether a new descriptor takes from what is kept.

    A new one is the lowest number that is free, so all below it are in use. Half of what is kept
    serves connections that are being refused, which takes a moment.
    """
    limit = _limit()
    return descriptor >= limit - _kept(limit) // 2


def _kept(limit: int) -> int:
    return min(KEPT, limit // 4)


def _limit() -> int:
    if sys.platform != "win32":
        soft, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
        if soft != resource.RLIM_INFINITY:
            return soft
    return UNLIMITED
