"""Who may speak as a member: of the same cluster, with its own directory, and not removed."""

from __future__ import annotations

from typing import Any

import pytest

from folkmoot.core.config import LimitsConfig
from folkmoot.core.errors import FolkmootError, NotAMember, RemoteProtocolError
from folkmoot.core.protocol.client_frames import FrameType, decode
from folkmoot.core.protocol.codec import pack
from folkmoot.core.protocol.frame import FrameReader
from folkmoot.core.protocol.identity import NO_CLUSTER
from folkmoot.core.types import NodeId
from tests.support.core.members import Members, OneMember
from tests.support.replica.membership import hello
from tests.support.storage.faulty_files import FaultyFiles


def founded(**others: Any) -> Members:
    """Three servers that have founded a cluster by themselves."""
    world = Members(**others)
    world.cluster_id = NO_CLUSTER
    world.start()
    world.elect()
    return world


def refusal(world: Members, fields: list[Any]) -> FolkmootError:
    """Why member 1 refuses a first frame."""
    with pytest.raises((RemoteProtocolError, NotAMember)) as caught:
        world[1].replica.peer_handshake.heard_hello(pack(fields))
    return caught.value


def test_two_clusters_of_one_configuration_never_take_each_others_members() -> None:
    """Reproduces a member of another cluster, started with the same file, that took the data over:
    the cluster's id was made of its name and addresses.
    """
    ours, theirs = founded(), founded()
    other = theirs[2].files
    ours[2].kill()
    theirs[2].kill()
    ours[2].files = other
    ours[2].start()
    told = str(ours[2].refusals[0])
    assert "member 2 belongs to cluster" in told
    assert theirs[1].replica.cluster_id.hex() in told
    assert ours[1].replica.cluster_id.hex() in told


def test_bug_d7_a_lost_disk_does_not_vote_again() -> None:
    """It stops, and says that the cluster has begun without this directory."""
    world = founded()
    world[3].kill()
    world[3].files = FaultyFiles()
    world[3].start()
    error = world[3].replica.lifecycle.not_a_member
    assert "but the data directory of member 3 is new" in str(error)
    world.run(3)
    assert world[3].replica.raft.configuration.voters == set()


def test_a_member_that_was_late_is_told_that_the_cluster_has_begun() -> None:
    world = Members()
    world.cluster_id = NO_CLUSTER
    world.start()
    while world[3].replica.lifecycle.founding is not None:
        if world[3].replica.lifecycle.identity.has_cluster:
            break
        world.step()
    world[3].kill()
    world.elect()
    world[3].start()
    world.settle()
    assert len({one.replica.cluster_id for one in world.up}) == 1


def test_a_first_greeting_that_comes_late_sends_nobody_away() -> None:
    """Reproduces a server that stopped as the cluster began, as it was told that its directory was
    new: its first words were read after what it had said on another link.
    """
    world = Members()
    world.cluster_id = NO_CLUSTER
    world.start()
    said = hello(world, 3)
    world.elect()
    assert not world[1].replica.peer_handshake.heard_hello(pack(said)).is_up
    said[4]["info"][2] = {"directory_id": b"another one     "}
    assert "the data directory of member 3 is new" in str(refusal(world, said))


@pytest.mark.heavy
def test_bug_d11_no_election_starts_before_all_founders_have_met() -> None:
    world = Members()
    world.cluster_id = NO_CLUSTER
    world.start(1, 2)
    world.run(20)
    assert world.leader_id == 0
    assert {one.replica.raft.term for one in world.up} == {0}
    assert world[1].replica.cluster_id == b""
    world.start(3)
    world.elect()


def test_members_with_other_limits_keep_their_link_until_the_cluster_begins() -> None:
    """Reproduces members that were said not to be reached, in turns with what was wrong with them:
    the link closed whenever one of them greeted the other.
    """
    world = Members()
    world.cluster_id = NO_CLUSTER
    world.limits = LimitsConfig(value_bytes_max=1000)
    world.start(1)
    world.limits = LimitsConfig(value_bytes_max=100)
    world.start(2, 3)
    assert [one.refusals for one in world.up] == [[], [], []]
    waits = world[1].replica.lifecycle.waiting()
    told = "it was started with limits.value_bytes_max 100, this server with 1000"
    assert waits == {2: told, 3: told}


