"""Merges the members' status reports into one view, which includes the members that are down."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any, cast

import attrs

from folkmoot.core import lazy_attrs
from folkmoot.core.budget.host import majority_capacity
from folkmoot.core.diagnostics.obstacles import Obstacle, obstacle_of
from folkmoot.core.diagnostics.status import MemberEntry, Status, StorageStatus, UpgradeStatus
from folkmoot.core.errors import FolkmootError, NoLeader, UsageError
from folkmoot.core.types import STALL_S
from folkmoot.server.reports.status_defaults import (
    NO_ENTRY,
    NO_STATUS,
    NO_STORAGE,
    complete_entry,
    complete_status,
)
from folkmoot.server.reports.units import size

LAG_MAX = 1000
"""A member that lags by more log entries than this is not ready to replace another member."""
SILENCE_MAX_S = 5
"""A running member that the leader has not heard from for longer is cut off."""


@lazy_attrs.frozen
class MemberView:
    """One member's configuration, with its status report or the reason why there is none."""

    node_id: int
    client_address: str
    peer_address: str
    voter: bool
    will_vote: bool
    """Whether the member is still joining, and will become a voter once it has caught up."""
    priority: int
    """The member's leadership priority. The cluster prefers the voter with the highest value."""
    zone: str
    status: Status | None = attrs.field(converter=attrs.converters.optional(complete_status))
    """The member's own status report, or None if it is down."""
    trouble: str = ""
    """The reason why the member returned no status."""
    obstacle: Obstacle = Obstacle.NONE
    """The kind of that trouble."""
    lag: int | None = None
    """The number of committed entries that the member has not applied, or None if unknown. For a
    member that is down, this counts the entries that it has not acknowledged to the leader.
    """
    sent: Mapping[str, object] | None = None
    """The leader's progress report on the snapshot that it is sending to this member, if any."""

    reached_at: tuple[str, ...] = ()
    """The addresses at which the member responded. Through a tunnel, they differ from its own."""
    seen_by_leader: MemberEntry = attrs.field(default=NO_ENTRY, converter=complete_entry)
    """Its entry in the leader's member list. Holds only defaults without a leader."""
    awaits_leader: bool = False
    """Whether it runs, but has not shown that it follows the current leader: see `_follows`."""
    dead_links: Mapping[int, str] = attrs.field(factory=dict)
    """The running members to which its link does not work, each with the cause."""

    @property
    def reported(self) -> Status:
        """The member's status, or the default values if it is down."""
        return self.status or NO_STATUS

    @property
    def address_from_here(self) -> str:
        """The address at which this client should contact the member.

        The member's own address is preferred if it works, since another may route to any member.
        """
        is_direct = self.client_address in self.reached_at or not self.reached_at
        return self.client_address if is_direct else self.reached_at[0]

    @property
    def cluster_id(self) -> str:
        """The cluster ID that the member reported, in hex, or an empty string if there is none."""
        return self.reported["cluster_id"]

    @property
    def snapshot(self) -> dict[str, object] | None:
        """The progress of the snapshot that the member is receiving, or None."""
        own = self.reported["receiving"]
        return snapshot_of(own, self.sent, is_up=self.status is not None)

    @property
    def storage(self) -> StorageStatus:
        """The member's disk and memory, or the default values if it is down."""
        return self.reported["storage"]

    @property
    def shortage(self) -> str | None:
        """The member's shortage: "disk full", "disk low", "memory low" or None.

        "Low" means that less than the reserve is free.
        """
        if self.storage["full"]:
            return "disk full"
        if self.storage["low"]:
            return "disk low"
        return "memory low" if self.storage["memory_low"] else None

    @property
    def stalled_s(self) -> float:
        """How long it has made no durable progress, by its own account or the leader's."""
        own_s = float(self.storage["stalled_s"] or 0)
        return max(self._since_start(self.seen_by_leader["stalled_s"]), own_s)

    @property
    def is_stalled(self) -> bool:
        """Whether it has stored nothing for STALL_S, although there is something to store."""
        return self.stalled_s >= STALL_S

    @property
    def is_cut_off(self) -> bool:
        """Whether the leader has not heard from it for SILENCE_MAX_S."""
        return self._since_start(self.seen_by_leader["last_contact_s"]) > SILENCE_MAX_S

    @property
    def is_blocked(self) -> bool:
        """Whether its disk or its network keeps it from storing entries."""
        return bool(self.is_stalled or self.is_cut_off or self.storage["full"])

    @property
    def is_behind(self) -> bool:
        """Whether it lacks too much of the log to take another member's place."""
        return (self.lag or 0) > LAG_MAX or bool(self.snapshot)

    @property
    def is_storing(self) -> bool:
        """Whether it responds and stores the leader's entries, so that a quorum can rely on it."""
        return self.status is not None and not self.is_blocked and not self.awaits_leader

    def _since_start(self, duration_s: float | None) -> float:
        """Cap a duration that the leader reports about this member at the member's uptime."""
        return float(min(duration_s or 0, self.reported["uptime_s"]))

    @property
    def sync_ms(self) -> float | None:
        """The usual duration of its syncs."""
        return self.storage["sync_ms"]

    @property
    def round_trip_ms(self) -> float | None:
        """The round-trip time from the leader to it, if known."""
        return self.seen_by_leader["round_trip_ms"]

    @property
    def _blockage(self) -> str | None:
        """Why a running member is not storing entries, or cannot reach another."""
        if self.is_cut_off:
            return "cut off from the leader"
        if self.is_stalled:
            return f"stalled for {self.stalled_s:.0f} s"
        if self.dead_links:
            members = "member" if len(self.dead_links) == 1 else "members"
            return f"no link to {members} {', '.join(map(str, self.dead_links))}"
        return "waiting for the leader" if self.awaits_leader else None

    @property
    def is_drained(self) -> bool:
        """Whether an operator wants it to serve no clients."""
        return self.reported["drained"]

    @property
    def part(self) -> str:
        """The kind of membership: "voter", "learner" or "joining"."""
        if self.voter:
            return "voter"
        return "joining" if self.will_vote else "learner"

    @property
    def role(self) -> str:
        """The Raft role that a voter reports, a non-voter's kind of membership, or "down"."""
        if not self.status:
            return "down"
        return str(self.status["role"]) if self.voter else self.part

    @property
    def state(self) -> str:
        """A short description of the member's condition, such as "up to date" or "drained"."""
        if not self.status:
            return f"down: {self.trouble}"
        if self._blockage:
            return self._blockage
        if self.is_drained:
            return "drained"
        if self.snapshot:
            return words(self.snapshot)
        if self.lag is None:
            return "up"  # there is no leader, or the member's progress is not known yet
        entries = "entry" if self.lag == 1 else "entries"
        return f"{self.lag:,} {entries} behind" if self.lag else "up to date"

    def row(self) -> dict[str, Any]:
        """The stable shape of one member in tables and JSON."""
        status = self.status
        return {
            "node_id": self.node_id,
            "role": self.role,
            "client_address": self.client_address,
            "peer_address": self.peer_address,
            "voter": self.voter,
            "joining": self.will_vote,
            "priority": self.priority,
            "zone": self.zone,
            "term": status and status["term"],
            "commit_index": status and status["commit_index"],
            "applied_index": status and status["applied_index"],
            "last_index": status and status["last_index"],
            "lag": self.lag,
            "clients": status["connections"] - 1
            if status
            else None,  # excludes this request's connection
            "clients_max": status and status["connections_max"],
            "uptime_s": status and status["uptime_s"],
            "version": status and status["version"],
            "free_bytes": self.storage["free_bytes"],
            "disk_low": bool(self.storage["low"]),
            "disk_full": bool(self.storage["full"]),
            "memory_low": bool(self.storage["memory_low"]),
            "drained": self.is_drained,
            "stalled_s": self.stalled_s,
            "sync_ms": self.sync_ms,
            "round_trip_ms": self.round_trip_ms,
            "dead_links": list(self.dead_links),
            "trouble": self.trouble
            or self.shortage
            or self._blockage
            or ("drained" if self.is_drained else None),
            "snapshot": self.snapshot,
            "catching_up": words(self.snapshot) or None,
        }


