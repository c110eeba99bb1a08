"""How maps, and the machines built on them, encode an expiry in a command's `ttl` argument.

Pure: no I/O, no clock, no randomness.

    above 0     milliseconds of log time
    0           no expiry (FOREVER)
    -1          the key's current expiry (KEEP)
    EPOCH - t   the Unix time t, in milliseconds (feature level 3)

Because one argument encodes all four cases, compaction and restoration handle expiries in log time
and in Unix time alike.
"""

from __future__ import annotations

from typing import Annotated, Protocol, cast

from folkmoot.core.state.contract.signature import DURATION_MAX_MS, Between
from folkmoot.core.state.deadlines import WALL, WallDeadline
from folkmoot.core.state.machine import QueryContext

EPOCH = -2
TimeToLive = Annotated[int, Between(EPOCH - DURATION_MAX_MS, DURATION_MAX_MS)]


class _WallContext(Protocol):
    """The part of the servers' contexts that is not offered to custom machines."""

    @property
    def unix_offset(self) -> int: ...


def wall_deadline(ttl: int) -> WallDeadline:
    """Return the deadline for a `ttl` argument that holds a Unix time."""
    return WallDeadline(WALL + EPOCH - ttl)


def wall_now(context: QueryContext) -> int:
    """Return the replicated Unix time in milliseconds, plus `WALL`.

    Deadlines in Unix time have the same offset, which distinguishes them from deadlines in log
    time.
    """
    return WALL + context.time + cast("_WallContext", context).unix_offset


def as_argument(context: QueryContext, deadline: int) -> int:
    """Return the `ttl` argument that would set this deadline now."""
    return EPOCH - (deadline - WALL) if deadline >= WALL else max(deadline - context.time, 1)
