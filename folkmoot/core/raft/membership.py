"""The cluster configuration: its voters, learners and witnesses, and their addresses.

Pure: no I/O, no clock, no randomness.

A `Configuration` is immutable. The active one is the last in the log, whether committed or not
(§4.1), so truncating its entry restores the previous one. If the log has none, the *base* applies.
The base comes from the bootstrap list (index 0) or the snapshot. Compaction makes the last
compacted configuration the new base (bug D4).

Every change of voters uses joint consensus (§4.3). The leader first appends a *joint*
configuration, in which decisions need majorities of both the old and the new voters. Once that
commits, it appends the *settled* one, with only the new voters. Any set of voters can thus replace
any other, and two disjoint majorities can never decide independently.

The shortcut for single-server changes is not used, because it has a known flaw (bug D1):

    1. S1 leads S1..S4, stores "add S5" only on itself and S5, and is partitioned.
    2. S3 and S4 elect S2, which removes S1. S2 and S3, a majority of S2..S4, commit that.
    3. S1 returns. S4 has neither entry and votes for it, as does S5. With three of five votes, S1
       overwrites the entry that was committed in step 2.

A CONFIGURATION entry's payload is `encode()` in msgpack. It includes the addresses so that members
can find each other, but they play no part in quorums.
"""

from __future__ import annotations

from collections.abc import Container, Iterable, Mapping, Sequence
from typing import Any

import attrs
from attrs import evolve

from folkmoot.core import lazy_attrs
from folkmoot.core.config import Member
from folkmoot.core.errors import RemoteProtocolError, StorageCorrupt, UsageError
from folkmoot.core.protocol.batch import Batch, Kind
from folkmoot.core.protocol.codec import is_dict_of, pack, unpack
from folkmoot.core.protocol.levels import (
    PROGRAM,
    PROGRAM_LEVEL,
    Calls,
    Levels,
    check_known,
    higher,
    level_of,
)
from folkmoot.core.types import NodeId

MEMBERS_MAX = 1024
"""The most members that a configuration may have. Decoding enforces it."""

LEVELS_MAX = 4096
"""The most levels that a configuration may have. Each machine type has one."""

ABANDONED_MAX = 64
"""How many abandoned joins are remembered. An older one is treated as a removal."""
ABANDONED_LEVEL = 4
"""The feature level from which abandoned joins are recorded."""

_SETS = ("voters", "outgoing", "learners", "witnesses")


@lazy_attrs.frozen
class MemberInfo:
    """The replicated description of one member."""

    peer_address: str
    """host:port where the other members reach it."""
    client_address: str
    """host:port where clients reach it."""
    directory_id: bytes = b""
    """The ID of the member's data directory, to detect a substitute. Empty if unknown."""
    is_new: bool = False
    """Whether the member has yet to catch up for the first time since it joined."""
    will_vote: bool = False
    """Whether this learner is to be promoted to a voter once it has caught up (§4.2.1)."""
    replaces: int = 0
    """The member that this one replaces when it is promoted, or 0."""

    priority: int = 1
    """The highest priority is preferred as leader. With 0, a member leads only as a last resort."""
    zone: str = ""
    """The operator's label for the member's location."""
    is_drained: bool = False
    """Whether the member is about to be stopped, and so leads only as a last resort."""
    certificate: str = ""
    """The certificate subject, "node/NAME", that the member must present. Empty if unknown."""

    def __attrs_post_init__(self) -> None:
        """Reject values that `decode` would reject, because no server could load such a log."""
        for name, kind in _OPTIONAL_FIELD_TYPES.items():
            if type(getattr(self, name)) is not kind:
                raise ValueError(
                    f"a member's {name} has the wrong type: {getattr(self, name)!r:.80}"
                )

    @property
    def rank(self) -> int:
        """The member's effective leadership priority. Higher ranks are preferred."""
        return -1 if self.is_drained else self.priority

    def saying(self, reported: MemberInfo) -> MemberInfo:
        """Return the member's reported description, but keep the fields that the leader sets."""
        if self.certificate and reported.certificate not in ("", self.certificate):
            return self  # reported under another certificate, before this one was recorded
        return evolve(reported, **{name: getattr(self, name) for name in _LEADER_FIELDS})

    def encode(self) -> list[object]:
        """Return the two addresses, followed by a dict of any non-default fields."""
        more = {
            field.name: value
            for field in attrs.fields(MemberInfo)[2:]
            if (value := getattr(self, field.name)) != field.default
        }
        return [self.peer_address, self.client_address, *([more] if more else [])]

    @classmethod
    def decode(cls, peer: object, client: object, more: Any = None) -> MemberInfo:
        """Rebuild from `encode`'s data. Raises TypeError or ValueError."""
        fields = {} if more is None else more
        if type(fields) is not dict or fields.keys() - _OPTIONAL_FIELD_TYPES:
            raise ValueError(f"unknown or malformed member fields: {more!r:.80}")
        return cls(_text(peer), _text(client), **fields)