@lazy_attrs.frozen
class ClusterView:
    """The status of all members, collected at about the same time."""

    members: tuple[MemberView, ...]
    leader: MemberView | None
    """The member that reports being leader. If several do, it is the one with the highest term."""
    joining: int = 0
    """The ID of the server that answered, if it is joining and knows no members yet, or else 0."""

    @property
    def best(self) -> Status:
        """The best-informed member's status, or the default values if no member answered."""
        if self.leader is not None and self.leader.status is not None:
            return self.leader.status
        answers = [member.status for member in self.members if member.status is not None]
        return max(answers, key=newness, default=NO_STATUS)

    def member(self, node_id: int) -> MemberView:
        """Return the member with this ID. Raises UsageError if there is none."""
        self.check_joined()
        found = {one.node_id: one for one in self.members}
        if node_id not in found:
            raise UsageError(f"there is no member {node_id}: members are {sorted(found)}")
        return found[node_id]

    def require_leader(self) -> MemberView:
        """Return the leader. Raises NoLeader if none answered."""
        if self.leader is None:
            raise NoLeader(self.no_leader_in_words)
        return self.leader

    def check_joined(self) -> None:
        """Raise NoLeader if only a joining server answered, so that the members are unknown."""
        if self.joining:
            raise NoLeader(self.no_leader_in_words)

    @property
    def no_leader_in_words(self) -> str:
        """Why the view has no leader."""
        if self.joining:
            return (
                f"member {self.joining} is still joining, and does not know the other members yet: "
                "wait, or use the address of one of them"
            )
        return f"no leader: {self.up} of {len(self.members)} members responded"

    @property
    def has_formed(self) -> bool:
        """Whether any member that answered knows of a voter."""
        return any(one.voter for one in self.members)

    @property
    def has_majority(self) -> bool:
        """Whether enough voters answer for one of them to lead."""
        voters = [one for one in self.members if one.voter]
        return 2 * sum(one.status is not None for one in voters) > len(voters)

    @property
    def is_stalled(self) -> bool:
        """Whether writes cannot complete, because at least half of the voters are stalled."""
        voters = [one for one in self.members if one.voter]
        return 2 * sum(one.is_stalled for one in voters) >= len(voters) > 0

    @property
    def shortage(self) -> str | None:
        """ "disk low" or "memory low" while the leader refuses new data."""
        storage = self.leader.storage if self.leader else NO_STORAGE
        if storage["low"] or storage["cluster_shortage"] == "disk":
            return "disk low"
        return "memory low" if storage["memory_low"] else None

    @property
    def data_bytes(self) -> int | None:
        """How much data the cluster holds; None if no server has answered."""
        return self.best["storage"]["data_bytes"]

    @property
    def data_capacity_bytes(self) -> int | None:
        """How much data a majority of the voters can hold; None if too few have answered."""
        found = [one.storage["data_capacity_bytes"] for one in self.members if one.voter]
        return majority_capacity([one for one in found if one is not None], len(found))

    @property
    def data_in_words(self) -> str:
        """Such as "12 MiB of 9.8 GiB used"; empty if the capacity is unknown or unlimited."""
        capacity = size(self.data_capacity_bytes)
        return "" if capacity == "-" else f"{size(self.data_bytes)} of {capacity} used"

    @property
    def upgrade(self) -> UpgradeStatus | None:
        """The best-informed report on the upgrade; None if no server has answered.

        A leader of an older release knows no higher level, so it reports the upgrade as finished.
        """
        answers = [self.best, *(one.reported for one in self.members)]
        reports = [one["upgrade"] for one in answers if one["upgrade"]["oldest_release"]]
        return max(reports, key=lambda one: (one["level"], not one["finished"]), default=None)

    @property
    def upgrade_in_words(self) -> str:
        """The oldest release that can open the data, and what a higher level waits for."""
        if (upgrade := self.upgrade) is None:
            return ""
        text = f"Folkmoot {upgrade['oldest_release']} or later can open the data"
        if obstacle := upgrade["obstacle"]:
            text += f". The upgrade is not finished, because {obstacle}"
        return text

    @property
    def up(self) -> int:
        """How many members answered."""
        return sum(member.status is not None for member in self.members)

    @property
    def health(self) -> str:
        """A short summary of the cluster's health.

        "healthy", "catching up" (a member is far behind), "degraded" (a member is down, cut off,
        stalled or damaged, or a link between voters is dead), "stalled" (no quorum stores entries),
        "no leader", "down", or "disk low" or "memory low" (writes are refused).
        """
        if not self.up:
            return "down"
        if self.leader is None:
            return "no leader"
        if self.shortage is not None:
            return self.shortage
        if self.is_stalled:
            return "stalled"
        voters = {one.node_id: one for one in self.members if one.voter}
        has_dead_link = any(voters.keys() & one.dead_links.keys() for one in voters.values())
        is_damaged = any(one.storage["damage"] or one.storage["log_lost"] for one in self.members)
        if has_dead_link or is_damaged or not all(one.is_storing for one in self.members):
            return "degraded"
        return "catching up" if any(one.is_behind for one in self.members) else "healthy"

    def why_unhealthy(self, node_id: int) -> str:
        """Return what is wrong with one member; empty if nothing is. Raises UsageError."""
        one = self.member(node_id)
        if one.shortage:
            return one.shortage
        if not one.is_storing or one.is_behind or one.is_drained or one.dead_links:
            return "; ".join([one.state, *dict.fromkeys(one.dead_links.values())])
        return "" if self.leader else "the cluster has no leader"

    def as_data(self) -> dict[str, Any]:
        """Return the view as JSON data, in a format that is stable across releases."""
        best = self.best if self.up else None
        return {
            "cluster": best and best["cluster"],
            "cluster_id": best and best["cluster_id"],
            "health": self.health,
            "leader": self.leader.node_id if self.leader else None,
            "term": best and best["term"],
            "epoch": best and best["epoch"],
            "commit_index": best and best["commit_index"],
            "sessions": best and best["sessions"],
            "leases": best and best["leases"],
            "resources": best and best["resources"],
            "data_bytes": self.data_bytes,
            "data_capacity_bytes": self.data_capacity_bytes,
            "members": [member.row() for member in self.members],
            "configuration": best and best["configuration"],
            "upgrade": self.upgrade,
        }