def test_a_server_that_was_started_as_another_one_at_first_is_itself_later() -> None:
    """Reproduces a cluster that could not begin before all data directories were removed: the
    others went on taking it for both.
    """
    world = Members()
    world.cluster_id = NO_CLUSTER
    world.start(2, 3)
    wrong = OneMember(world, 2, FaultyFiles())
    wrong.start()
    wrong.greet()
    wrong.kill()
    world.start(1)
    world.elect()


@pytest.mark.heavy
@pytest.mark.parametrize(
    ("at", "value", "told"),
    [
        (0, 99, "member 2 speaks protocol version 99"),
        (0, 1, "member 2 speaks protocol version 1"),  # 0.1.0
        (1, "client", "clients connect to c1:1"),
        (2, b"another cluster!", "member 2 belongs to cluster"),
        (3, 1, "this server's own member ID"),
        (4, {}, "member 2 sent a malformed handshake"),
        (4, {"to": 1}, "member 2 sent a malformed handshake"),
    ],
)
def test_a_wrong_greeting_is_refused_by_name(at: int, value: Any, told: str) -> None:
    world = founded()
    fields = hello(world, 2)
    fields[at] = value
    assert told in str(refusal(world, fields))


def test_another_directory_is_not_taken_for_the_members_own() -> None:
    world = founded()
    fields = hello(world, 2)
    fields[4]["info"][2]["directory_id"] = b"another-one-here"
    error = refusal(world, fields)
    assert isinstance(error, NotAMember)
    assert "the data directory of member 2 is" in str(error)


def test_the_handshake_refuses_removed_members_but_accepts_unknown_new_ones() -> None:
    """A server that lags does not know its leader yet, if that came later."""
    world = founded()
    leader = world.leader
    gone, stays = (n for n in (1, 2, 3) if n != leader.node_id)
    greeting = world[stays].replica.peer_handshake
    fields = hello(world, gone, stays)
    raft = leader.replica.raft
    leader.replica.member_changes.remove(world.now, gone, raft.configuration.index, is_forced=True)
    world.until(lambda: gone not in world[stays].replica.raft.configuration.members)
    world.run(1)
    with pytest.raises(NotAMember, match=f"member {gone} has been removed"):
        greeting.heard_hello(pack(fields))
    fields[3] = 9
    assert greeting.heard_hello(pack(fields)).is_up


@pytest.mark.slow
def test_a_server_alone_does_not_begin_while_another_cluster_takes_it_for_its_member() -> None:
    """The first server of a cluster that has grown lost its disk, and is started as it was first:
    it led a cluster of its own, and gave out locks that were held.
    """
    grown = founded()
    alone = Members(1)
    alone.cluster_id = NO_CLUSTER
    alone.start()
    claim = pack(hello(grown, 2))
    greeting = alone[1].replica.peer_handshake
    for _ in range(10):
        with pytest.raises(
            RemoteProtocolError, match="and this server has not formed a cluster yet"
        ):
            greeting.heard_hello(claim)
        alone.run(1.0)
        assert alone[1].replica.cluster_id == b""
    assert (
        "If its data directory was lost, restart it with --join"
        in alone[1].replica.lifecycle.waiting()[NodeId(1)]
    )
    alone.elect()


def test_a_server_alone_that_was_another_member_does_not_begin_either() -> None:
    """Reproduces a second cluster: who starts on an empty disk takes itself for the first member,
    and the others ask for the one that it was.
    """
    grown = founded()
    alone = Members(1)
    alone.cluster_id = NO_CLUSTER
    alone.start()
    claim = pack(hello(grown, 2, 3))
    for _ in range(5):
        with pytest.raises(
            RemoteProtocolError, match="member 2 expected member 3, but reached member 1"
        ):
            alone[1].replica.peer_handshake.heard_hello(claim)
        alone.run(1.0)
        assert alone[1].replica.cluster_id == b""
    assert "still lists it as member 3" in alone[1].replica.lifecycle.waiting()[NodeId(1)]


