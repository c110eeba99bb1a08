"""Ask the members of a cluster how they are, each for itself, and put their answers together.

No session is opened, no leader is needed and a member that is down is part of the answer: this is
for looking at clusters that may be in trouble.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

import anyio
import attrs

from folkmoot.cli.catching_up import snapshot_of, words
from folkmoot.cli.server_questions import conversation
from folkmoot.core.errors import (
    ConfigError,
    ConnectionLost,
    FolkmootError,
    OtherCluster,
    PermissionDenied,
    UsageError,
)

LAG_MAX = 1000
"""A member that is so many entries behind could not take another's place yet."""


async def ask(address: str, operation: str, *arguments: object, timeout_s: float) -> Any:
    """Ask the one server at `address`; return its answer.

    Raises ConnectionLost naming the address, RemoteProtocolError for what is no folkmoot server,
    and what the server itself answered with.
    """
    try:
        with anyio.fail_after(timeout_s):
            async with conversation(address, timeout_s=timeout_s) as talk:
                return await talk.ask(operation, *arguments)
    except TimeoutError:
        raise ConnectionLost(f"{address} did not answer within {timeout_s:g} s") from None


@attrs.frozen
class MemberView:
    """One member: what it says of itself, or why it does not."""

    node_id: int
    client_address: str
    peer_address: str
    voter: bool
    will_vote: bool
    """It is no voter yet, and becomes one once it has caught up."""
    priority: int
    """Leadership goes to the highest one."""
    zone: str
    status: Mapping[str, Any] | None
    """Its own answer; None when it is down."""
    trouble: str = ""
    """Why there is no answer."""
    lag: int | None = None
    """Entries of the leader's log that it has not confirmed to the leader; None where unknown."""
    sent: Mapping[str, object] | None = None
    """What the leader says of a snapshot that it sends to it."""

    @property
    def snapshot(self) -> dict[str, object] | None:
        """How far the snapshot is that it gets, if it gets one."""
        own = self.status.get("receiving") if self.status else None
        return snapshot_of(own, self.sent, is_up=self.status is not None)

    @property
    def storage(self) -> Mapping[str, Any]:
        """What it says of its disk; empty when it is down."""
        return self.status.get("storage", {}) if self.status else {}

    @property
    def shortage(self) -> str | None:
        """ "disk low" or "memory low" where less is free than the reserve."""
        if self.storage.get("low"):
            return "disk low"
        return "memory low" if self.storage.get("memory_low") else None

    @property
    def is_drained(self) -> bool:
        """Whether an operator wants it to serve no clients."""
        return bool(self.status and self.status.get("drained"))

    @property
    def part(self) -> str:
        """Its part in decisions: voter, learner or joining."""
        if self.voter:
            return "voter"
        return "joining" if self.will_vote else "learner"

    @property
    def role(self) -> str:
        """Its role in its own words, or "down"; of one that does not vote its part."""
        if not self.status:
            return "down"
        return str(self.status["role"]) if self.voter else self.part

    @property
    def state(self) -> str:
        """How it is, in a few words."""
        if not self.status:
            return f"down: {self.trouble}"
        if self.is_drained:
            return "drained"
        if self.snapshot:
            return words(self.snapshot)
        if self.lag is None:
            return "up"  # nobody leads, or the leader has not heard of it yet
        entries = "entry" if self.lag == 1 else "entries"
        return f"{self.lag:,} {entries} behind" if self.lag else "up to date"

    def row(self) -> dict[str, Any]:
        """The stable shape of one member in tables and JSON."""
        status = self.status or {}
        return {
            "node_id": self.node_id,
            "role": self.role,
            "client_address": self.client_address,
            "peer_address": self.peer_address,
            "voter": self.voter,
            "joining": self.will_vote,
            "priority": self.priority,
            "zone": self.zone,
            "term": status.get("term"),
            "commit_index": status.get("commit_index"),
            "applied_index": status.get("applied_index"),
            "last_index": status.get("last_index"),
            "lag": self.lag,
            "clients": status["connections"] - 1
            if status
            else None,  # one of them is this question
            "clients_max": status.get("connections_max"),
            "uptime_s": status.get("uptime_s"),
            "version": status.get("version"),
            "free_bytes": self.storage.get("free_bytes"),
            "disk_low": bool(self.storage.get("low")),
            "memory_low": bool(self.storage.get("memory_low")),
            "drained": bool(status.get("drained")),
            "trouble": self.trouble or self.shortage or ("drained" if self.is_drained else None),
            "snapshot": self.snapshot,
            "catching_up": words(self.snapshot) or None,
        }


