"""The known reasons why an address does not serve a client, each of which has its own remedy.

Pure: no I/O, no clock, no randomness.

The code that meets an obstacle records it on the error. An error that sums up several addresses
gets the greatest of their obstacles.
"""

from __future__ import annotations

import enum
from typing import TypeVar

from folkmoot.core.diagnostics import server_texts

E = TypeVar("E", bound=BaseException)


class Obstacle(enum.IntEnum):
    """What keeps a client from a server. A greater one says more about what to do."""

    NONE = 0
    TLS_FAILED = 1
    SERVER_EXPIRED = 2
    """The client has rejected the server's certificate, so the server has not seen the client's."""
    PEER_PORT = 3
    PLAINTEXT = 4
    """The server closed a plaintext connection without a reply, as one that uses TLS does."""
    SESSION_LIMIT = 5
    OTHER_RELEASE = 6


_REFUSALS = {
    server_texts.PEER_PORT: Obstacle.PEER_PORT,
    server_texts.SESSION_LIMIT: Obstacle.SESSION_LIMIT,
    server_texts.OTHER_RELEASE: Obstacle.OTHER_RELEASE,
}


def with_obstacle(error: E, obstacle: Obstacle) -> E:
    """Record the obstacle behind an error, and return the error."""
    vars(error)["_obstacle"] = obstacle
    return error


def obstacle_of(error: BaseException) -> Obstacle:
    """Return the obstacle that was recorded on an error, or that a server's refusal reports."""
    reported = (obstacle for refusal, obstacle in _REFUSALS.items() if refusal.match(error))
    return getattr(error, "_obstacle", Obstacle.NONE) or next(reported, Obstacle.NONE)