def newness(status: Mapping[str, Any]) -> tuple[int, int]:
    """Return a sort key that is greatest for the most up-to-date status."""
    return int(status["term"]), int(status["commit_index"])


def merge(
    members: Sequence[Mapping[str, Any]],
    answers: Sequence[tuple[str, Mapping[str, Any] | FolkmootError]],
) -> ClusterView:
    """Build a view from the member list, and the status or error that each address returned."""
    found = {
        address: complete_status(cast("Status", status))
        for address, status in answers
        if isinstance(status, Mapping)
    }
    entries = [complete_entry(cast("MemberEntry", one)) for one in members]
    statuses = {status["node_id"]: status for status in found.values()}
    troubles = {
        address: str(error).removeprefix(address).lstrip(": ")
        for address, error in answers
        if isinstance(error, Exception)
    }
    obstacles = {at: obstacle_of(error) for at, error in answers if isinstance(error, Exception)}
    leaders = [status for status in statuses.values() if status["role"] == "leader"]
    leading = max(leaders, key=newness) if leaders else None
    lags = _lags(leading, statuses) if leading else {}
    seen = {one["node_id"]: one for one in leading["members"]} if leading else {}
    waiting = {i for i in statuses if leading and not _follows(statuses[i], leading, seen.get(i))}
    # Prefer the addresses that a member reports for itself: after a move, it knows them first.
    where = {one["node_id"]: one for one in entries}
    where |= {i: one for i in statuses for one in statuses[i]["members"] if one["node_id"] == i}
    views = tuple(
        MemberView(
            node_id=member["node_id"],
            client_address=where[member["node_id"]]["client_address"],
            peer_address=where[member["node_id"]]["peer_address"],
            voter=member["voter"],
            will_vote=member["will_vote"],
            priority=member["priority"],
            zone=member["zone"],
            status=statuses.get(member["node_id"]),
            trouble=""
            if member["node_id"] in statuses
            else troubles.get(member["client_address"], "another server answers at its address"),
            obstacle=obstacles.get(member["client_address"], Obstacle.NONE),
            lag=lags.get(member["node_id"]),
            sent=seen.get(member["node_id"], NO_ENTRY)["snapshot"],
            seen_by_leader=seen.get(member["node_id"], NO_ENTRY),
            awaits_leader=member["node_id"] in waiting,
            dead_links={
                link["node_id"]: link["cause"]
                for link in statuses.get(member["node_id"], NO_STATUS)["dead_links"]
                if link["node_id"] in statuses
            },
            reached_at=tuple(at for at in found if found[at]["node_id"] == member["node_id"]),
        )
        for member in entries
    )
    leader = next((view for view in views if leading and view.node_id == leading["node_id"]), None)
    # A server that joins gets the cluster's ID at once, but the members only with its data.
    joining = (i for i, one in statuses.items() if one["cluster_id"] and not one["members"])
    return ClusterView(views, leader, 0 if views else next(joining, 0))