def test_only_voters_can_send_a_server_away() -> None:
    """Any client can have a server join, which would then say so."""
    world = founded()
    lifecycle = world[1].replica.lifecycle
    lifecycle.refused(NodeId(9), NotAMember.code, "go away")
    assert lifecycle.not_a_member is None
    lifecycle.refused(NodeId(2), NotAMember.code, "it has been removed")
    assert lifecycle.not_a_member is not None


def test_an_old_copy_of_a_directory_is_found_out_by_what_it_lacks() -> None:
    """Its member has acknowledged more than it has: it may be what a majority rests on."""
    world = founded()
    follower = next(one for one in world.up if one is not world.leader)
    follower.kill()
    copy = follower.files.contents()
    follower.start()
    world.open()
    world.put("color", "green")
    world.settle()
    follower.kill()
    follower.files = FaultyFiles(copy)
    follower.start()
    world.run(1)
    assert "its data directory is an old copy" in str(follower.replica.lifecycle.not_a_member)


def test_the_founder_does_not_lead_from_a_copy_of_the_time_when_it_was_alone() -> None:
    """Reproduces two leaders of one cluster, in one term: it elected itself, and had a lock granted
    that another one held.
    """
    world = Members(1)
    world.cluster_id = NO_CLUSTER
    world.start()
    world.open()
    copy = world[1].files.contents()
    for _ in range(2):
        world.join()
    world.until(
        lambda: (
            world.elect().replica.raft.configuration.quorums == (frozenset(map(NodeId, (1, 2, 3))),)
        )
    )
    world.settle()
    world[1].kill()
    world.elect()
    world[1].files = FaultyFiles(copy)
    world[1].start()
    assert "this data directory is an old copy" in str(world[1].replica.lifecycle.not_a_member)


def test_members_of_a_cluster_that_goes_on_as_this_one_are_sent_away() -> None:
    """A majority of them would serve beside it (folkmoot recover)."""
    before, after = founded(), founded()
    after[1].replica.lifecycle.succeeds = [before[1].replica.cluster_id]
    error = refusal(after, hello(before, 2))
    assert isinstance(error, NotAMember)
    assert "lost its majority and was replaced" in str(error)


@pytest.mark.heavy
@pytest.mark.parametrize("wrong", [{"machines": 5}, {"beginning": []}, {"claim": 5}])
def test_a_greeting_with_a_field_of_another_type_is_refused(wrong: dict[str, Any]) -> None:
    world = founded()
    fields = hello(world, 2)
    fields[4] |= wrong
    assert "member 2 sent a malformed handshake" in str(refusal(world, fields))


def test_a_welcome_must_be_of_who_was_called_and_tell_sound_machines() -> None:
    world = founded()
    ((_, _, body),) = FrameReader(1 << 20).feed(world[2].replica.peer_handshake.welcome())
    with pytest.raises(RemoteProtocolError, match="member 2 answers at p3:1, expected 3"):
        world[1].replica.peer_handshake.heard_welcome(NodeId(3), "p3:1", body)
    fields = decode(FrameType.WELCOME, body)
    fields[5]["calls"] = {"map": {"set": []}}
    with pytest.raises(RemoteProtocolError, match="malformed limits, types or calls"):
        world[1].replica.peer_handshake.heard_welcome(NodeId(2), "p2:1", pack(fields))
    fields[5] |= {"calls": {}, "types": {"": 8}}
    with pytest.raises(RemoteProtocolError, match=r"member 2 runs a release before 0\.10\.0"):
        world[1].replica.peer_handshake.heard_welcome(NodeId(2), "p2:1", pack(fields))
