"""The handshake between members, and the addresses that they announce in it.

Pure: no I/O, no clock, no randomness.

Each member opens a link to every other member and sends HELLO. The answer is WELCOME or REFUSED.
No other frame passes until each side has verified that the other:

- belongs to the same founded cluster (during founding, they repeat the handshake on each change);
- is the intended member, with its registered data directory and, under TLS, certificate;
- runs in only one process (core/replica/membership/duplicate_members.py);
- has not been removed. A lagging server may not know a newer member, which may be the leader.
  IDs are never reused, so an ID above all known ones identifies a new member.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping
from typing import Any

import attrs

from folkmoot.core import lazy_attrs
from folkmoot.core.config import replicated_limits
from folkmoot.core.errors import (
    ConfigError,
    FolkmootError,
    NotAMember,
    NotLeader,
    RemoteProtocolError,
    Unavailable,
)
from folkmoot.core.protocol.address import check_reachable
from folkmoot.core.protocol.client_frames import PROTOCOL_VERSION, FrameType, decode, encode
from folkmoot.core.protocol.codec import is_dict_of, pack, unpack
from folkmoot.core.protocol.frame import encode_frame
from folkmoot.core.protocol.identity import NO_CLUSTER
from folkmoot.core.protocol.levels import PROGRAM, SERVING_LEVEL, level_of
from folkmoot.core.protocol.releases import OLD_SERVER
from folkmoot.core.raft import Role
from folkmoot.core.raft.membership import MemberInfo
from folkmoot.core.replica.local_member import LocalMember
from folkmoot.core.replica.member_frames import INFO
from folkmoot.core.replica.membership.duplicate_members import DuplicateDetector
from folkmoot.core.replica.membership.founding import Introduction
from folkmoot.core.replica.membership.lifecycle import MemberLifecycle, abandoned
from folkmoot.core.snapshot.bootstrap import check_peer_limits
from folkmoot.core.types import NodeId

_Members = Mapping[NodeId, MemberInfo]


@lazy_attrs.frozen
class Met:
    """The outcome of a handshake with another member."""

    node_id: NodeId
    info: MemberInfo
    is_up: bool
    """Whether the link may carry other frames. While either side is still bootstrapping it may not,
    and the handshake is repeated whenever one of them makes progress.
    """
    details: Mapping[str, Any]
    """All details that the member sent in its HELLO or WELCOME."""
    refusal: FolkmootError | None = None
    """The error to close the link with, if the sender was trying to reach a different member.

    Unavailable means that this server has replaced that member, so no address is misconfigured.
    """


class PeerHandshake:
    """Builds this server's handshake frames, and verifies and records those of other members."""

    def __init__(self, local: LocalMember, lifecycle: MemberLifecycle) -> None:
        self._member = local
        self._lifecycle = lifecycle
        identity = self._lifecycle.identity
        config, own = self._member.config, self._member.config.member()
        self.own = MemberInfo(
            own.peer_address,
            own.client_address,
            identity.directory_id,
            priority=config.priority,
            zone=config.zone,
        )
        self.announced: dict[NodeId, MemberInfo] = {}
        """The latest `MemberInfo` that each member, including this one, has announced."""
        if not config.is_embedded:
            self.announced[identity.node_id] = self.own
        self.duplicates = DuplicateDetector()
        self._members: _Members = {}
        self._members_from: tuple[_Members, _Members] = ({}, {})

    # -- outgoing frames ---------------------------------------------------------------------------

    def present(self, certificate: str) -> None:
        """Set the name of the TLS certificate that this server announces to the other members.

        Raises ConfigError if the cluster has registered a different name for this member.
        """
        node_id = self._member.node_id
        known = self._member.raft.configuration.certificate_of(node_id)
        if known not in ("", certificate):
            raise ConfigError(
                f"tls.directory has the certificate of {certificate}, but member {node_id} is "
                f"registered as {known}: use a certificate with that name"
            )
        self.own = self.announced[node_id] = attrs.evolve(self.own, certificate=certificate)

    def hello(self, to: NodeId) -> bytes:
        """Return the HELLO frame that opens a link to member `to`."""
        own = self._lifecycle.identity
        announced = {"to": int(to), **self._introduction()}
        return encode(
            FrameType.HELLO, PROTOCOL_VERSION, "peer", own.cluster_id, own.node_id, announced
        )

    def welcome(self) -> bytes:
        """Return the WELCOME frame, which includes this server's state machines and limits."""
        own = self._lifecycle.identity
        announced = self._introduction() | self._member.multiplexer.directory.machines()
        announced["limits"] = replicated_limits(self._member.config.limits)
        who = PROTOCOL_VERSION, own.cluster_id, own.node_id
        return encode(FrameType.WELCOME, *who, *self.leader_fields(), announced)

    def _introduction(self) -> dict[str, Any]:
        reported = Introduction.of(self._lifecycle.identity)
        return {
            "info": self.own.encode(),
            "is_founded": reported.is_founded,
            "beginning": reported.beginning,
            **({"machines": reported.machines} if reported.machines else {}),
            **({"claim": claim} if (claim := self._lifecycle.claim) else {}),
            "has_keyring": bool(self._member.config.storage.keyring),
            "receipts": True,  # a member of 0.10.0 refuses a server without this
            "started_at": self._member.started_at,
            "election_timeout_ms": int(1000 * self._member.config.raft.election_timeout_s),
        }

    # -- incoming frames ---------------------------------------------------------------------------

    def heard_hello(self, body: bytes, identity: str | None = None) -> Met:
        """Verify another member's HELLO. Raises RemoteProtocolError or NotAMember to refuse it.

        `identity` is the name in the link's certificate, or None without TLS.
        """
        version, role, cluster_id, node_id, announced = decode(FrameType.HELLO, body)
        self._check_version(node_id, version)
        own = self._lifecycle.identity.node_id
        if role != "peer" or type(announced) is not dict:
            raise RemoteProtocolError(
                f"this is the peer port, which does not accept role {role!r}; clients connect to "
                f"{self.own.client_address}"
            )
        self._check_sender(node_id, cluster_id, announced, identity)
        wanted = announced.get("to")
        if wanted != own:
            return self._misdirected(node_id, cluster_id, announced, wanted)
        met = self._meet(node_id, cluster_id, announced)
        if met.is_up:
            self.duplicates.connected(met.node_id, announced.get("started_at", 0.0))
        return self._record(met)

    def _misdirected(
        self, node_id: int, cluster_id: bytes, announced: Mapping[str, Any], wanted: object
    ) -> Met:
        """Handle a HELLO that was meant for a different member, as after a change of address.

        The link is refused, but the HELLO still gives the sender's address. This lets two members
        find each other even if both have moved.
        """
        info, theirs = _parse_introduction(node_id, cluster_id, announced)
        own = self._lifecycle.identity
        if cluster_id == self._lifecycle.cluster_id and self._is_successor_of(wanted):
            # This server also dials the member whose address it took, and so reaches itself. Skip
            # the membership check for such a HELLO.
            if node_id != own.node_id:
                self._check_member(theirs)
            taken = Unavailable(f"member {own.node_id} has taken the address of member {wanted}")
            return Met(theirs.node_id, info, False, announced, taken)
        text = f"member {node_id} expected member {wanted!r:.20}, but reached member {own.node_id}"
        refusal = RemoteProtocolError(
            f"{text}: an address is wrong, or the sender is trying other addresses after a refusal"
        )
        if own.is_founded and theirs.is_founded and node_id != own.node_id:
            self._check_member(theirs)
            return Met(theirs.node_id, info, False, announced, refusal)
        if not own.is_founded:
            self._lifecycle.claimed(theirs, wanted)
        raise refusal

    def _is_successor_of(self, node_id: object) -> bool:
        """Whether this server may have taken over the peer address of member `node_id`.

        True if that member has a lower ID, and so joined earlier, and is either missing from the
        configuration or listed at this server's address.
        """
        if type(node_id) is not int or not 0 < node_id < self._member.node_id:
            return False
        members = self._member.raft.configuration.members
        if (known := members.get(NodeId(node_id))) is None:
            return True
        own = members.get(self._member.node_id, self.own)
        return known.peer_address == own.peer_address

    def heard_welcome(
        self, expected: NodeId, address: str, body: bytes, identity: str | None = None
    ) -> Met:
        """Verify a WELCOME. Raises RemoteProtocolError if invalid or from the wrong member."""
        version, cluster_id, node_id, _, _, announced = decode(FrameType.WELCOME, body)
        self._check_version(node_id, version)
        if node_id != expected:
            raise RemoteProtocolError(f"member {node_id} answers at {address}, expected {expected}")
        _check_abilities(node_id, announced)
        self._check_sender(node_id, cluster_id, announced, identity)
        met = self._meet(node_id, cluster_id, announced)
        # Compare limits only once both sides have finished bootstrapping. Until then `Founding`
        # reports differing limits, and needs the link to stay open.
        if met.is_up:
            check_peer_limits(met.node_id, self._member.config.limits, announced.get("limits", {}))
        return self._record(met)

    def _check_sender(
        self, node_id: int, cluster_id: bytes, announced: Mapping[str, Any], identity: str | None
    ) -> None:
        """Refuse a HELLO or WELCOME that does not match the link's certificate."""
        if identity is None:
            return
        info, theirs = _parse_introduction(node_id, cluster_id, announced)
        if info.certificate != identity:
            raise RemoteProtocolError(f"{identity} claims to be {info.certificate!r:.120}")
        if cluster_id != self._lifecycle.cluster_id:
            if self._member.raft.committed_configuration.is_retired(identity):
                raise RemoteProtocolError(f"{identity} is the name of a member that was removed")
            return  # the link cannot come up without a common cluster ID: see `_meet`
        if self._member.raft.committed_configuration.has_left(theirs.node_id):
            raise self._no_member(theirs.node_id)
        self.check_certificate(theirs.node_id, identity)

    def check_certificate(self, node_id: NodeId, identity: str | None) -> None:
        """Raise RemoteProtocolError unless the certificate `identity` may act as member `node_id`.

        If the member has no registered certificate, any is accepted except a removed member's. The
        cluster has then just formed or enabled TLS, and the leader is about to register them.
        """
        raft, own = self._member.raft, self._member.node_id
        present = raft.configuration
        # A joining server may still have an outdated configuration, so it cannot check.
        if identity is None or own > present.last_id:
            return
        known = present.certificate_of(node_id)
        if known == identity:
            return
        refused = f"the certificate of {identity} cannot speak as member {node_id}"
        if known:
            raise RemoteProtocolError(f"{refused}, which is registered as {known}")
        if present.is_retired(identity):
            raise RemoteProtocolError(f"{refused}: it belongs to a member that was removed")
        # A server with a leader learns of new members through the log, so it can refuse unknown
        # ones. A sole voter stops instead: see `MemberLifecycle.stop_as_stale`.
        is_unknown = node_id > present.last_id and node_id != raft.leader
        if is_unknown and raft.is_led(self._member.clock()) and not present.is_alone(own):
            raise RemoteProtocolError(f"{refused}: no such member is known here")
        # Only a sole voter applies the access rules here. With several voters, this server's copy
        # of the rules may be stale, and could make it refuse its own leader.
        is_shut_out = self._member.multiplexer.sessions.policy.shuts_out(identity)
        if is_unknown and is_shut_out and present.is_alone(own):
            raise RemoteProtocolError(f"{refused}: a rule denies it everything")

    def _record(self, met: Met) -> Met:
        if met.is_up:
            self.announced[met.node_id] = met.info
            timeout_ms = met.details.get("election_timeout_ms")
            if type(timeout_ms) is int:
                self._member.raft.state.timeouts[met.node_id] = timeout_ms / 1000
        return met

    @staticmethod
    def _check_version(node_id: int, version: int) -> None:
        if version != PROTOCOL_VERSION:
            text = f"member {node_id} speaks protocol version {version}"
            raise RemoteProtocolError(f"{text}, this server {PROTOCOL_VERSION}")

    def _meet(self, node_id: int, cluster_id: bytes, announced: Mapping[str, Any]) -> Met:
        """Check the sender's cluster and membership, and decide whether the link is up."""
        info, theirs = _parse_introduction(node_id, cluster_id, announced)
        own = self._lifecycle.identity
        if node_id == own.node_id:
            raise RemoteProtocolError(
                f"the server at {info.peer_address} has this server's own member ID, {node_id}: "
                "check the addresses and node IDs"
            )
        if theirs.cluster_id in self._lifecycle.succeeds:
            raise NotAMember(
                f"cluster {theirs.cluster_id.hex()} lost its majority and was replaced (folkmoot "
                f"recover): move the data of member {node_id} aside, as it may hold writes that "
                "the new cluster lacks, and restart it with --join"
            )
        if own.is_founded and theirs.is_founded:
            self._check_member(theirs)
        elif not own.is_founded:
            self._lifecycle.record_introduction(theirs)
        elif theirs.cluster_id != own.cluster_id and not self._is_known(theirs):
            raise NotAMember(_new_directory(theirs.node_id, own.cluster_id))
        return Met(theirs.node_id, info, own.is_founded and theirs.is_founded, announced)

    def _is_known(self, theirs: Introduction) -> bool:
        """Return whether the sender's data directory is the one registered for its member ID.

        If so, an introduction without the cluster's ID is merely stale: a newer one overtook it on
        another link.
        """
        known = self._member.raft.configuration.members.get(theirs.node_id)
        return known is not None and known.directory_id == theirs.directory_id

    def _check_member(self, theirs: Introduction) -> None:
        """Refuse a server from another cluster, a removed member, or a wrong data directory."""
        own, raft = self._lifecycle.identity, self._member.raft
        node_id, present = theirs.node_id, raft.configuration
        if theirs.cluster_id != own.cluster_id:
            raise RemoteProtocolError(
                f"member {node_id} belongs to cluster {theirs.cluster_id.hex()}, this server to "
                f"{own.cluster_id.hex()}: check the addresses"
            )
        known = present.members.get(node_id)
        if present.is_alone(own.node_id) and node_id > present.last_id:
            self._lifecycle.stop_as_stale(node_id)
        if present.has_left(node_id) and present.index <= raft.commit_index:
            raise self._no_member(node_id)
        if known is not None and known.directory_id not in (b"", theirs.directory_id):
            text = (
                f"the data directory of member {node_id} is {known.directory_id.hex()}, and this "
                f"is {theirs.directory_id.hex()}: start it on the right one"
            )
            # The refusal is final only once the configuration commits. Until then, the same ID
            # could still go to a different joining server.
            is_certain = present.index <= raft.commit_index
            raise NotAMember(text) if is_certain else RemoteProtocolError(text)

    def _no_member(self, node_id: NodeId) -> NotAMember:
        """Return the refusal for a former member."""
        if node_id in self._member.raft.committed_configuration.abandoned:
            return abandoned(f"member {node_id} did not catch up", "its peer address")
        return NotAMember(f"member {node_id} has been removed from this cluster")

    def silent(self, met: Met) -> None:
        """Handle the end of an incoming link on which a member had sent HELLO."""
        if met.is_up:
            self.duplicates.disconnected(met.node_id)
        self._lifecycle.silent(met.node_id, met.info.directory_id)

    def change(self, *, is_drained: bool) -> bytes:
        """Update this server's `MemberInfo`, and return the INFO frame that announces it."""
        self.own = self.announced[self._member.node_id] = attrs.evolve(
            self.own, is_drained=is_drained
        )
        return encode_frame(INFO, pack(self.own.encode()))

    def heard_info(self, sender: NodeId, body: bytes) -> None:
        """Record a member's INFO frame. Raises RemoteProtocolError if it is malformed."""
        try:
            self.announced[sender] = MemberInfo.decode(*unpack(body))
        except (TypeError, ValueError) as error:
            raise RemoteProtocolError(f"INFO of member {sender}: {error}") from error

    def lost(self, node_id: NodeId) -> None:
        """Forget a disconnected member's `MemberInfo`, which may differ when it reconnects."""
        self.announced.pop(node_id, None)

    def regained(self, node_id: NodeId, announced: Mapping[str, Any]) -> None:
        """Restore the `MemberInfo` from a member's handshake when its link comes up.

        The handshake has already recorded it. But if the end of the member's old link was handled
        after that handshake, `lost` has removed the record again.
        """
        if "info" in announced:
            self.announced.setdefault(node_id, MemberInfo.decode(*announced["info"]))

    def members(self) -> _Members:
        """Return the configuration's members, updated with their latest announcements.

        The configuration alone can be stale: a leader must first record each announcement, and this
        server may need a snapshot before it receives that entry.
        """
        known = self._member.raft.configuration.members
        # Cache the result, because thousands of clients may connect at once.
        if (known, self.announced) != self._members_from:
            self._members_from, self._members = (
                (known, dict(self.announced)),
                _as_announced(known, self.announced),
            )
        return self._members

    def leader_fields(self) -> tuple[int, str]:
        """Return the leader's node ID and client address.

        Returns (0, "") if no leader is known, or if the leader was removed and is about to step
        down.
        """
        leader, members = self._member.raft.leader, self._member.raft.configuration.members
        if leader is None or leader not in members:
            return (0, "")
        return (leader, self.members()[leader].client_address)

    def check_leader(self) -> None:
        """Raise NotLeader, which names the current leader, unless this server leads."""
        leader, address = self.leader_fields()
        if self._member.raft.role is not Role.LEADER:
            raise NotLeader(
                f"server {self._member.node_id} is not the leader; "
                f"the leader is {leader or 'unknown'} at {address or '-'}"
            )


