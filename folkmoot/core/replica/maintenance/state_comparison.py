"""Detects diverged replicas by comparing digests of their resources (bug J8).

Pure: no I/O, no clock, no randomness.

A difference in state is only reported to operators, because the snapshots of a correct machine can
differ. `result_comparison.py` acts if a custom resource's results differ, and `version_check.py`
stops the server if a new version of a custom state machine disagrees with the older version.

Log time is divided into *rounds*. After the first batch of a round, which is the same batch on all
members, each member hashes a *window* of resources in ID order and sends the digests to the others.
The round number determines where the window starts, so all members choose about the same resources.
Only digests from the same log index are compared.

Hashing must fit in one turn. Large resources are therefore compared by size only, and a member
sends UNREAD for resources that it had no time to hash.
"""

from __future__ import annotations

import hashlib
from collections.abc import Mapping
from itertools import chain, islice
from typing import ClassVar

from folkmoot.core import lazy_attrs
from folkmoot.core.diagnostics.status import ComparisonSection, DifferingResource
from folkmoot.core.diagnostics.trace import TraceEvent
from folkmoot.core.protocol.levels import Levels
from folkmoot.core.replica.local_member import LocalMember
from folkmoot.core.replica.maintenance.result_comparison import ResultComparison
from folkmoot.core.replica.maintenance.version_check import VersionCheck
from folkmoot.core.replica.member_frames import DIGEST_BYTES, DIGESTS_MAX, Digests, encode_digests
from folkmoot.core.replica.ports import Post
from folkmoot.core.state.machine_faults.votes import Findings
from folkmoot.core.state.resources.resource import Resource
from folkmoot.core.types import NodeId

ROUND_MS = 5000
ROUND_WORK_S = 0.005
"""The time budget for hashing resources in one round of the state comparison. No further resource
is hashed once it is spent.
"""
STATE_BYTES_MAX = 1 << 20
"""A resource whose state machine reports a larger size is compared by size only."""
SLOW_S = 0.02
SKIP_MS = 60 * ROUND_MS
"""A resource that took at least SLOW_S to hash is left out of the state comparison until log time
reaches the next multiple of SKIP_MS.
"""
ROUNDS_KEPT = 4
"""For how many comparison rounds this member keeps its own digests. A member that lags by more
rounds is not compared.
"""
DIFFERING_MAX = 1024
"""The maximum number of diverged resources that are tracked."""
LISTED_MAX = 20
"""The maximum number of diverged resources that a status report lists."""
UNREAD = bytes(DIGEST_BYTES)
_GOLDEN = 0x9E3779B9
"""2**32 divided by the golden ratio. Multiplied by the round number, it selects the first resource
that a comparison round hashes.

Its multiples spread evenly modulo 2**32, even if only every second or tenth is used. Every resource
is therefore compared eventually, although rounds without writes are skipped.
"""


@lazy_attrs.frozen
class StatesDiffer(TraceEvent):
    """A resource's state differs between this member and another."""

    severity: ClassVar[str] = "error"
    resource: str
    member: NodeId
    index: int

    def __str__(self) -> str:
        return (
            f"{self.resource} is not the same here and on member {self.member}, at entry "
            f"{self.index}: its machine is not deterministic, the members run different code, or "
            "memory is faulty. `folkmoot doctor` says which member differs from the others"
        )


