"""The configuration as a value: who may do what, and its plain data."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any

import attrs
import pytest
from hypothesis import given
from hypothesis import strategies as st

from folkmoot.core.config import Member, NodeConfig
from folkmoot.core.errors import ConfigError, RemoteProtocolError
from folkmoot.core.protocol.batch import FLAG_CONFIGURATION, Group, Kind, encode_batch
from folkmoot.core.protocol.levels import PROGRAM
from folkmoot.core.raft import Configuration
from folkmoot.core.raft.membership import (
    ABANDONED_LEVEL,
    ABANDONED_MAX,
    LEVELS_MAX,
    MEMBERS_MAX,
    MemberInfo,
    effective,
    from_batch,
)
from folkmoot.core.types import NodeId
from tests.support.raft.network import command, voters
from tests.support.raft.single import configuration_batch

ids = st.integers(1, 9).map(NodeId)
names, directories = st.text(max_size=9), st.sampled_from([b"", b"one of 16 bytes."])
infos = st.builds(MemberInfo, names, names, directories)


@st.composite
def configurations(draw: st.DrawFn) -> Configuration:
    voting, outgoing = draw(st.frozensets(ids)), draw(st.frozensets(ids))
    others = [NodeId(i) for i in range(1, 10) if i not in voting | outgoing]
    return Configuration(
        voters=voting,
        outgoing=outgoing,
        learners=frozenset(o for o in others if draw(st.booleans())),
        witnesses=frozenset(v for v in sorted(voting | outgoing) if draw(st.booleans())),
        members=draw(st.dictionaries(ids, infos)),
        last_id=draw(st.integers(0, 20)),
        index=7,
    )


@pytest.mark.slow
@given(configurations())
def test_a_configuration_is_unchanged_by_encoding_and_decoding(
    configuration: Configuration,
) -> None:
    assert Configuration.from_payload(configuration.to_payload(), 7) == configuration


@pytest.mark.heavy
@given(st.binary(max_size=60))
def test_arbitrary_payloads_raise_only_the_protocol_error(payload: bytes) -> None:
    with pytest.raises(RemoteProtocolError):
        Configuration.from_payload(payload, 1)


def test_bootstrap_makes_every_listed_member_a_voter() -> None:
    members = [
        Member(node_id=NodeId(n), peer_address=f"p{n}", client_address=f"c{n}") for n in (3, 1)
    ]
    configuration = Configuration.bootstrap(members)
    assert configuration.voters == {1, 3}
    assert configuration.everyone == (1, 3)
    assert configuration.members[NodeId(3)] == MemberInfo("p3", "c3")
    assert (configuration.index, configuration.is_joint) == (0, False)


def test_roles_determine_which_members_vote_and_may_lead() -> None:
    configuration = Configuration(
        voters=frozenset(map(NodeId, (1, 2))),
        outgoing=frozenset(map(NodeId, (2, 3))),
        learners=frozenset([NodeId(4)]),
        witnesses=frozenset([NodeId(3)]),
    )
    assert configuration.is_joint
    assert configuration.everyone == (1, 2, 3, 4)
    assert [n for n in range(1, 6) if configuration.is_voter(NodeId(n))] == [1, 2, 3]
    assert [n for n in range(1, 6) if configuration.may_lead(NodeId(n))] == [1, 2]
    assert not configuration.is_alone(NodeId(1))
    assert voters(1, learners=[2]).is_alone(NodeId(1))
    assert not voters(2).is_alone(NodeId(1))


GOOD: dict[str, Any] = {
    "voters": [1],
    "outgoing": [],
    "learners": [2],
    "witnesses": [],
    "members": [[1, "a", "b"]],
}


@pytest.mark.parametrize(
    "change",
    [
        {"voters": [0]},
        {"voters": [True]},
        {"voters": [1, 2]},
        {"voters": "1"},
        {"voters": list(range(1, 2000))},
        {"witnesses": [5]},
        {"members": [[1, "a"]]},
        {"members": [[1, "a", 3]]},
        {"members": [[1, "a", "b" * 2000]]},
        {"members": None},
        {"more": 1},
    ],
    ids=str,
)
def test_a_malformed_configuration_is_a_protocol_error(change: dict[str, Any]) -> None:
    assert Configuration.decode(dict(GOOD), 5).index == 5
    with pytest.raises(RemoteProtocolError, match="configuration of entry 5"):
        Configuration.decode({**GOOD, **change}, 5)


def test_the_last_configuration_of_a_batch_counts_with_the_index_of_its_entry() -> None:
    first, last = voters(1), voters(1, 2)
    groups = [
        Group(Kind.CONFIGURATION, 1, first.to_payload()),
        command("x"),
        Group(Kind.CONFIGURATION, 1, last.to_payload()),
    ]
    batch = encode_batch(1, 10, 0, groups, FLAG_CONFIGURATION)
    assert from_batch(batch).index == 12
    assert from_batch(batch).voters == last.voters
    assert effective(first, [batch]).voters == last.voters
    assert effective(first, []) == first


@pytest.mark.parametrize(
    "parts",
    [
        {"voters": [1], "learners": [1]},
        {"voters": [1], "witnesses": [2]},
    ],
)
def test_a_contradictory_configuration_cannot_be_made(parts: dict[str, list[int]]) -> None:
    with pytest.raises(AssertionError):
        Configuration(**{name: frozenset(map(NodeId, ids)) for name, ids in parts.items()})  # type: ignore[arg-type]


def test_a_configuration_of_a_later_release_is_refused_for_its_feature_level() -> None:
    """Not as what this one does not understand of it."""
    data = {**Configuration().encode(), "levels": {"": 99}, "news": 1}
    with pytest.raises(
        ConfigError, match=r"feature level 99 is in force, and the highest supported here is ."
    ):
        Configuration.decode(data, 5)


def test_a_member_field_of_the_wrong_type_is_refused_before_it_is_stored() -> None:
    """Reproduces a directory that no server started on again: the log said priority 2.5."""
    with pytest.raises(ValueError, match=r"priority has the wrong type: 2.5"):
        MemberInfo("a:1", "a:2", priority=2.5)  # type: ignore[arg-type]
    with pytest.raises(ConfigError, match=r"NodeConfig.priority is 2.5: expected a whole number"):
        NodeConfig(priority=2.5)  # type: ignore[arg-type]


def test_a_report_under_another_certificate_does_not_change_a_member() -> None:
    known = MemberInfo("a:1", "a:2", certificate="node/a")
    assert known.saying(MemberInfo("b:1", "b:2", certificate="node/b")) == known
    moved = MemberInfo("b:1", "b:2", certificate="node/a")
    assert known.saying(moved) == moved


def certified(*node_ids: int, learners: Sequence[int] = ()) -> Configuration:
    """Member 5 is a newcomer, 6 has no certificate, and 4 has the same as 1."""
    plain, names = voters(*node_ids, learners=learners), {4: "node/1", 6: ""}
    members = {
        n: attrs.evolve(one, certificate=names.get(n, f"node/{n}"), is_new=n == 5)
        for n, one in plain.members.items()
    }
    return attrs.evolve(plain, members=members, levels={"map": 2}, calls={"map": b"four"})


def test_ids_and_certificates_of_former_members_are_remembered() -> None:
    joint = certified(1, 2, 3, learners=[4, 5, 6]).towards(certified(1, 2))
    assert (sorted(joint.members), sorted(joint.former)) == ([1, 2, 3], [4])
    found = Configuration.from_payload(joint.settled().to_payload(), 0)
    assert found == joint.settled()
    assert sorted(found.former) == [3, 4]
    assert [n for n in range(1, 8) if found.has_left(NodeId(n))] == [3, 4, 5, 6]
    assert [n for n in range(1, 8) if found.is_retired(f"node/{n}")] == [3]
    assert [found.certificate_of(NodeId(n)) for n in (2, 3, 5)] == ["node/2", "node/3", ""]


def test_the_last_id_is_stored_only_if_no_member_has_it() -> None:
    assert Configuration().last_id == 0
    assert Configuration(last_id=1).encode()["last_id"] == 1
    assert "last_id" not in voters(1, 2).encode()


def test_an_outgoing_witness_still_may_not_lead() -> None:
    before = attrs.evolve(voters(1, 2, 3), witnesses=frozenset({NodeId(3)}))
    assert not before.towards(voters(1, 2)).may_lead(NodeId(3))


def test_a_drained_member_ranks_below_any_priority() -> None:
    assert MemberInfo("", "", is_drained=True).rank < MemberInfo("", "", priority=0).rank


def test_a_change_may_lead_to_the_largest_configuration() -> None:
    assert voters(1).towards(voters(*range(1, MEMBERS_MAX + 1))).is_joint


@pytest.mark.parametrize(
    ("field", "make", "limit"),
    [
        ("last_id", int, (1 << 62) - 1),
        ("voters", lambda count: [1] * count, MEMBERS_MAX),
        ("members", lambda count: [[n + 1, "", ""] for n in range(count)], MEMBERS_MAX),
        ("members", lambda count: [[1, "x" * count, ""]], 1024),
        ("levels", lambda count: dict.fromkeys(map(str, range(count)), 1), LEVELS_MAX),
        ("calls", lambda count: dict.fromkeys(map(str, range(count)), b""), LEVELS_MAX),
    ],
)
def test_each_limit_of_decoding_is_exact(
    field: str, make: Callable[[int], object], limit: int
) -> None:
    Configuration.decode(voters(1).encode() | {field: make(limit)}, 1)
    with pytest.raises(RemoteProtocolError):
        Configuration.decode(voters(1).encode() | {field: make(limit + 1)}, 1)


@pytest.mark.parametrize(
    ("fields", "text"),
    [
        ({"members": [[1, "", "", {"colour": 1}]]}, "malformed member fields"),
        ({"demoted": [1]}, "demoted"),
        ({"levels": {"map": "2"}}, "levels"),
        ({"calls": {"map": "text"}}, "calls"),
        ({"calls": {b"map": b""}}, "calls"),
    ],
)
def test_a_wrong_optional_field_is_named(fields: dict[str, object], text: str) -> None:
    with pytest.raises(RemoteProtocolError, match=text):
        Configuration.decode(voters(1).encode() | fields, 1)


def test_the_configuration_of_a_batch_is_decoded_once() -> None:
    batch = configuration_batch(voters(1), 1, 1)
    assert from_batch(batch) is from_batch(batch)


def test_a_change_of_members_keeps_the_calls_that_are_in_force() -> None:
    """Without them a server takes all of its own commands for known to a member that is away."""
    present = attrs.evolve(voters(1, 2, 3), calls={"till": b"1234"})
    assert present.towards(voters(1, 2)).settled().calls == present.calls


@pytest.mark.parametrize("level", [ABANDONED_LEVEL - 1, ABANDONED_LEVEL])
def test_the_latest_abandoned_joins_are_stored_if_the_level_allows(level: int) -> None:
    oldest, *latest = map(NodeId, range(2, ABANDONED_MAX + 3))
    before = attrs.evolve(voters(1), levels={PROGRAM: level}, last_id=latest[-1])
    after = Configuration.decode(before.abandoning([oldest]).abandoning(latest).encode(), 1)
    assert list(after.abandoned) == (latest if level == ABANDONED_LEVEL else [])
