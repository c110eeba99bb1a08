"""The timeouts that a cluster needs to keep its sessions through one failover.

docs/timeouts.md gives the same rule.

Two exchanges must finish within one election timeout: a vote, which takes a round trip and two
syncs, and a follower's read index, which takes two round trips. The rule adds half for variation.

When the leader fails, a client may be about to send its next heartbeat. After that third of the
session timeout and the drift margin, a little over half is left. The failover must fit into it:

    notice the failure                         2 election timeouts
    pre-vote, vote, commit the first entry     3 round trips, 5 syncs
    find a server, resume, send a heartbeat    7 round trips, 1 sync
"""

from __future__ import annotations

import math
from typing import NamedTuple

from folkmoot.core.config import RaftConfig

_DEFAULT_ELECTION_TIMEOUT_S = RaftConfig().election_timeout_s


class Timeouts(NamedTuple):
    """The least values for `raft.election_timeout_s` and `client.session_timeout_s`."""

    election_timeout_s: float
    session_timeout_s: float


def needed_timeouts(
    round_trip_s: float, sync_s: float, election_timeout_s: float = _DEFAULT_ELECTION_TIMEOUT_S
) -> Timeouts:
    """Return the timeouts for a cluster, rounded up to 0.1 s and to whole seconds.

    Args:
        round_trip_s: The longest round trip between two voters, or a client and a server.
        sync_s: The duration of one sync on the slowest voter.
        election_timeout_s: The configured value. It is returned unchanged if it suffices.
    """
    election_s = max(election_timeout_s, _round_up(3 * (round_trip_s + sync_s), per_s=10))
    failover_s = 2 * election_s + 10 * round_trip_s + 6 * sync_s
    return Timeouts(election_s, _round_up(2 * failover_s, per_s=1))


def _round_up(seconds: float, *, per_s: int) -> float:
    return math.ceil(round(seconds * per_s, 6)) / per_s