def _as_announced(known: _Members, announced: _Members) -> _Members:
    reported = {i: one.saying(announced[i]) if i in announced else one for i, one in known.items()}
    places = Counter(one.peer_address for one in reported.values())
    for node_id, one in known.items():
        address = reported[node_id].peer_address
        if address != one.peer_address and places[address] > 1:
            reported[node_id] = one  # misconfigured: another member has the announced address
    return reported


def _parse_introduction(
    node_id: int, cluster_id: bytes, announced: Mapping[str, Any]
) -> tuple[MemberInfo, Introduction]:
    """Parse a member's HELLO or WELCOME details. Raises RemoteProtocolError if malformed."""
    is_founded: Any = announced.get("is_founded")
    beginning: Any = announced.get("beginning")
    machines, claim = announced.get("machines", []), announced.get("claim", "")
    has_keyring = announced.get("has_keyring")
    try:
        info = MemberInfo.decode(*announced["info"])
        check_reachable(info.peer_address)
        check_reachable(info.client_address)
        shapes = type(is_founded), type(beginning), len(cluster_id), len(info.directory_id)
        if shapes != (bool, dict, len(NO_CLUSTER), len(NO_CLUSTER)) or node_id < 1:
            raise ValueError(f"{shapes}")
        if type(machines) is not list:
            raise TypeError(f"machines {machines!r:.80}")
        if type(claim) is not str:
            raise TypeError(f"claim {claim!r:.80}")
        if not isinstance(has_keyring, bool | None):
            raise TypeError(f"has_keyring {has_keyring!r:.80}")
    except (KeyError, TypeError, ValueError, ConfigError) as error:
        raise RemoteProtocolError(
            f"member {node_id} sent a malformed handshake: {error!r:.100}"
        ) from error
    who = NodeId(node_id), cluster_id, info.directory_id
    return info, Introduction(*who, is_founded, beginning, machines, claim, has_keyring)


def _check_abilities(node_id: int, announced: Mapping[str, Any]) -> None:
    """Refuse a WELCOME that is malformed or from too old a release, before the main loop does."""
    calls = announced.get("calls", {})
    is_sound = (
        is_dict_of(int, announced.get("limits", {}))
        and is_dict_of(int, announced.get("types", {}))
        and is_dict_of(dict, calls)
        and all(is_dict_of(list, shapes) for shapes in calls.values())
        and all(one and type(one[0]) is int for shapes in calls.values() for one in shapes.values())
    )
    if not is_sound:
        raise RemoteProtocolError(f"member {node_id} sent malformed limits, types or calls")
    if level_of(announced.get("types", {}), PROGRAM) < SERVING_LEVEL:
        raise RemoteProtocolError(f"member {node_id} {OLD_SERVER}")


def _new_directory(node_id: NodeId, cluster_id: bytes) -> str:
    return (
        f"cluster {cluster_id.hex()} already exists, but the data directory of member {node_id} "
        "is new: start it on its original directory. If that is lost, add --join with the client "
        "address of another member"
    )
