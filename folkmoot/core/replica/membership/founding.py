"""Bootstraps (founds) a cluster: the initial members agree on its ID before any of them votes.

Pure: no I/O, no clock, no randomness.

`MemberLifecycle` passes in each `Introduction` that another member sends in its handshake. A member
goes through three states:

1. New: its data directory exists, and lists the initial members.
2. Agreed: it has heard from all of them, and has stored the cluster ID. The ID is derived from
   their random directory IDs, so it is the same on all members and unique to this cluster.
3. Founded: it has learned that all members have stored the ID, or that another member is founded.
   It has stored that fact too, and votes from now on.

No member therefore votes until every listed member has a directory that belongs to this cluster.
This protects against a lost disk:

1. Three servers start with the same member list, and form a cluster.
2. One loses its disk, and restarts with the same list and an empty directory.
3. If it voted, it could help elect a leader that lacks entries it had acknowledged. But it is new
   while the others are founded, so it stops with an explanation.

Two clusters that were started from the same configuration file also reject each other's members,
because their directories, and hence their IDs, differ.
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
from folkmoot.core.protocol.codec import pack
from folkmoot.core.protocol.identity import NO_CLUSTER, Identity
from folkmoot.core.protocol.levels import Calls, Levels
from folkmoot.core.raft import Configuration
from folkmoot.core.snapshot.bootstrap import Bootstrap
from folkmoot.core.types import NodeId

_LIST_CHARACTERS_MAX = 2000
_RESTORE = "restored backup"


@lazy_attrs.frozen
class Introduction:
    """A member's identity and bootstrap progress, as sent in its handshake."""

    node_id: NodeId
    cluster_id: bytes
    directory_id: bytes
    is_founded: bool
    beginning: Mapping[str, Any] = attrs.field(factory=dict)
    """The settings that all initial members must share, by name. Empty once the sender has finished
    bootstrapping.
    """
    machines: Sequence[object] = ()
    """For each of the sender's state machine types, a checksum of the commands that it supports.
    Empty once the sender has finished bootstrapping.
    """
    claim: str = ""
    """Why the member delays bootstrapping, if another cluster still lists it as a member."""
    has_keyring: bool | None = None
    """Whether the member encrypts its data, or None if it did not say. This is not part of
    `beginning`, because a member may gain a keyring after the cluster ID was derived from that.
    """

    @property
    def has_cluster(self) -> bool:
        """Whether the member has stored its cluster's ID."""
        return self.cluster_id != NO_CLUSTER

    def is_ahead_of(self, other: Introduction) -> bool:
        """Return whether this introduction shows more bootstrap progress than `other`.

        Always false if the two come from different data directories.
        """
        steps = (self.has_cluster, self.is_founded), (other.has_cluster, other.is_founded)
        return self.directory_id == other.directory_id and steps[0] > steps[1]

    @classmethod
    def of(cls, identity: Identity) -> Introduction:
        """Return the introduction of the server that has this stored identity."""
        who = identity.node_id, identity.cluster_id, identity.directory_id
        if identity.is_founded:
            return cls(*who, is_founded=True)
        calls = Bootstrap.decode(identity.bootstrap).configuration.calls
        return cls(
            *who, False, _shared_settings(identity), [_checksum(*one) for one in calls.items()]
        )


def _checksum(type_name: str, calls: bytes) -> int:
    """Return a checksum of one machine type's calls. The full list would not fit in HELLO."""
    return zlib.crc32(type_name.encode() + calls)


def _shared_settings(identity: Identity) -> dict[str, Any]:
    """Return the settings that all initial members must share, under user-facing names."""
    bootstrap = Bootstrap.decode(identity.bootstrap)
    members = sorted(bootstrap.configuration.members.items())
    listed = " ".join(f"{i}={one.peer_address},{one.client_address}" for i, one in members)
    if len(listed) > _LIST_CHARACTERS_MAX:
        listed = f"{len(members)} members, {hashlib.sha256(listed.encode()).hexdigest()}"
    settings: dict[str, Any] = {"cluster": bootstrap.cluster, "members": listed}
    settings |= {f"limits.{name}": value for name, value in bootstrap.limits.items()}
    settings["versions of machines"] = dict(bootstrap.configuration.levels)
    return settings | {_RESTORE: identity.restore_id.hex()}


