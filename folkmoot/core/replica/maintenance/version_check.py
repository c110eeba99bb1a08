"""Checks a new version of a custom state machine against members that run an older one.

Pure: no I/O, no clock, no randomness. Driven by `state_comparison.py`.

Until all members have a version, it must store and count exactly what the previous one does.
Otherwise an older member, or this one after a rollback, would misread its snapshots, and a quota
would accept a write on one member and reject it on another. Only the older code can say what is
right, so an older member sends digests of its resources at some entry, and the newer member stops
if its own digests at that entry differ. It does not compact while such a check is pending.

- An older member sends digests when its link comes up, ahead of any commit index. A server that has
  just started has not applied that entry yet, so it is checked before it answers a write.
- It sends them again in each round of the state comparison, for differences that show only in later
  data. That ends once half of the voters are newer, because stopping them would stop the cluster.
"""

from __future__ import annotations

import hashlib
from collections.abc import Collection, Iterable, Mapping, Sequence
from itertools import chain, islice, zip_longest

from folkmoot.core.diagnostics.damage_advice import REJOIN
from folkmoot.core.errors import ConfigError
from folkmoot.core.protocol.levels import Levels, level_of
from folkmoot.core.replica.local_member import LocalMember
from folkmoot.core.replica.member_frames import (
    DIGEST_BYTES,
    DIGESTS_MAX,
    VERSION_DIGESTS,
    Digests,
    encode_digests,
)
from folkmoot.core.replica.ports import Post
from folkmoot.core.state.access.usage import stored_bytes
from folkmoot.core.state.machine import is_built_in
from folkmoot.core.state.resources.resource import Resource
from folkmoot.core.types import NodeId

WORK_S = 0.02
"""The time budget for one frame of digests. No further resource is hashed once it is spent."""
ROUNDS_KEPT = 4

Differing = Mapping[int, Collection[NodeId]]
"""By resource ID, the members whose state is known to differ from this one's."""


