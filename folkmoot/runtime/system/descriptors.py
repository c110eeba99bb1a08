"""Computes how many connections fit within this process's file descriptor limit.

Client connections compete for descriptors with log files, peer connections and the rest of the
process. Some are reserved, so that clients cannot prevent the log from opening a file.
"""

from __future__ import annotations

import contextlib
import os
import select
import sys

# Windows has no `resource` module, and its sockets do not count towards a descriptor limit.
if sys.platform != "win32":
    import resource

PIPE_WRITE_BYTES: int = getattr(select, "PIPE_BUF", 0)
"""How much a writable pipe takes without blocking. 0 on Windows, which can select only sockets."""
UNLIMITED = 1 << 31
KEPT = 64
"""The number of descriptors that accepted connections may not use. Under a low limit, a quarter of
the limit is reserved instead.
"""
_OPEN_MAX = 10_240
"""The soft limit to request on macOS, which rejects its own infinite hard limit as a value."""


def raise_limit() -> None:
    """Raise the soft descriptor limit as far as allowed. Library code must not call this."""
    if sys.platform != "win32":
        soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
        for wanted in hard, max(soft, _OPEN_MAX):
            with contextlib.suppress(OSError, ValueError):
                resource.setrlimit(resource.RLIMIT_NOFILE, (wanted, hard))
                return


def room_for_links() -> int:
    """Return how many more connections fit without using the reserved descriptors (at least 1)."""
    limit = _limit()
    if limit == UNLIMITED:
        return limit
    used = 0
    with contextlib.suppress(FileNotFoundError):
        used = len(os.listdir("/dev/fd"))
    return max(limit - used - _kept(limit), 1)


def is_one_of_the_last(descriptor: int) -> bool:
    """Whether a new descriptor is in the upper half of the range reserved below the process limit.

    The system assigns the lowest free number, so all lower descriptors are in use. The first half
    of the reserve is available to connections that stay open only until they are refused.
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
