"""The configuration: who votes, who learns, who only witnesses, and where each listens.

Pure: no I/O, no clock, no randomness.

A `Configuration` is a value. It comes from the bootstrap list (index 0), from the snapshot,
or from a CONFIGURATION entry of the log, and then takes effect as soon as that entry is appended
(§4.1), committed or not. `effective` is the whole rule: the last configuration in the log, else the
base. A truncation that cuts a configuration out of the log thereby brings the one before back. When
entries leave the log at its start, the last configuration among them becomes the base (bug D4).

A CHANGE OF VOTERS is two configurations, one after the other (joint consensus, §4.3). The JOINT one
has the new voters beside those that are being left, and a decision needs a majority of each. Only
when it is committed does the SETTLED one follow, in which the new voters decide alone. So any set
can become any other, and at no moment can two majorities decide without one another. There is no
shorter way for a single server, as that one has a hole (bug D1):

    1. S1 leads S1..S4, stores "S5 joins" on itself and S5 only, and is cut off
    2. S2 is elected by S3 and S4, and removes S1: committed by S2 and S3, a majority of S2..S4
    3. S1 is back, and S4, which has neither entry, votes for it: with S1 and S5 three of S1..S5.
       It overwrites what was committed in step 2

`leader.py` proposes the one and the other.

The entry's payload is `encode()` in the codec's bytes. Addresses ride along so that every member
can find every other, but no arithmetic looks at them.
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
from folkmoot.transport.codec import is_dict_of, pack, unpack

MEMBERS_MAX = 1024
"""More members than this in one configuration are refused when it is decoded."""

LEVELS_MAX = 4096
"""The same for levels: one for each type of machine."""

ABANDONED_MAX = 64
"""The latest abandoned joins that are remembered. An older one counts as a removal."""
ABANDONED_LEVEL = 4
"""The program level from which they are recorded."""

_SETS = ("voters", "outgoing", "learners", "witnesses")


@lazy_attrs.frozen
class MemberInfo:
    """What all members know of one."""

    peer_address: str
    """host:port where the other members reach it."""
    client_address: str
    """host:port where clients reach it."""
    directory_id: bytes = b""
    """Names its data directory, so that no other one is taken for it. Empty: not known."""
    is_new: bool = False
    """It has joined, and was never up to date yet."""
    will_vote: bool = False
    """Of a learner: it is to become a voter once it is close to the leader (§4.2.1)."""
    replaces: int = 0
    """Whose place it takes then; 0: nobody's."""

    priority: int = 1
    """Leadership goes to one of those that have the highest; 0: only where nobody else can lead."""
    zone: str = ""
    """Where it is, as its operator calls that."""
    is_drained: bool = False
    """It is to be stopped: it leads only where no other can."""
    certificate: str = ""
    """Whose certificate it has, "node/NAME": no other speaks for it. Empty: none is known."""

    def __attrs_post_init__(self) -> None:
        """Raise ValueError for what `decode` would refuse: nobody could start on such a log."""
        for name, kind in _MORE.items():
            if type(getattr(self, name)) is not kind:
                raise ValueError(f"{name} of a member is {getattr(self, name)!r:.80}")

    @property
    def rank(self) -> int:
        """Leadership goes to who has the highest."""
        return -1 if self.is_drained else self.priority

    def saying(self, told: MemberInfo) -> MemberInfo:
        """Return this member with what it says of itself now; the rest the cluster has decided."""
        if self.certificate and told.certificate not in ("", self.certificate):
            return self  # another has said that, before this member's certificate was known
        return evolve(told, **{name: getattr(self, name) for name in _DECIDED})

    def encode(self) -> list[object]:
        """Return plain data: the addresses, and by name what else there is."""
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
        if type(fields) is not dict or fields.keys() - _MORE:
            raise ValueError(f"a member with {more!r:.80}")
        return cls(_text(peer), _text(client), **fields)