class VersionCheck:
    """Implements both sides of the version check.

    A member can have the older version of one machine type and the newer version of another.
    """

    def __init__(self, local: LocalMember, post: Post) -> None:
        self._member = local
        self._post = post
        machines = local.multiplexer.directory.types.machines.items()
        self._versions = {name: one.type_version for name, one in machines if not is_built_in(one)}
        self._newer: dict[NodeId, set[str]] = {}
        """For each member, the machine types of which it has a newer version than this member."""
        self._own: dict[int, Digests] = {}
        """This member's digests from the latest rounds, by log index."""
        self._pending: dict[NodeId, tuple[int, Digests]] = {}
        """Digests from older members, for log indexes that this member has not applied yet."""

    # -- as the older member -----------------------------------------------------------------------

    def peer_up(self, node_id: NodeId, versions: Levels, differing: Differing) -> None:
        """Send digests to a member that has connected, if it has a newer version of a machine."""
        members = self._member.raft.configuration.members
        self._newer = {i: one for i, one in self._newer.items() if i in members and i != node_id}
        types = {name for name, own in self._versions.items() if level_of(versions, name) > own}
        if not types:
            return
        self._newer[node_id] = types
        resources = self._member.multiplexer.directory.resources
        suspects = [resources[i] for i in differing]
        self._send(node_id, [*suspects, *_sample(resources.values(), types)], differing)

    def take_round(self, window: Sequence[Resource], differing: Differing) -> None:
        """Do the version check for the resources (`window`) of one state comparison round.

        Members with newer state machines are sent digests only while they are fewer than half of
        the voters, because a mismatch stops them. Where this member's own version is above the
        active one, it keeps its digests to check against those of older members.
        """
        voters = self._member.raft.configuration.voters
        if 2 * len(voters & self._newer.keys()) < len(voters):
            for node_id in self._newer:
                self._send(node_id, window, differing)
        if digests := self._digests(filter(self._is_ahead, window)):
            self._own[self._member.multiplexer.index] = digests
            if len(self._own) > ROUNDS_KEPT:
                del self._own[next(iter(self._own))]

    def _send(self, node_id: NodeId, resources: Iterable[Resource], differing: Differing) -> None:
        # Skip resources that are known to differ between this member and a third one. This member's
        # copy may be the wrong one, so a mismatch would not show a fault in the newer version.
        digests = self._digests(
            one
            for one in resources
            if one.type_name in self._newer[node_id] and {*differing.get(one.id, ())} <= {node_id}
        )
        if digests:
            index = self._member.multiplexer.index
            self._post(node_id, encode_digests(index, digests, VERSION_DIGESTS))

    def _digests(self, resources: Iterable[Resource]) -> Digests:
        found, clock = {}, self._member.clock
        ends_at = clock() + WORK_S
        for resource in islice(resources, DIGESTS_MAX):
            if digest := _digest(resource):
                found[resource.id] = digest
            if clock() >= ends_at:
                break
        return found

    # -- as the newer member -----------------------------------------------------------------------

    @property
    def is_pending(self) -> bool:
        """Whether received digests are waiting for this member to apply their log index."""
        return bool(self._pending)

    def on_received(self, sender: NodeId, index: int, theirs: Digests) -> None:
        """Check the digests that a member with an older state machine computed at `index`.

        The check is postponed if this member has not applied `index` yet. Digests from learners are
        ignored. Raises ConfigError on a mismatch.
        """
        if sender not in self._member.raft.configuration.voters:
            return  # a learner must not be able to stop this server: any client can add one
        if index < self._member.multiplexer.index:
            self._compare(sender, index, theirs, self._own.get(index, {}))
        else:
            self._pending.setdefault(sender, (index, theirs))
            self.applied()

    def applied(self) -> None:
        """Check the received digests whose log index has just been applied.

        Raises ConfigError if they differ from this member's.
        """
        state = self._member.multiplexer
        resources = state.directory.resources
        for sender, (index, theirs) in list(self._pending.items()):
            if index <= state.index:
                del self._pending[sender]
            if index == state.index:  # installing a snapshot can skip past `index`
                own = {i: _digest(resources[i]) for i in theirs if i in resources}
                self._compare(sender, index, theirs, own)

    def _compare(self, sender: NodeId, index: int, theirs: Digests, own: Digests) -> None:
        for resource_id, digest in own.items():
            resource = self._member.multiplexer.directory.resources.get(resource_id)
            is_same = not digest or theirs.get(resource_id, digest) == digest
            if resource is not None and not is_same and self._is_ahead(resource):
                raise self._refusal(resource, sender, index)

    def _is_ahead(self, resource: Resource) -> bool:
        """Whether this member has a newer version of the resource's state machine than the cluster
        has activated.
        """
        name = resource.type_name
        return self._versions.get(name, 0) > level_of(self._member.multiplexer.levels, name)

    def _refusal(self, resource: Resource, member: NodeId, index: int) -> ConfigError:
        version = self._versions[resource.type_name]
        what = " or ".join(filter(None, [resource.record_method, "stored_bytes"]))
        return ConfigError(
            f"version {version} of machine {resource.type_name!r} is incompatible with the older "
            f"version on member {member}: at entry {index}, {what} of {resource.name!r} differs. "
            "Install the older version, or one that changes nothing until context.version is "
            f"{version} (see check_machine(previous=)). If this server has already served "
            f"with the new version, it must also be rebuilt. {REJOIN}"
        )


def _sample(resources: Iterable[Resource], types: Collection[str]) -> list[Resource]:
    """Return a sample that spans old and new resources, alternating between the types."""
    by_type: dict[str, list[Resource]] = {name: [] for name in sorted(types)}
    for resource in resources:
        if resource.type_name in by_type:
            by_type[resource.type_name].append(resource)
    spread = [found[:: 1 + len(found) // DIGESTS_MAX] for found in by_type.values()]
    return [one for one in chain.from_iterable(zip_longest(*spread)) if one is not None]


def _digest(resource: Resource) -> bytes:
    """Hash a resource's snapshot record and quota usage. Empty if its machine has failed."""
    if resource.fault is not None:
        return b""
    try:
        record = resource.pack_state(resource.record_method) if resource.record_method else b""
    except KeyboardInterrupt:
        raise
    except BaseException:  # noqa: BLE001 - compaction deals with a machine that cannot be saved
        return b""
    return hashlib.sha256(b"%d %b" % (stored_bytes(resource), record)).digest()[:DIGEST_BYTES]