_LEADER_FIELDS = ("directory_id", "is_new", "will_vote", "replaces")
"""The fields of `MemberInfo` that the leader sets. The member reports the others itself."""
_OPTIONAL_FIELD_TYPES = {field.name: type(field.default) for field in attrs.fields(MemberInfo)[2:]}


@lazy_attrs.frozen(kw_only=True)
class Configuration:
    """The members and their roles, as of one log entry.

    - A decision needs a majority of `voters`, and also of `outgoing` unless that is empty (§4.3).
    - A learner is in neither set. It receives the log, but counts towards no quorum (§4.2.1).
    - A witness is a voter that runs no state machines, so it never leads.
    - `demoted` members are outgoing voters that become learners when the change completes.
    - `voters` is empty only on a server that is waiting to be added. Such a server knows no other
      member, and never campaigns.
    """

    voters: frozenset[NodeId] = frozenset()
    outgoing: frozenset[NodeId] = frozenset()
    """The old voters of a joint configuration. Empty otherwise."""
    learners: frozenset[NodeId] = frozenset()
    witnesses: frozenset[NodeId] = frozenset()
    demoted: frozenset[NodeId] = frozenset()
    members: Mapping[NodeId, MemberInfo] = attrs.field(factory=dict)
    last_id: int = 0
    """The highest member ID ever assigned. IDs are never reused."""
    former: Mapping[NodeId, str] = attrs.field(factory=dict)
    """The certificate subjects of the last `MEMBERS_MAX` members that left, oldest first."""
    abandoned: tuple[NodeId, ...] = ()
    """Former members whose join was abandoned. Unlike removed ones, they may join again."""
    levels: Levels = attrs.field(factory=dict)
    """The active feature level and machine versions (protocol/levels.py). They never decrease."""
    calls: Calls = attrs.field(factory=dict, repr=False)
    """The command signatures that all members support. Empty if they were never recorded."""
    index: int = 0
    """The log index of this configuration, or 0 for the bootstrap list."""
    quorums: tuple[frozenset[NodeId], ...] = attrs.field(init=False, repr=False, eq=False)
    """The voter sets (two during joint consensus). A decision needs a majority of each set."""
    everyone: tuple[NodeId, ...] = attrs.field(init=False, repr=False, eq=False)
    """The IDs of all voters, outgoing voters and learners, in ascending order."""

    def __attrs_post_init__(self) -> None:
        voting = self.voters | self.outgoing
        assert not voting & self.learners, f"{sorted(voting & self.learners)} vote and learn"
        assert self.witnesses <= voting, f"witnesses {sorted(self.witnesses - voting)} do not vote"
        assert self.demoted <= self.outgoing - self.voters, f"{sorted(self.demoted)} are not left"
        object.__setattr__(self, "last_id", max(self.last_id, *self.members, 0))
        quorums = (self.voters, self.outgoing) if self.outgoing else (self.voters,)
        object.__setattr__(self, "quorums", quorums)
        object.__setattr__(self, "everyone", tuple(sorted(voting | self.learners)))

    @classmethod
    def bootstrap(cls, members: Iterable[Member]) -> Configuration:
        """Return the first configuration: every listed member votes."""
        listed = {m.node_id: MemberInfo(m.peer_address, m.client_address) for m in members}
        return cls(voters=frozenset(listed), members=listed)

    @property
    def is_joint(self) -> bool:
        """Whether this is a joint configuration, with both old and new voters (§4.3)."""
        return bool(self.outgoing)

    def is_voter(self, node_id: NodeId) -> bool:
        """Return whether `node_id` is a current or outgoing voter."""
        return node_id in self.voters or node_id in self.outgoing

    def has_left(self, node_id: NodeId) -> bool:
        """Return whether `node_id` is a former member. IDs above `last_id` may still join."""
        is_known = bool(self.everyone)  # false on a server that is waiting to be added
        return is_known and node_id not in self.members and node_id <= self.last_id

    def certificate_of(self, node_id: NodeId) -> str:
        """Return the certificate subject of a current or former member, or "" if unknown."""
        known = self.members.get(node_id)
        return self.former.get(node_id, "") if known is None else known.certificate

    def is_retired(self, certificate: str) -> bool:
        """Return whether only members that have left had this certificate."""
        return certificate in self.former.values() and all(
            one.certificate != certificate for one in self.members.values()
        )

    def _former(self, staying: Container[NodeId]) -> dict[NodeId, str]:
        """Return `former` plus the departing members.

        Members that never caught up are omitted, so that they can rejoin with the same certificate.
        """
        leaving = [
            (node_id, one.certificate)
            for node_id, one in sorted(self.members.items())
            if node_id not in staying and one.certificate and not one.is_new
        ]
        return dict([*self.former.items(), *leaving][-MEMBERS_MAX:])

    def abandoning(self, node_ids: Iterable[NodeId]) -> Configuration:
        """Return a copy that records these joins as abandoned, if the feature level allows."""
        if level_of(self.levels, PROGRAM) < ABANDONED_LEVEL:
            return self
        return evolve(self, abandoned=(*self.abandoned, *node_ids)[-ABANDONED_MAX:])

    def may_lead(self, node_id: NodeId) -> bool:
        """Return whether `node_id` may campaign, which any voter except a witness may."""
        return self.is_voter(node_id) and node_id not in self.witnesses

    def is_alone(self, node_id: NodeId) -> bool:
        """Return whether `node_id` is a quorum by itself, with no other member to ask."""
        return self.voters | self.outgoing == {node_id}

    def towards(self, target: Configuration) -> Configuration:
        """Return the first configuration of a change to `target`. It is joint if voters change.

        Raises UsageError if the target is invalid or cannot be reached in one change.
        """
        if not target.voters - target.witnesses:
            raise UsageError("the change would leave no voter that can lead: add a voter first")
        missing = [node_id for node_id in target.everyone if node_id not in target.members]
        idle = sorted(target.members.keys() - {*target.everyone})
        if missing or idle or target.is_joint or len(target.members) > MEMBERS_MAX:
            text = f"{len(target.members)} members, {missing} have no address, {idle} no role"
            raise UsageError(f"invalid target configuration: {text}")
        switched = (self.witnesses ^ target.witnesses) & self.voters & target.voters
        if switched:
            text = (
                f"members {sorted(switched)} would become or cease to be witnesses while they vote"
            )
            raise UsageError(f"{text}: make them learners first")
        last_id, levels = max(self.last_id, target.last_id), higher(self.levels, target.levels)
        former = self._former(self.voters | target.members.keys())
        target = evolve(target, former=former, calls=target.calls or self.calls)
        if target.voters == self.voters:
            return evolve(target, last_id=last_id, levels=levels)
        staying = {i: address for i, address in self.members.items() if i in self.voters}
        return evolve(
            target,
            outgoing=self.voters,
            learners=target.learners - self.voters,
            demoted=target.learners & self.voters,
            witnesses=target.witnesses | self.witnesses,
            members={**staying, **target.members},
            last_id=last_id,
            levels=levels,
        )

    def settled(self) -> Configuration:
        """Return the final configuration that follows this joint one."""
        assert self.is_joint, f"{self} is in no change"
        learners = self.learners | self.demoted
        return evolve(
            self,
            outgoing=frozenset[NodeId](),
            demoted=frozenset[NodeId](),
            learners=learners,
            witnesses=self.witnesses & self.voters,
            members={i: m for i, m in self.members.items() if i in self.voters | learners},
            former=self._former(self.voters | learners),
        )

    def encode(self) -> dict[str, object]:
        """Return plain data. `index` is omitted, because the enclosing entry supplies it."""
        data: dict[str, object] = {name: sorted(getattr(self, name)) for name in _SETS}
        if self.demoted:
            data["demoted"] = sorted(self.demoted)
        if self.last_id > max(self.members, default=0):
            data["last_id"] = self.last_id
        if self.former:
            data["former"] = [list(one) for one in self.former.items()]
        if self.abandoned:
            data["abandoned"] = list(self.abandoned)
        if self.levels:
            data["levels"] = dict(sorted(self.levels.items()))
        if self.calls:
            data["calls"] = dict(sorted(self.calls.items()))
        data["members"] = [[i, *self.members[i].encode()] for i in sorted(self.members)]
        return data

    @classmethod
    def decode(cls, data: Any, index: int) -> Configuration:
        """Rebuild a configuration from the result of `encode`.

        Raises RemoteProtocolError if the data is malformed, and ConfigError if it needs a later
        release. The server cannot continue after a ConfigError.
        """
        try:
            if type(data) is not dict:
                raise ValueError(f"expected a dict, not {data!r:.80}")
            levels = _levels(data.get("levels", {}))
            # Check the level first, so that data from a later release is not reported as malformed.
            own = {PROGRAM: level_of(levels, PROGRAM)}
            check_known(own, {PROGRAM: PROGRAM_LEVEL}, f"the configuration of entry {index}")
            names = [*_SETS, "demoted"] if "demoted" in data else _SETS
            sets = {name: frozenset(_node_ids(data[name])) for name in names}
            members = {_node_id(i): MemberInfo.decode(*info) for i, *info in data["members"]}
            last_id = _node_id(data["last_id"]) if "last_id" in data else 0
            former = {_node_id(i): _text(name) for i, name in data.get("former", ())}
            calls = _calls(data.get("calls", {}))
            abandoned = tuple(_node_ids(data.get("abandoned", [])))
            known = {*names, "members", "last_id", "former", "abandoned", "levels", "calls"}
            more = data.keys() - known
            if more or len(members) > MEMBERS_MAX:
                raise ValueError(f"unknown fields {sorted(more)}, {len(members)} members")
            if (sets["voters"] | sets["outgoing"]) & sets["learners"]:
                raise ValueError("a member is both a voter and a learner")
            if not sets["witnesses"] <= sets["voters"] | sets["outgoing"]:
                raise ValueError("a witness is not a voter")
            if not sets.get("demoted", frozenset()) <= sets["outgoing"] - sets["voters"]:
                raise ValueError("a demoted member is not an outgoing voter")
        except (KeyError, TypeError, ValueError) as error:
            raise RemoteProtocolError(f"configuration of entry {index}: {error}") from error
        parts: dict[str, Any] = {**sets, "abandoned": abandoned, "levels": levels, "calls": calls}
        return cls(**parts, members=members, last_id=last_id, former=former, index=index)

    def to_payload(self) -> bytes:
        """Return the payload of a CONFIGURATION group."""
        return pack(self.encode())

    @classmethod
    def from_payload(cls, payload: bytes, index: int) -> Configuration:
        """Decode a CONFIGURATION group's payload. Raises RemoteProtocolError."""
        return cls.decode(unpack(payload), index)