class Founding:
    """One member's side of the bootstrap protocol. `next` returns the identity to store next."""

    def __init__(self, identity: Identity, *, has_keyring: bool = False) -> None:
        self.identity = identity
        """The identity that is currently on disk."""
        self._has_keyring = has_keyring
        self._others = self._listed(identity).members.keys() - {identity.node_id}
        self._settings = _shared_settings(identity)
        self.refusals: dict[NodeId, str] = {}
        """The reason given by each member that refused this server's handshake."""
        self._heard: dict[NodeId, Introduction] = {}

    @staticmethod
    def _listed(identity: Identity) -> Configuration:
        return Bootstrap.decode(identity.bootstrap).configuration

    @property
    def is_alone(self) -> bool:
        """Whether this server is the only initial member."""
        return not self._others

    def on_received(self, theirs: Introduction) -> None:
        """Record another initial member's introduction, unless a later one is already known."""
        before = self._heard.get(theirs.node_id)
        # Two links can deliver introductions out of order, but a member's state only advances.
        is_old = before is not None and before.is_ahead_of(theirs)
        if theirs.node_id in self._others and not is_old:
            self._heard[theirs.node_id] = theirs

    def silent(self, node_id: NodeId, directory_id: bytes) -> bool:
        """Forget a disconnected member's introduction, unless the cluster ID is already stored.

        The server may have been started with the wrong member ID, and may never return under that
        ID. Returns True if the introduction was dropped, and must be requested again.
        """
        known = self._heard.get(node_id)
        if self.identity.has_cluster or known is None or known.directory_id != directory_id:
            return False
        del self._heard[node_id]
        return True

    def next(self) -> Identity | None:
        """Return the next identity to store, or None while waiting for other members."""
        own, heard = self.identity, self._heard.values()
        if any(one.is_founded and one.cluster_id == own.cluster_id for one in heard):
            # A member finishes bootstrapping only after all members have stored the cluster ID, so
            # this server need not wait to hear from the rest.
            return attrs.evolve(own, is_founded=True)
        if self.waiting():
            return None
        return attrs.evolve(own, is_founded=True) if own.has_cluster else self._agreed()

    def _agreed(self) -> Identity:
        """Return this member's identity with the cluster ID, once all directory IDs are known."""
        identity = self.identity
        bootstrap = Bootstrap.decode(identity.bootstrap)
        directories = self._directories()
        members = {
            node_id: attrs.evolve(one, directory_id=directories[node_id])
            for node_id, one in bootstrap.configuration.members.items()
        }
        # Leave out the state machine types whose commands differ between members. The first leader
        # will activate the commands that all members have.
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
        """Derive the cluster ID from the shared settings and all members' random directory IDs."""
        parts = [sorted(self._settings.items()), sorted(self._directories().items())]
        return hashlib.sha256(pack(["folkmoot", parts])).digest()[:16]

    def waiting(self) -> dict[NodeId, str]:
        """Return the members that bootstrapping is waiting for, each with the reason."""
        return {one: why for one in sorted(self._others) if (why := self._lacks(one))}

    def _lacks(self, node_id: NodeId) -> str:
        theirs, own = self._heard.get(node_id), self.identity
        if theirs is None:
            return self.refusals.get(node_id, "it has not been reached")
        if theirs.is_founded:
            return f"it belongs to cluster {theirs.cluster_id.hex()} already"
        different = differences(self._settings, theirs.beginning)
        if self._settings[_RESTORE] != theirs.beginning.get(_RESTORE):
            different += ": restore all members with the same backup, --bump and --after INDEX"
        if different:
            return f"it was started with {different}"
        if theirs.has_keyring not in (None, self._has_keyring):
            who = "this server" if theirs.has_keyring else "it"
            return f"{who} would store the data in plaintext: set storage.keyring on all members"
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
            return f"it has agreed on cluster {theirs.cluster_id.hex()} with other data directories"
        return ""


def differences(ours: Mapping[str, Any], theirs: Mapping[str, Any]) -> str:
    """Describe how another member's bootstrap settings differ from this server's."""
    found = [
        f"{name} {theirs.get(name)!r}, this server with {value!r}"
        for name, value in ours.items()
        if theirs.get(name) != value
    ]
    return "; ".join(found)


def new_identity(
    config: NodeConfig, directory_id: bytes, levels: Levels, calls: Calls | None = None
) -> Identity:
    """Return the identity to store in a new data directory.

    `levels` holds the initial feature level and state machine versions, and `calls` identifies the
    state machines' commands.
    """
    return Identity(directory_id, config.node_id, Bootstrap.of(config, levels, calls).encode())


def check_founder(config: NodeConfig) -> None:
    """Raise ConfigError if a server that would create a cluster was meant to join one."""
    if config.join.replaces or not config.join.votes:
        raise ConfigError(
            "--replaces and --reader (join.replaces, join.votes) need --join: without it "
            "this server would create a separate cluster"
        )


def required_node_id(config: NodeConfig, found: Identity) -> NodeId:
    """Return the node ID that the settings expect of a used data directory, or 0 if any will do."""
    # A member that joined later may be missing from the list of initial members.
    is_first = bool(Bootstrap.decode(found.bootstrap).configuration.members)
    is_listed = is_first or found.node_id in {one.node_id for one in config.members}
    return config.node_id if config.members and is_listed else NodeId(0)


def founded_alone(identity: Identity) -> Identity:
    """Return the fully bootstrapped identity of a cluster's only initial member."""
    founding = Founding(identity)
    agreed = founding.next()
    assert agreed is not None, f"waiting for {founding.waiting()}"
    return attrs.evolve(agreed, is_founded=True)