def _follows(status: Status, leading: Status, seen: MemberEntry | None) -> bool:
    """Whether a member follows the leader, and has acknowledged an append since it started.

    `seen` is its entry in the leader's member list.
    """
    if status is leading:
        return True
    if seen is None or (status["leader"], status["term"]) != (leading["node_id"], leading["term"]):
        return False
    # Until a follower's first reply, the leader reports its own election as the last contact.
    return has_replied(seen) and (seen["last_contact_s"] or 0) <= status["uptime_s"]


def has_replied(seen: MemberEntry) -> bool:
    """Whether a member has responded to the leader whose member list has the entry `seen`."""
    return bool(seen["match_index"]) or seen["state"] in ("pipeline", "snapshot")


def _lags(leading: Status, statuses: Mapping[int, Status]) -> dict[int, int]:
    """Return how many committed entries each member has not applied, by node ID.

    For a member that did not respond, the leader's match index is used instead. A member whose
    index is unknown or 0, for example under a new leader, is omitted.
    """
    applied = {node_id: status["applied_index"] for node_id, status in statuses.items()}
    reached = {one["node_id"]: one["match_index"] for one in leading["members"]} | applied
    return {
        node_id: max(0, leading["commit_index"] - index)
        for node_id, index in reached.items()
        if index
    }


