"""The release that each feature level needs, and the levels that rise without being asked for.

Pure: no I/O, no clock, no randomness.

Raising a level locks earlier releases out of the data. An existing store therefore rises by itself
only as far as `AUTOMATIC_LEVELS`. It rises further when its upgrade is finished: by an operator, or
by the first command of a new feature (core/replica/membership/upgrade.py).
"""

from __future__ import annotations

from typing import NamedTuple

from folkmoot.core.protocol.levels import PROGRAM, Levels

AUTOMATIC_LEVEL = 4
AUTOMATIC_LEVELS: Levels = {PROGRAM: AUTOMATIC_LEVEL, "queue": 2, "semaphore": 2}
"""The levels of 0.5.0. Its other built-in machines are at version 1."""
FINISHING = "folkmoot.finishing_upgrade"
"""The code of a REFUSED_COMMANDS frame that asks the client to resend once the level has risen."""


class Release(NamedTuple):
    """The first release that supports a feature level."""

    version: str
    brings: tuple[str, ...] = ()
    """The features and corrections that wait for the upgrade to be finished, for operators."""


RELEASES = {
    1: Release("0.3.0"),
    2: Release("0.4.0"),
    3: Release("0.4.0"),
    4: Release("0.5.0"),
    5: Release(
        "0.6.0",
        (
            "stopped or dead waiters do not block a mutex or a leased grant",
            "map history",
        ),
    ),
}


def oldest_release(level: int) -> str:
    """Return the oldest release that can open data at a feature level."""
    return RELEASES[level].version if level in RELEASES else f"a release with feature level {level}"


def waiting_above(level: int) -> list[str]:
    """Return what the levels above this one bring."""
    return [text for one, release in RELEASES.items() if one > level for text in release.brings]
