"""Tracks, on the leader, whether each follower is storing entries, and its round-trip time.

Pure: no I/O, no clock, no randomness.

Answering heartbeats does not show that a member can help to commit: its disk may hang or be full.
Lag in entries does not show it either, because a quiet cluster writes few. A member is therefore
*stalled* for as long as it lacks an entry and acknowledges no further one.

An idle leader has nothing to measure, so it appends an empty entry before a step that depends on
other members. Meanwhile, each server tests its own disk: see `server/disk_watchdog.py`.
"""

from __future__ import annotations

import math
from collections import deque
from collections.abc import Mapping
from typing import Any

import attrs

from folkmoot.core import lazy_attrs
from folkmoot.core.diagnostics.status import FollowerTimes
from folkmoot.core.diagnostics.trace import TraceEvent
from folkmoot.core.errors import Overloaded, Unavailable
from folkmoot.core.protocol.batch import FLAG_UNSETTLED, Group, Kind
from folkmoot.core.raft import Role
from folkmoot.core.replica.local_member import LocalMember
from folkmoot.core.snapshot.sender import SnapshotSender
from folkmoot.core.types import STALL_S, NodeId

_SAMPLE_S = 0.25
_ROUND_TRIPS = 20
"""Round-trip samples kept per follower. The minimum is reported, as it excludes queueing time."""


@lazy_attrs.frozen
class MemberStalled(TraceEvent):
    """A follower has stored nothing for STALL_S."""

    severity = "warning"

    node_id: NodeId
    stalled_s: float
    is_responding: bool

    def __str__(self) -> str:
        advice = (
            "although it responds: check whether its disk hangs or is full"
            if self.is_responding
            else "and does not respond: check its process, disk and network"
        )
        return f"member {self.node_id} has stored nothing for {self.stalled_s:.0f} s, {advice}"


@lazy_attrs.frozen
class MemberRecovered(TraceEvent):
    """A stalled follower has stored an entry."""

    severity = "info"

    node_id: NodeId
    stalled_s: float

    def __str__(self) -> str:
        return f"member {self.node_id} stores entries again after {self.stalled_s:.0f} s"


@lazy_attrs.define
class _Follower:
    """One follower's replication progress and round-trip times, in the leader's current term."""

    position: tuple[int, int] = (-1, 0)
    """The follower's match index, and how many bytes of a snapshot it has received."""
    waiting_since: float | None = None
    """When the follower was first seen lagging at `position`. None if it is up to date, or is
    restoring a snapshot.
    """
    stalled_s: float = 0.0
    round_trips_s: deque[float] = attrs.field(factory=lambda: deque(maxlen=_ROUND_TRIPS))


@lazy_attrs.frozen
class _Probe:
    """An empty entry, appended to find out which members can still write to their disks."""

    index: int
    at: float


class MemberProgress:
    """Tracks the followers' replication progress while this server is the leader.

    It needs no timer, because the leader's maintenance calls `turn` at each heartbeat.
    """

    def __init__(self, local: LocalMember, sender: SnapshotSender) -> None:
        self._member = local
        self._sender = sender
        self._term = 0
        self._followers: dict[NodeId, _Follower] = {}
        self._sample_at = -math.inf
        self._probe = _Probe(0, -math.inf)

    def turn(self, now: float) -> None:
        """On a leader, record each follower's progress, at most once per _SAMPLE_S."""
        raft = self._member.raft
        if raft.role is not Role.LEADER or raft.term != self._term:
            self._term, self._followers, self._probe = raft.term, {}, _Probe(0, -math.inf)
        if raft.role is not Role.LEADER or now < self._sample_at:
            return
        self._sample_at = now + _SAMPLE_S
        progress, sending = raft.status()["progress"], self._sender.status()
        self._followers = {
            node_id: self._followers.get(node_id) or _Follower()
            for node_id in progress
            if node_id in raft.configuration.members
        }
        for node_id in self._followers:
            self._sample(node_id, progress[node_id], sending.get(node_id), now)

    def _sample(
        self,
        node_id: NodeId,
        known: Mapping[str, Any],
        snapshot: Mapping[str, int] | None,
        now: float,
    ) -> None:
        follower = self._followers[node_id]
        position = known["match_index"], snapshot["received_bytes"] if snapshot else 0
        # Restoring a snapshot can take minutes, and only the follower sees its progress.
        is_restoring = snapshot and snapshot["received_bytes"] >= snapshot["size_bytes"]
        if is_restoring or known["match_index"] >= self._member.raft.last_index:
            follower.waiting_since = None
        elif follower.waiting_since is None or position > follower.position:
            follower.waiting_since = now
        follower.position = position
        before_s = follower.stalled_s
        follower.stalled_s = 0.0 if follower.waiting_since is None else now - follower.waiting_since
        is_responding = known["silent_s"] < self._member.config.raft.election_timeout_s
        if before_s < STALL_S <= follower.stalled_s:
            self._member.trace(MemberStalled(node_id, follower.stalled_s, is_responding))
        elif follower.stalled_s < STALL_S <= before_s:
            self._member.trace(MemberRecovered(node_id, before_s))
        if not is_responding:
            follower.round_trips_s.clear()
        elif known["round_trip_s"] is not None:
            follower.round_trips_s.append(known["round_trip_s"])

    def stalled_s(self, node_id: NodeId) -> float:
        """Return how long a follower has made no durable progress, or 0 if that is unknown."""
        follower = self._followers.get(node_id)
        return follower.stalled_s if follower else 0.0

    def status(self, node_id: NodeId) -> FollowerTimes:
        """Return a follower's status fields. The values are None unless this server leads."""
        follower = self._followers.get(node_id)
        if follower is None or self._member.raft.role is not Role.LEADER:
            return {"stalled_s": None, "round_trip_ms": None}
        samples = follower.round_trips_s
        return {
            "stalled_s": round(follower.stalled_s, 3),
            "round_trip_ms": round(1000 * min(samples), 3) if samples else None,
        }

    def probe(self, now: float) -> int:
        """Append an empty entry and return its index. Errors of `Raft.propose` propagate."""
        batch = self._member.raft.propose([Group(Kind.TICK, 1, b"")], now, FLAG_UNSETTLED)
        self._probe = _Probe(batch.last_index, now)
        return batch.last_index

    def confirmed(self, now: float) -> set[NodeId]:
        """Return the members that have stored a recent probe entry, appending one if necessary.

        Replication takes time, so the caller polls until enough members have confirmed.
        """
        raft = self._member.raft
        if now - self._probe.at > STALL_S or self._probe.index < raft.configuration.index:
            try:
                self.probe(now)
            except (Overloaded, Unavailable):
                return set()
        stored = {i: known["match_index"] for i, known in raft.status()["progress"].items()}
        stored[self._member.node_id] = raft.durable_index
        return {node_id for node_id, index in stored.items() if index >= self._probe.index}