_DECIDED = ("directory_id", "is_new", "will_vote", "replaces")
"""Fields of a member that it does not say of itself: the leader writes them."""
_MORE = {field.name: type(field.default) for field in attrs.fields(MemberInfo)[2:]}


@lazy_attrs.frozen(kw_only=True)
class Configuration:
    """The members and their parts, from one entry of the log on.

    - A decision needs a majority of `voters`, and of `outgoing` too while that is not empty (§4.3).
    - A learner is in neither: it is replicated to and counts for nothing (§4.2.1).
    - A witness is a voter that keeps no machines, so it never leads.
    - `demoted` are being left as voters, and learn from the end of the change on.
    - `voters` is empty only on a server that waits to be added: it knows no other member, and never
      campaigns.
    """

    voters: frozenset[NodeId] = frozenset()
    outgoing: frozenset[NodeId] = frozenset()
    """The voters of the configuration that is being left; empty when not joint."""
    learners: frozenset[NodeId] = frozenset()
    witnesses: frozenset[NodeId] = frozenset()
    demoted: frozenset[NodeId] = frozenset()
    members: Mapping[NodeId, MemberInfo] = attrs.field(factory=dict)
    last_id: int = 0
    """The highest id that any member has had: none is given twice."""
    former: Mapping[NodeId, str] = attrs.field(factory=dict)
    """The certificates of members that have left, in that order; the last MEMBERS_MAX are kept."""
    abandoned: tuple[NodeId, ...] = ()
    """Former members whose join was abandoned. Unlike removed ones, they may join again."""
    levels: Levels = attrs.field(factory=dict)
    """What all members know (core/protocol/levels.py). It never falls."""
    calls: Calls = attrs.field(factory=dict, repr=False)
    """The commands that all members have (core/protocol/levels.py). Empty: they were never listed.
    """
    index: int = 0
    """The entry that it came from; 0 for the bootstrap list."""
    quorums: tuple[frozenset[NodeId], ...] = attrs.field(init=False, repr=False, eq=False)
    """The voter sets, each of which must agree."""
    everyone: tuple[NodeId, ...] = attrs.field(init=False, repr=False, eq=False)
    """All that are replicated to, in ascending order."""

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
        """True between the two halves of a change (§4.3)."""
        return bool(self.outgoing)

    def is_voter(self, node_id: NodeId) -> bool:
        """Return whether `node_id` has a vote in either half."""
        return node_id in self.voters or node_id in self.outgoing

    def has_left(self, node_id: NodeId) -> bool:
        """Return whether `node_id` was a member once. One with a higher id may be one later on."""
        is_known = bool(self.everyone)  # who waits to be added knows nothing
        return is_known and node_id not in self.members and node_id <= self.last_id

    def certificate_of(self, node_id: NodeId) -> str:
        """Return the certificate that a member has, or had when it left; empty: none is known."""
        known = self.members.get(node_id)
        return self.former.get(node_id, "") if known is None else known.certificate

    def is_retired(self, certificate: str) -> bool:
        """Return whether only members that have left had this certificate."""
        return certificate in self.former.values() and all(
            one.certificate != certificate for one in self.members.values()
        )

    def _former(self, staying: Container[NodeId]) -> dict[NodeId, str]:
        """Return `former` with those that leave. A newcomer that is given up may try again."""
        leaving = [
            (node_id, one.certificate)
            for node_id, one in sorted(self.members.items())
            if node_id not in staying and one.certificate and not one.is_new
        ]
        return dict([*self.former.items(), *leaving][-MEMBERS_MAX:])

    def abandoning(self, node_ids: Iterable[NodeId]) -> Configuration:
        """Return it with these members' joins recorded as abandoned, if the level allows that."""
        if level_of(self.levels, PROGRAM) < ABANDONED_LEVEL:
            return self
        return evolve(self, abandoned=(*self.abandoned, *node_ids)[-ABANDONED_MAX:])

    def may_lead(self, node_id: NodeId) -> bool:
        """Return whether `node_id` may campaign: a voter that keeps machines."""
        return self.is_voter(node_id) and node_id not in self.witnesses

    def is_alone(self, node_id: NodeId) -> bool:
        """Return whether `node_id` is a quorum by itself, with no other member to ask."""
        return self.voters | self.outgoing == {node_id}

    def towards(self, target: Configuration) -> Configuration:
        """Return the first configuration of a change to `target`: a joint one if voters differ.

        Raises UsageError for a target that could decide nothing, or that no change leads to.
        """
        if not target.voters - target.witnesses:
            raise UsageError("no member would be left that votes and may lead")
        missing = [node_id for node_id in target.everyone if node_id not in target.members]
        idle = sorted(target.members.keys() - {*target.everyone})
        if missing or idle or target.is_joint or len(target.members) > MEMBERS_MAX:
            text = f"{len(target.members)} members, {missing} have no address, {idle} no part"
            raise UsageError(f"this is no configuration to change to: {text}")
        turned = (self.witnesses ^ target.witnesses) & self.voters & target.voters
        if turned:
            text = f"members {sorted(turned)} would become or cease to be witnesses while they vote"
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
        """Return the configuration in which the change ends that this joint one has begun."""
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
        """Return plain data, without `index`: that is the index of the entry which carries it."""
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
        """Rebuild from `encode`'s data. Raises RemoteProtocolError when it is not that, and
        ConfigError when a later release is in force: a server cannot go on then.
        """
        try:
            if type(data) is not dict:
                raise ValueError(f"{data!r:.80}")
            levels = _levels(data.get("levels", {}))
            # First of all, or it would be said what this release does not understand of it.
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
                raise ValueError("a member both votes and learns")
            if not sets["witnesses"] <= sets["voters"] | sets["outgoing"]:
                raise ValueError("a witness that does not vote")
            if not sets.get("demoted", frozenset()) <= sets["outgoing"] - sets["voters"]:
                raise ValueError("a member that is demoted, and is no voter that is being left")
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
            found = group.decoded  # it is asked for again and again: by every look at a deadline
            if found is None or found.index != index:
                found = group.decoded = Configuration.from_payload(group.payload, index)
        index += group.count
    if found is None:
        raise RemoteProtocolError(
            f"batch {batch.first_index}..{batch.last_index} is flagged to hold a configuration "
            "and holds none"
        )
    return found


