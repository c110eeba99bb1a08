"""The beginning of a cluster: its first members agree on an id, and only then does anybody vote.

Pure: no I/O, no clock, no randomness. Driven by `core/replica/membership/handshake.py`, which hands
over what the other members say of themselves whenever two of them meet.

    NEW       the directory was made, and knows the list of the first members
    AGREED    it has heard all of them, and has stored the cluster's id. This is made of the ids of
              their directories, which are random: so it is the same on all members, and no other
              cluster has it.
    FOUNDED   it has heard that all have stored it, or that another member is founded. It has stored
              that, too, and votes from now on.

So nobody votes before each listed member has a directory that belongs to this cluster and no other:

    1. three servers start with the same list, and form a cluster.
    2. the disk of one is lost. It starts again, with the same list, on an empty directory.
    3. were it to vote, it could help to elect a leader that lacks what it had acknowledged. But it
       is NEW, and the two others are FOUNDED: it stops, and says why.

Nor do two clusters that were started from one configuration file ever take each other's members:
their directories differ, and so do their ids.
"""

from __future__ import annotations

import hashlib
import zlib
from collections.abc import Mapping, Sequence
from typing import Any

import attrs

from folkmoot.core import lazy_attrs
from folkmoot.core.config import NodeConfig
from folkmoot.core.errors import ConfigError
from folkmoot.core.protocol.identity import NO_CLUSTER, Identity
from folkmoot.core.protocol.levels import Calls, Levels
from folkmoot.core.raft import Configuration
from folkmoot.core.snapshot.bootstrap import Bootstrap
from folkmoot.core.types import NodeId
from folkmoot.transport.codec import pack

_LIST_CHARACTERS_MAX = 2000


@lazy_attrs.frozen
class Introduction:
    """What a member says of itself."""

    node_id: NodeId
    cluster_id: bytes
    directory_id: bytes
    is_founded: bool
    beginning: Mapping[str, Any] = attrs.field(factory=dict)
    """What its cluster begins with, by name; nothing once it is founded."""
    machines: Sequence[object] = ()
    """A checksum of the calls of each type that it begins with; none once it is founded."""
    claim: str = ""
    """Why it waits for another cluster, which lists it as a member."""

    @property
    def has_cluster(self) -> bool:
        """Whether it knows its cluster's id."""
        return self.cluster_id != NO_CLUSTER

    def is_ahead_of(self, other: Introduction) -> bool:
        """Whether the owner of the same directory has said this after `other`."""
        steps = (self.has_cluster, self.is_founded), (other.has_cluster, other.is_founded)
        return self.directory_id == other.directory_id and steps[0] > steps[1]

    @classmethod
    def of(cls, identity: Identity) -> Introduction:
        """Return what the owner of a directory says."""
        who = identity.node_id, identity.cluster_id, identity.directory_id
        if identity.is_founded:
            return cls(*who, is_founded=True)
        calls = Bootstrap.decode(identity.bootstrap).configuration.calls
        return cls(*who, False, _beginning(identity), [_checksum(*one) for one in calls.items()])


def _checksum(type_name: str, calls: bytes) -> int:
    """Stand for the calls of one type in HELLO, which has no room for them all."""
    return zlib.crc32(type_name.encode() + calls)


def _beginning(identity: Identity) -> dict[str, Any]:
    """Return what must be the same on all first members, by the name that a user knows it by."""
    bootstrap = Bootstrap.decode(identity.bootstrap)
    members = sorted(bootstrap.configuration.members.items())
    listed = " ".join(f"{i}={one.peer_address},{one.client_address}" for i, one in members)
    if len(listed) > _LIST_CHARACTERS_MAX:
        listed = f"{len(members)} members, {hashlib.sha256(listed.encode()).hexdigest()}"
    begins: dict[str, Any] = {"cluster": bootstrap.cluster, "members": listed}
    begins |= {f"limits.{name}": value for name, value in bootstrap.limits.items()}
    begins["versions of machines"] = dict(bootstrap.configuration.levels)
    return begins | {"restored backup": identity.restore_id.hex()}


