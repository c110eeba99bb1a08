"""Judges each lost session by when its client could reach a majority, under all faults together.

Every fault records an `Impairment`. A client is *excused* while the impairments leave it no
majority, and for RECOVERY_S after that or after a new impairment begins. A session may be lost only
if its client was excused for nearly all the time in which it had to renew the session.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from itertools import pairwise

import attrs

from folkmoot import ClientConfig
from tests.testbeds.cells.notes import NotesByKind

RECOVERY_S = 2.0
"""To notice a failure, elect a leader and move to it. Doubled while clocks run at half speed."""
RENEWAL_S = 0.5
"""To get one keep-alive acknowledged on a busy host."""
_CONFIG = ClientConfig()
DEADLINE_S = _CONFIG.session_timeout_s * (1 - _CONFIG.drift_margin)
WINDOW_S = DEADLINE_S - _CONFIG.session_timeout_s / 3
"""For this long before its deadline, even an idle client tries to renew its session."""

Period = tuple[float, float]


@attrs.frozen(kw_only=True)
class Impairment:
    """What one fault did to the hosts. If it names none, it only forced a failover."""

    began: float
    ended: float
    servers: Sequence[str]
    """The members when it began."""
    leader: str
    """The leader when it began."""
    down: Sequence[str] = ()
    """Servers that could not store entries."""
    cut: Sequence[Sequence[str]] = ()
    """Pairs of hosts that lost packets in either direction, which stops TCP in both."""


def _neighbours(host: str, servers: Sequence[str], active: Sequence[Impairment]) -> set[str]:
    """Return the working servers that a host can talk to, which may include itself."""
    down = {name for one in active for name in one.down}
    cut = {frozenset(pair) for one in active for pair in one.cut}
    if host in down:
        return set()
    return {one for one in set(servers) - down if one == host or {host, one} not in cut}


def has_majority(client: str, active: Sequence[Impairment]) -> bool:
    """Return whether a client reaches an electable server, directly or through a follower.

    `active` is in order of beginning. A server that an earlier fault has separated from the leader
    lacks entries, so it gets no vote from those that have them (§3.6.1).
    """
    if not active:
        return True
    *earlier, newest = active
    servers = newest.servers
    up_to_date = _neighbours(newest.leader, servers, earlier)
    for candidate in servers:
        followers = _neighbours(candidate, servers, active)
        voters = followers if candidate in up_to_date else followers - up_to_date
        if 2 * len(voters) > len(servers) and followers & _neighbours(client, servers, active):
            return True
    return False


class Timeline:
    """The impairments of one cell."""

    def __init__(self, notes: NotesByKind) -> None:
        found = (Impairment(**note["impairment"]) for note in notes["impairment"])
        self.impairments = sorted(found, key=lambda one: one.began)
        self._slow_clocks = [(note["began"], note["at"]) for note in notes["false clocks"]]

    def must_survive(self, client: str, deadline: float) -> bool:
        """Return whether a client had time to renew a session with this deadline."""
        return self.usable_s(client, deadline) >= RENEWAL_S

    def usable_s(self, client: str, deadline: float) -> float:
        """Return how much of the window before a deadline the client was not excused."""
        usable_s, position = 0.0, deadline - WINDOW_S
        for began, ended in sorted([*self._excuses(client), (deadline, deadline)]):
            usable_s += max(min(began, deadline) - position, 0)
            position = max(position, ended)
        return usable_s

    def _excuses(self, client: str) -> Iterator[Period]:
        for one in self.impairments:
            yield one.began, self._recovered_at(one.began)
        changes = sorted({at for one in self.impairments for at in (one.began, one.ended)})
        for began, ended in pairwise(changes):
            active = [one for one in self.impairments if one.began <= began < one.ended]
            if not has_majority(client, active):
                yield began, self._recovered_at(ended)

    def _recovered_at(self, at: float) -> float:
        is_slow = any(began <= at < ended for began, ended in self._slow_clocks)
        return at + RECOVERY_S * (2 if is_slow else 1)


def sessions_survive(notes: NotesByKind) -> Iterator[str]:
    """Yield a sentence for each lost session that the faults do not explain."""
    timeline = Timeline(notes)
    for loss in notes["session lost"]:
        if timeline.must_survive(loss["by"], loss["at"]):
            usable_s = timeline.usable_s(loss["by"], loss["at"])
            yield f"a session was lost despite {usable_s:.1f} s with a settled majority: {loss}"
    judged = {loss["session"] for loss in notes["session lost"]}
    newest = {note["by"]: note["session"] for note in notes["probe"]}
    used = {note["session"] for note in notes["probe"] if note["session"]}
    for session in sorted(used - judged - set(newest.values())):
        yield f"session {session} was replaced, but its client was not notified"


def demands(notes: NotesByKind) -> list[bool]:
    """Return, for each fault and client, whether losing the session to it would fail the cell."""
    timeline = Timeline(notes)
    return [
        timeline.must_survive(client, strike["at"] + DEADLINE_S)
        for strike in notes["strike"]
        for client in strike["clients"]
    ]
