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

from folkmoot.core.errors import ConfigError
from folkmoot.core.protocol.levels import PROGRAM, Levels, level_of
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

VERSION_CHECK_LEVEL = 4
"""The program level that a member must support to receive the digests."""
WORK_S = 0.02
"""No further resource is read for one frame after this long."""
ROUNDS_KEPT = 4

Differing = Mapping[int, Collection[NodeId]]
"""By resource ID, the members whose state is known to differ from this one's."""


class VersionCheck:
    """This member's part. It can be older in one type and newer in another."""

    def __init__(self, local: LocalMember, post: Post) -> None:
        self._local = local
        self._post = post
        machines = local.multiplexer.directory.types.machines.items()
        self._versions = {name: one.type_version for name, one in machines if not is_built_in(one)}
        self._newer: dict[NodeId, set[str]] = {}
        """The types of which each member has a newer version than this one."""
        self._own: dict[int, Digests] = {}
        """This member's digests in the latest rounds, by entry."""
        self._pending: dict[NodeId, tuple[int, Digests]] = {}
        """What older members sent about entries that are not applied here yet."""

    # As the older member.

    def peer_up(self, node_id: NodeId, versions: Levels, differing: Differing) -> None:
        """Send digests to a member that has connected, if it has a newer version of a machine."""
        members = self._local.raft.configuration.members
        self._newer = {i: one for i, one in self._newer.items() if i in members and i != node_id}
        types = {name for name, own in self._versions.items() if level_of(versions, name) > own}
        if not types or level_of(versions, PROGRAM) < VERSION_CHECK_LEVEL:
            return
        self._newer[node_id] = types
        resources = self._local.multiplexer.directory.resources
        suspects = [resources[i] for i in differing]
        self._send(node_id, [*suspects, *_sample(resources.values(), types)], differing)

    def take_round(self, window: Sequence[Resource], differing: Differing) -> None:
        """Take the digests of a comparison round, and send them to the members that are newer."""
        voters = self._local.raft.configuration.voters
        if 2 * len(voters & self._newer.keys()) < len(voters):
            for node_id in self._newer:
                self._send(node_id, window, differing)
        if digests := self._digests(filter(self._is_ahead, window)):
            self._own[self._local.multiplexer.index] = digests
            if len(self._own) > ROUNDS_KEPT:
                del self._own[next(iter(self._own))]

    def _send(self, node_id: NodeId, resources: Iterable[Resource], differing: Differing) -> None:
        # A resource that also differs from a third member says nothing about the new version.
        digests = self._digests(
            one
            for one in resources
            if one.type_name in self._newer[node_id] and {*differing.get(one.id, ())} <= {node_id}
        )
        if digests:
            index = self._local.multiplexer.index
            self._post(node_id, encode_digests(index, digests, VERSION_DIGESTS))

    def _digests(self, resources: Iterable[Resource]) -> Digests:
        found, clock = {}, self._local.clock
        ends_at = clock() + WORK_S
        for resource in islice(resources, DIGESTS_MAX):
            if digest := _digest(resource):
                found[resource.id] = digest
            if clock() >= ends_at:
                break
        return found

    # As the newer member.

    @property
    def is_pending(self) -> bool:
        """Whether a check waits for an entry to be applied."""
        return bool(self._pending)

    def heard(self, sender: NodeId, index: int, theirs: Digests) -> None:
        """Take an older member's digests at an entry. Raises ConfigError if this one's differ."""
        if sender not in self._local.raft.configuration.voters:
            return  # any client can add a learner
        if index < self._local.multiplexer.index:
            self._compare(sender, index, theirs, self._own.get(index, {}))
        else:
            self._pending.setdefault(sender, (index, theirs))
            self.applied()

    def applied(self) -> None:
        """Run the checks that wait for the last applied entry. Raises ConfigError."""
        state = self._local.multiplexer
        resources = state.directory.resources
        for sender, (index, theirs) in list(self._pending.items()):
            if index <= state.index:
                del self._pending[sender]
            if index == state.index:  # an installed snapshot can skip it
                own = {i: _digest(resources[i]) for i in theirs if i in resources}
                self._compare(sender, index, theirs, own)

    def _compare(self, sender: NodeId, index: int, theirs: Digests, own: Digests) -> None:
        for resource_id, digest in own.items():
            resource = self._local.multiplexer.directory.resources.get(resource_id)
            is_same = not digest or theirs.get(resource_id, digest) == digest
            if resource is not None and not is_same and self._is_ahead(resource):
                raise self._refusal(resource, sender, index)

    def _is_ahead(self, resource: Resource) -> bool:
        """Whether this member has a version of a custom machine that is not in force yet."""
        name = resource.type_name
        return self._versions.get(name, 0) > level_of(self._local.multiplexer.levels, name)

    def _refusal(self, resource: Resource, member: NodeId, index: int) -> ConfigError:
        version = self._versions[resource.type_name]
        what = " or ".join(filter(None, [resource.record_method, "stored_bytes"]))
        return ConfigError(
            f"version {version} of machine {resource.type_name!r} is incompatible with the older "
            f"version on member {member}: at entry {index}, {what} of {resource.name!r} differs. "
            "Install the older version, or one that changes nothing until context.version is "
            f"{version} (see check_machine(previous=)). If this server has already served "
            "with the new version, also give it an empty directory and --join"
        )


def _sample(resources: Iterable[Resource], types: Collection[str]) -> list[Resource]:
    """Return resources of all ages, alternating between the types."""
    by_type: dict[str, list[Resource]] = {name: [] for name in sorted(types)}
    for resource in resources:
        if resource.type_name in by_type:
            by_type[resource.type_name].append(resource)
    spread = [found[:: 1 + len(found) // DIGESTS_MAX] for found in by_type.values()]
    return [one for one in chain.from_iterable(zip_longest(*spread)) if one is not None]


def _digest(resource: Resource) -> bytes:
    """Hash what a snapshot stores and what a quota counts. Empty if the machine has failed."""
    if resource.fault is not None:
        return b""
    try:
        record = resource.pack_state(resource.record_method) if resource.record_method else b""
    except KeyboardInterrupt:
        raise
    except BaseException:  # noqa: BLE001 - compaction deals with a machine that cannot be saved
        return b""
    return hashlib.sha256(b"%d %b" % (stored_bytes(resource), record)).digest()[:DIGEST_BYTES]