def from_batch(batch: Batch) -> Configuration:
    """Return the last configuration in a batch that is flagged to hold one.

    Raises RemoteProtocolError when it holds none, or a malformed one.
    """
    index = batch.first_index
    found: Configuration | None = None
    try:
        groups = batch.groups
    except StorageCorrupt as error:
        raise RemoteProtocolError(f"batch from {batch.first_index}: {error}") from error
    for group in groups:
        if group.kind == Kind.CONFIGURATION:
            found = group.decoded  # cached, because each election deadline check may need it
            if found is None or found.index != index:
                found = group.decoded = Configuration.from_payload(group.payload, index)
        index += group.count
    if found is None:
        raise RemoteProtocolError(
            f"batch {batch.first_index}..{batch.last_index} is flagged to hold a configuration "
            "but holds none"
        )
    return found


def effective(base: Configuration, configuration_batches: Sequence[Batch]) -> Configuration:
    """Return the last configuration in the log, committed or not (§4.1), or else `base`."""
    return from_batch(configuration_batches[-1]) if configuration_batches else base


def as_of(index: int, base: Configuration, configuration_batches: Sequence[Batch]) -> Configuration:
    """Return the last configuration at or below the batch boundary `index`, or else `base`."""
    return effective(base, [b for b in configuration_batches if b.last_index <= index])


def _node_id(value: object) -> NodeId:
    if type(value) is not int or not 1 <= value < 1 << 62:
        raise ValueError(f"invalid node id {value!r}")
    return NodeId(value)


def _node_ids(values: object) -> list[NodeId]:
    if not isinstance(values, list) or len(values) > MEMBERS_MAX:
        raise ValueError(f"a list of at most {MEMBERS_MAX} node ids is needed")
    return [_node_id(value) for value in values]


def _levels(value: object) -> dict[str, int]:
    if type(value) is not dict or len(value) > LEVELS_MAX:
        raise ValueError(f"invalid levels {value!r:.80}")
    if not all(type(name) is str and type(level) is int for name, level in value.items()):
        raise ValueError(f"invalid levels {value!r:.80}")
    return value


def _calls(value: Any) -> Calls:
    if not is_dict_of(bytes, value) or len(value) > LEVELS_MAX or {*map(type, value)} - {str}:
        raise ValueError(f"invalid calls {value!r:.80}")
    return dict(value)


def _text(value: object) -> str:
    if not isinstance(value, str) or len(value) > 1024:
        raise ValueError(f"invalid address or certificate name {value!r}")
    return value