def snapshot_of(
    receiving: Mapping[str, object] | None, sent: Mapping[str, Any] | None, *, is_up: bool
) -> dict[str, object] | None:
    """Return a snapshot transfer's progress, or None if there is no transfer.

    The member's own report, `receiving`, is preferred to the leader's report, `sent`.
    """
    if receiving:
        return dict(receiving)
    if not sent or (is_up and sent["received_bytes"] >= sent["size_bytes"]):
        return None
    return {"phase": "receiving", "restored_entries": 0, "live_entries": None, **sent}


def share_of(snapshot: Mapping[str, Any]) -> float:
    """Return the completed fraction of a snapshot transfer's current phase, from 0 to 1."""
    if snapshot["phase"] == "receiving":
        done, total = snapshot["received_bytes"], snapshot["size_bytes"]
    elif snapshot["phase"] == "restoring":
        done, total = snapshot["restored_entries"], snapshot["live_entries"] or 0
    else:
        return 1.0
    return min(done / total, 1.0) if total else 0.0


def words(snapshot: Mapping[str, Any] | None) -> str:
    """Describe a snapshot transfer's progress briefly. Returns an empty string for None."""
    if snapshot is None:
        return ""
    if snapshot["phase"] == "receiving":
        return f"snapshot {share_of(snapshot):.0%} of {size(snapshot['size_bytes'])}"
    if snapshot["phase"] == "restoring":
        total = snapshot["live_entries"]
        of = "" if total is None else f" of {total:,}"
        return f"restoring {snapshot['restored_entries']:,}{of} entries"
    return "installing"