class StateComparison:
    """Exchanges digests with the other members, and tracks which resources have diverged."""

    def __init__(self, local: LocalMember, post: Post, findings: Findings) -> None:
        self._member = local
        self._post = post
        self.versions = VersionCheck(local, post)
        self.results = ResultComparison(local, post, findings)
        self.due_at = self._round_at = _next(self._member.multiplexer.time, ROUND_MS)
        """`Applier` calls `take` after each batch whose log time is at least this."""
        self._own: dict[int, Digests] = {}
        """This member's digests from the latest rounds, by log index."""
        self._heard: dict[NodeId, tuple[int, Digests]] = {}
        """For each other member, the latest (log index, digests) that could not be compared on
        arrival. They are kept because this member may not have reached that index yet.
        """
        self._differing: dict[int, set[NodeId]] = {}
        self._skipped_until: dict[int, int] = {}
        """For each resource ID that was slow to hash, the log time until which it is not hashed. A
        comparison round adds at most one resource.
        """

    def differing(self) -> dict[int, list[NodeId]]:
        """Return, by resource ID, the members whose state differed at the last comparison."""
        resources = self._member.multiplexer.directory.resources
        members = self._member.raft.configuration.members
        found = {i: sorted(ids & members.keys()) for i, ids in self._differing.items()}
        return {i: ids for i, ids in found.items() if ids and i in resources}

    def status(self) -> ComparisonSection:
        """Return this part of the server's status."""
        resources, found = self._member.multiplexer.directory.resources, self.differing()
        return {"differing": len(found), "differing_resources": _named(resources, found)}

    def peer_up(self, node_id: NodeId, versions: Levels) -> None:
        """Note the machine versions of a member that has connected."""
        self.versions.peer_up(node_id, versions, self.differing())

    def heard_older(self, sender: NodeId, index: int, theirs: Digests) -> None:
        """Check digests from a member that runs an older version of a custom state machine.

        Raises ConfigError if this member's newer version has produced a different state.
        """
        self.versions.on_received(sender, index, theirs)
        self._schedule()

    def take(self) -> None:
        """Run the comparisons that are due after a batch. May raise ConfigError."""
        self.versions.applied()
        if self._member.multiplexer.time >= self._round_at:
            self._take_round()
        self._schedule()

    def _schedule(self) -> None:
        self.due_at = 0 if self.versions.is_pending else self._round_at

    def _take_round(self) -> None:
        """Start a comparison round: hash some resources, and send the digests to all members.

        The round is skipped if there is no other member, or if this member is far behind in
        applying its log.
        """
        state, members = self._member.multiplexer, self._member.raft.configuration.members
        self._round_at = _next(state.time, ROUND_MS)
        others = sorted(members.keys() - {self._member.node_id})
        is_behind = self._member.raft.log_time - state.time > ROUNDS_KEPT * ROUND_MS
        self.results.take_round(is_behind=is_behind)
        if not others or is_behind:
            return  # nobody to compare with, or hashing would slow down catching up
        self._differing = {i: {*ids} for i, ids in self.differing().items()}
        self._skipped_until = {
            i: until for i, until in self._skipped_until.items() if until > state.time
        }
        self._heard = {i: one for i, one in self._heard.items() if i in members}
        window = _window(state.directory.resources, state.time // ROUND_MS)
        self.versions.take_round(window, self._differing)
        digests = self._own[state.index] = self._digests(window)
        if len(self._own) > ROUNDS_KEPT:
            del self._own[next(iter(self._own))]
        frame = encode_digests(state.index, digests)
        for node_id in others:
            self._post(node_id, frame)
        for node_id, (index, theirs) in self._heard.items():
            if index == state.index:
                self._compare(node_id, index, theirs)

    def on_received(self, sender: NodeId, index: int, theirs: Digests) -> None:
        """Compare another member's digests, or keep them until this member reaches `index`."""
        if index in self._own:
            self._compare(sender, index, theirs)
        elif sender in self._member.raft.configuration.members:
            self._heard[sender] = index, theirs

    def _digests(self, window: list[Resource]) -> Digests:
        state, clock = self._member.multiplexer, self._member.clock
        found = {resource.id: UNREAD for resource in window}
        began = now = clock()
        for resource in window:
            if resource.id in self._skipped_until:
                continue
            found[resource.id] = _digest(resource)
            before, now = now, clock()
            if now - before >= SLOW_S:
                self._skipped_until[resource.id] = _next(state.time, SKIP_MS)
            if now - began >= ROUND_WORK_S:
                break
        return found

    def _compare(self, member: NodeId, index: int, theirs: Digests) -> None:
        resources = self._member.multiplexer.directory.resources
        for resource_id, digest in self._own[index].items():
            # A resource that the other member lacks counts as different. If this member lacks one,
            # the other member reports it.
            other = theirs.get(resource_id, b"" if _covers(theirs, resource_id) else UNREAD)
            if UNREAD in (digest, other) or resource_id not in resources:
                continue
            known = self._differing.get(resource_id, set())
            if digest == other:
                if known and not _is_large(resources[resource_id]):  # equal sizes prove nothing
                    known.discard(member)
            elif member not in known and (known or len(self._differing) < DIFFERING_MAX):
                self._differing[resource_id] = known | {member}
                self._member.trace(StatesDiffer(resources[resource_id].describe(), member, index))


def _named(
    resources: Mapping[int, Resource], found: Mapping[int, list[NodeId]]
) -> list[DifferingResource]:
    first = sorted(found)[:LISTED_MAX]
    return [{"name": resources[i].name, "id": i, "members": found[i]} for i in first]


def _next(time: int, period_ms: int) -> int:
    return (time // period_ms + 1) * period_ms


def _window(resources: Mapping[int, Resource], round_number: int) -> list[Resource]:
    """Return up to DIGESTS_MAX consecutive resources to hash in a comparison round.

    `resources` is in ID order. The round number determines the first resource, and the selection
    wraps around from the highest ID to the lowest.
    """
    first = (round_number * _GOLDEN % 2**32) * len(resources) // 2**32
    ring = chain(islice(resources.values(), first, None), islice(resources.values(), first))
    return list(islice(ring, DIGESTS_MAX))


def _covers(window: Digests, resource_id: int) -> bool:
    """Return whether `resource_id` falls in the range of IDs that a member's digests cover."""
    if len(window) < DIGESTS_MAX:
        return True  # a short window contains all of the member's resources
    first, *_, last = window
    return first < resource_id < last if first < last else not last < resource_id < first


def _is_large(resource: Resource) -> bool:
    try:
        return (resource.hooks.snapshot_bytes or 0) > STATE_BYTES_MAX
    except Exception:  # noqa: BLE001 - as in `_digest`
        return True


def _digest(resource: Resource) -> bytes:
    if resource.fault is not None:
        return UNREAD  # faults are compared through the log instead
    try:
        size_bytes = resource.hooks.snapshot_bytes
        if size_bytes is None:
            return UNREAD
        is_large = size_bytes > STATE_BYTES_MAX
        state = b"%d" % size_bytes if is_large else resource.pack_state("snapshot")
    except KeyboardInterrupt:
        raise
    except BaseException:  # noqa: BLE001 - compaction handles a machine that cannot be saved
        return UNREAD
    return hashlib.sha256(state + resource.codec.encode()).digest()[:DIGEST_BYTES]