class Founding:
    """One member's way from a new directory to a vote. `next` says what it is to store."""

    def __init__(self, identity: Identity) -> None:
        self.identity = identity
        """As it is stored."""
        self._others = self._listed(identity).members.keys() - {identity.node_id}
        self._begins = _beginning(identity)
        self.refusals: dict[NodeId, str] = {}
        """Why members would not speak to this one."""
        self._heard: dict[NodeId, Introduction] = {}

    @staticmethod
    def _listed(identity: Identity) -> Configuration:
        return Bootstrap.decode(identity.bootstrap).configuration

    @property
    def is_alone(self) -> bool:
        """Whether there is no other first member."""
        return not self._others

    def heard(self, theirs: Introduction) -> None:
        """Take what another first member says, its last word."""
        before = self._heard.get(theirs.node_id)
        # Two links may bring what it says out of order, and it never goes back.
        is_old = before is not None and before.is_ahead_of(theirs)
        if theirs.node_id in self._others and not is_old:
            self._heard[theirs.node_id] = theirs

    def silent(self, node_id: NodeId, directory_id: bytes) -> bool:
        """A member's link has ended. Returns whether its word counted, and is to be asked for.

        It may have been started as another one by mistake, and never come back as that.
        """
        known = self._heard.get(node_id)
        if self.identity.has_cluster or known is None or known.directory_id != directory_id:
            return False
        del self._heard[node_id]
        return True

    def next(self) -> Identity | None:
        """Return what is to be stored now; None: others are waited for."""
        own, heard = self.identity, self._heard.values()
        if any(one.is_founded and one.cluster_id == own.cluster_id for one in heard):
            return attrs.evolve(own, is_founded=True)  # so all have stored it
        if self.waiting():
            return None
        return attrs.evolve(own, is_founded=True) if own.has_cluster else self._agreed()

    def _agreed(self) -> Identity:
        """Return this member's identity once it knows the directories of all."""
        identity = self.identity
        bootstrap = Bootstrap.decode(identity.bootstrap)
        directories = self._directories()
        members = {
            node_id: attrs.evolve(one, directory_id=directories[node_id])
            for node_id, one in bootstrap.configuration.members.items()
        }
        # Of a type that they have differently, the first leader puts in force what they share.
        calls = {
            name: own
            for name, own in bootstrap.configuration.calls.items()
            if all(_checksum(name, own) in one.machines for one in self._heard.values())
        }
        configuration = attrs.evolve(bootstrap.configuration, members=members, calls=calls)
        agreed = attrs.evolve(bootstrap, configuration=configuration)
        return attrs.evolve(identity, bootstrap=agreed.encode(), cluster_id=self._cluster_id())

    def _directories(self) -> dict[NodeId, bytes]:
        own = {self.identity.node_id: self.identity.directory_id}
        return own | {node_id: one.directory_id for node_id, one in self._heard.items()}

    def _cluster_id(self) -> bytes:
        """Make the cluster's id: what it is made of is random, and the same for all members."""
        parts = [sorted(self._begins.items()), sorted(self._directories().items())]
        return hashlib.sha256(pack(["folkmoot", parts])).digest()[:16]

    def waiting(self) -> dict[NodeId, str]:
        """Return which members are waited for, and for what."""
        return {one: why for one in sorted(self._others) if (why := self._lacks(one))}

    def _lacks(self, node_id: NodeId) -> str:
        theirs, own = self._heard.get(node_id), self.identity
        if theirs is None:
            return self.refusals.get(node_id, "it has not been reached")
        if theirs.is_founded:
            return f"it belongs to cluster {theirs.cluster_id.hex()} already"
        different = differences(self._begins, theirs.beginning)
        if different:
            return f"it was started with {different}"
        if own.has_cluster:
            if theirs.cluster_id == own.cluster_id:
                return ""
            known = self._listed(own).members[node_id].directory_id
            if theirs.directory_id != known:
                return (
                    "its data directory was replaced while the cluster was being founded. Start "
                    "all others first: the cluster may have begun without this server. If they all "
                    "wait, nothing is stored yet: remove all data directories, and start again"
                )
            return theirs.claim or "it has not stored the cluster's id yet"
        is_ready = self._heard.keys() == self._others
        if is_ready and theirs.has_cluster and theirs.cluster_id != self._cluster_id():
            return f"it knows cluster {theirs.cluster_id.hex()}, of other data directories"
        return ""


def differences(ours: Mapping[str, Any], theirs: Mapping[str, Any]) -> str:
    """Say what another member begins with that this one does not."""
    found = [
        f"{name} {theirs.get(name)!r}, this server with {value!r}"
        for name, value in ours.items()
        if theirs.get(name) != value
    ]
    return "; ".join(found)


def new_identity(
    config: NodeConfig, directory_id: bytes, levels: Levels, calls: Calls | None = None
) -> Identity:
    """Return what a new directory begins with, of a program that knows these levels and calls."""
    return Identity(directory_id, config.node_id, Bootstrap.of(config, levels, calls).encode())


def check_founder(config: NodeConfig) -> None:
    """Raise ConfigError if a server that would create a cluster was meant to join one."""
    if config.join.replaces or not config.join.votes:
        raise ConfigError(
            "--replaces and --reader (join.replaces, join.votes) need --join: without it "
            "this server would create a separate cluster"
        )


def required_node_id(config: NodeConfig, found: Identity) -> NodeId:
    """Return the node ID that a used data directory must have, or 0 if any will do."""
    # A member that joined later may be missing from the list of initial members.
    is_first = bool(Bootstrap.decode(found.bootstrap).configuration.members)
    is_listed = is_first or found.node_id in {one.node_id for one in config.members}
    return config.node_id if config.members and is_listed else NodeId(0)


def founded_alone(identity: Identity) -> Identity:
    """Return the identity of a member that has no other to agree with."""
    founding = Founding(identity)
    agreed = founding.next()
    assert agreed is not None, f"waiting for {founding.waiting()}"
    return attrs.evolve(agreed, is_founded=True)