@attrs.frozen
class ClusterView:
    """All members at about one time."""

    members: tuple[MemberView, ...]
    leader: MemberView | None
    """The member that leads in the highest term that a member knows."""

    @property
    def best(self) -> Mapping[str, Any]:
        """The best-informed member's answer; empty when no member answered."""
        if self.leader is not None and self.leader.status is not None:
            return self.leader.status
        answers = [member.status for member in self.members if member.status is not None]
        return max(answers, key=_newness, default={})

    def member(self, node_id: int) -> MemberView:
        """Return one of them. Raises UsageError."""
        found = {one.node_id: one for one in self.members}
        if node_id not in found:
            raise UsageError(f"there is no member {node_id}: members are {sorted(found)}")
        return found[node_id]

    @property
    def has_majority(self) -> bool:
        """Whether enough voters answer for one of them to lead."""
        voters = [one for one in self.members if one.voter]
        return 2 * sum(one.status is not None for one in voters) > len(voters)

    @property
    def up(self) -> int:
        """How many members answered."""
        return sum(member.status is not None for member in self.members)

    @property
    def health(self) -> str:
        """One word on the whole.

        "healthy", "catching up" (a member is far behind), "degraded" (a member is down), "no
        leader", "down", or "disk low" or "memory low" (the leader's: writes are refused).
        """
        if not self.up:
            return "down"
        if self.leader is None:
            return "no leader"
        if self.leader.shortage is not None:
            return self.leader.shortage
        if self.up < len(self.members):
            return "degraded"
        is_behind = any((one.lag or 0) > LAG_MAX or one.snapshot for one in self.members)
        return "catching up" if is_behind else "healthy"

    def as_data(self) -> dict[str, Any]:
        """The stable shape in JSON."""
        best = self.best
        return {
            "cluster": best.get("cluster"),
            "cluster_id": best.get("cluster_id"),
            "health": self.health,
            "leader": self.leader.node_id if self.leader else None,
            "term": best.get("term"),
            "epoch": best.get("epoch"),
            "commit_index": best.get("commit_index"),
            "sessions": best.get("sessions"),
            "resources": best.get("resources"),
            "members": [member.row() for member in self.members],
            "configuration": best.get("configuration"),
        }


def _newness(status: Mapping[str, Any]) -> tuple[int, int]:
    return int(status["term"]), int(status["commit_index"])


async def look(addresses: Sequence[str], *, timeout_s: float) -> ClusterView:
    """Ask all members. The first address that answers says who they are.

    Raises ConnectionLost naming every address when none answers.
    """
    answers = await _ask_all(addresses, timeout_s)
    known = [answer for answer in answers.values() if isinstance(answer, Mapping)]
    if not known:
        for answer in answers.values():
            if isinstance(answer, ConfigError | PermissionDenied):  # asking again will not help
                raise answer
        raise ConnectionLost("no server answers: " + "; ".join(str(e) for e in answers.values()))
    _check_one_cluster(answers)
    newest = max(known, key=_newness)
    others = {str(member["client_address"]) for member in newest["members"]} - {*addresses}
    answers |= await _ask_all(sorted(others), timeout_s)
    return merge(newest["members"], list(answers.items()))


def _check_one_cluster(answers: Mapping[str, Mapping[str, Any] | FolkmootError]) -> None:
    """Raise OtherCluster where the addresses that were given lead to two."""
    found = {
        str(status["cluster_id"]): address
        for address, status in answers.items()
        if isinstance(status, Mapping) and status["cluster_id"]
    }
    if len(found) > 1:
        where = " and ".join(f"{address} to {one}" for one, address in found.items())
        raise OtherCluster(f"these addresses lead to two clusters, {where}: correct the list")


async def _ask_all(
    addresses: Sequence[str], timeout_s: float
) -> dict[str, Mapping[str, Any] | FolkmootError]:
    answers: dict[str, Mapping[str, Any] | FolkmootError] = {}

    async def one(address: str) -> None:
        try:
            answers[address] = await ask(address, "status", timeout_s=timeout_s)
        except FolkmootError as error:
            answers[address] = error

    async with anyio.create_task_group() as group:
        for address in addresses:
            group.start_soon(one, address)
    return answers


def merge(
    members: Sequence[Mapping[str, Any]],
    answers: Sequence[tuple[str, Mapping[str, Any] | FolkmootError]],
) -> ClusterView:
    """Put the answers together. Pure."""
    found = [status for _, status in answers if isinstance(status, Mapping)]
    newest = max(found, key=_newness, default={})
    # At an address that was given there may be a server of another cluster.
    ours = [one for one in found if one.get("cluster_id") == newest.get("cluster_id")]
    statuses = {status["node_id"]: status for status in ours}
    troubles = {
        address: str(error).removeprefix(address).lstrip(": ")
        for address, error in answers
        if isinstance(error, Exception)
    }
    leaders = [status for status in statuses.values() if status["role"] == "leader"]
    leading = max(leaders, key=_newness) if leaders else None
    lags = _lags(leading, statuses) if leading else {}
    sent = {one["node_id"]: one.get("snapshot") for one in leading["members"]} if leading else {}
    views = tuple(
        MemberView(
            node_id=member["node_id"],
            client_address=member["client_address"],
            peer_address=member["peer_address"],
            voter=member["voter"],
            will_vote=bool(member.get("will_vote")),
            priority=int(member.get("priority", 1)),
            zone=str(member.get("zone", "")),
            status=statuses.get(member["node_id"]),
            trouble=""
            if member["node_id"] in statuses
            else troubles.get(member["client_address"], "another server answers at its address"),
            lag=lags.get(member["node_id"]),
            sent=sent.get(member["node_id"]),
        )
        for member in members
    )
    leader = next((view for view in views if leading and view.node_id == leading["node_id"]), None)
    return ClusterView(views, leader)


def _lags(
    leading: Mapping[str, Any], statuses: Mapping[int, Mapping[str, object]]
) -> dict[int, int]:
    """Entries that members have not applied yet, or, of one that does not answer, have not got.

    Of one that a new leader has not heard of it is unknown: then it has none here.
    """
    reached = {node_id: status["applied_index"] for node_id, status in statuses.items()}
    reached = {one["node_id"]: one["match_index"] for one in leading["members"]} | reached
    return {
        node_id: max(0, leading["commit_index"] - index)
        for node_id, index in reached.items()
        if index
    }