def effective(base: Configuration, configuration_batches: Sequence[Batch]) -> Configuration:
    """Return the configuration in force: the last one in the log, committed or not (§4.1)."""
    return from_batch(configuration_batches[-1]) if configuration_batches else base


def as_of(index: int, base: Configuration, configuration_batches: Sequence[Batch]) -> Configuration:
    """Return the last configuration at or below `index`, a boundary of the log, else the base."""
    return effective(base, [b for b in configuration_batches if b.last_index <= index])


def _node_id(value: object) -> NodeId:
    if type(value) is not int or not 1 <= value < 1 << 62:
        raise ValueError(f"node id {value!r}")
    return NodeId(value)


def _node_ids(values: object) -> list[NodeId]:
    if not isinstance(values, list) or len(values) > MEMBERS_MAX:
        raise ValueError(f"a list of at most {MEMBERS_MAX} node ids is needed")
    return [_node_id(value) for value in values]


def _levels(value: object) -> dict[str, int]:
    if type(value) is not dict or len(value) > LEVELS_MAX:
        raise ValueError(f"levels {value!r:.80}")
    if not all(type(name) is str and type(level) is int for name, level in value.items()):
        raise ValueError(f"levels {value!r:.80}")
    return value


def _calls(value: Any) -> Calls:
    if not is_dict_of(bytes, value) or len(value) > LEVELS_MAX or {*map(type, value)} - {str}:
        raise ValueError(f"calls {value!r:.80}")
    return dict(value)


def _text(value: object) -> str:
    if not isinstance(value, str) or len(value) > 1024:
        raise ValueError(f"address {value!r}")
    return value
