"""Members come and go: what the leader does by itself, and what it refuses."""

from __future__ import annotations

from itertools import pairwise, repeat
from typing import Any

import attrs
import pytest

from folkmoot.core.errors import BadCommand, ConditionFailed, NotLeader, Unavailable, UsageError
from folkmoot.core.protocol.client_frames import FrameType
from folkmoot.core.raft import Role
from folkmoot.core.raft.membership import MemberInfo
from folkmoot.core.raft.messages import VoteRequest
from folkmoot.core.replica.member_frames import FORWARD, decode_consensus
from folkmoot.core.replica.membership.changes import CATCH_UP_TIMEOUT_S, TRANSFER_COOLDOWN
from folkmoot.core.replica.membership.lifecycle import JOIN_SILENCE_MAX_S
from folkmoot.core.types import NodeId
from tests.support.core.known import known_by
from tests.support.core.members import REGISTRY, STEP_S, Members, OneMember, Wired
from tests.support.core.transfers import grown, used_bytes
from tests.support.replica.links import Client
from tests.support.replica.membership import begin, changes, cluster, news, present, votes

pytestmark = pytest.mark.slow


def reason(member: OneMember) -> str:
    """Why a member has to stop."""
    return str(member.replica.lifecycle.not_a_member)


def test_bug_d6_one_becomes_three_and_newcomers_hold_nobody_up() -> None:
    world = cluster(1)
    second, third = world.join(), world.join()
    assert (second.node_id, third.node_id) == (2, 3)
    assert present(world).learners
    world.until(lambda: votes(world, 1, 2, 3))
    world[1].kill()
    world.put("after", 1)
    world[1].start()
    world.settle()


def test_a_newcomer_that_asks_again_is_the_same() -> None:
    world = cluster(1)
    newcomer = world.join()
    assert newcomer.identity is not None
    info = present(world).members[NodeId(2)]
    answer = changes(world).join(world.now, info, *known_by(REGISTRY))
    assert answer is not None
    assert answer["node_id"] == 2
    assert present(world).members.keys() == {1, 2}


def test_a_reader_gets_everything_and_never_votes() -> None:
    world = cluster(1)
    reader = world.join(votes=False)
    world.run(5)
    assert present(world).voters == {1}
    assert reader.replica.multiplexer.index == world.leader.replica.multiplexer.index
    begin(world, lambda: changes(world).promote(world.now, 2, present(world).index, 0))
    world.until(lambda: votes(world, 1, 2))


def test_bug_d8_a_server_that_replaces_a_lost_disk_gets_a_new_id() -> None:
    world = cluster()
    lost = 3 if world.leader_id != 3 else 2
    world[lost].kill()
    newcomer = world.join(f"p{lost}:1")
    assert newcomer.node_id == 4, "no id is given twice"
    others = {1, 2, 3} - {lost}
    world.until(lambda: votes(world, *others, 4))
    world.settle()
    world[lost].start()
    world.run(1)
    assert f"member {lost} " in reason(world[lost])
    assert "removed" in reason(world[lost])


def test_the_next_leader_goes_on_with_a_newcomer() -> None:
    world = cluster()
    newcomer = world.join()
    newcomer.kill()
    old = world.leader
    old.kill()
    newcomer.start()
    world.until(lambda: votes(world, 1, 2, 3, 4))
    old.start()
    world.settle()


def test_a_newcomer_that_does_not_come_closer_is_given_up_with_the_reason() -> None:
    world = cluster()
    world.join().kill()
    world.run(CATCH_UP_TIMEOUT_S / 2)
    assert present(world).learners == {4}
    world.run(CATCH_UP_TIMEOUT_S)
    assert present(world).members.keys() == {1, 2, 3}
    assert "member 4 was abandoned because it did not catch up" in news(world)[-1]


@pytest.mark.parametrize("leads", [True, False])
def test_a_removed_member_learns_of_its_removal_and_stops(leads: bool) -> None:
    world = cluster()
    leaving = world.leader if leads else world[3 if world.leader_id != 3 else 2]
    index = present(world).index
    begin(world, lambda: changes(world).remove(world.now, leaving.node_id, index, is_forced=False))
    others = {1, 2, 3} - {leaving.node_id}
    world.until(lambda: "was removed from the cluster by entry" in reason(leaving))
    leaving.kill()
    world.until(lambda: votes(world, *others))
    world.put("after", 1)
    world.settle()


def test_a_voter_is_demoted_and_comes_back() -> None:
    world = cluster()
    one = 3 if world.leader_id != 3 else 2
    begin(
        world, lambda: changes(world).demote(world.now, one, present(world).index, is_forced=False)
    )
    world.until(lambda: votes(world, *({1, 2, 3} - {one})))
    assert present(world).learners == {one}
    begin(world, lambda: changes(world).promote(world.now, one, present(world).index, 0))
    world.until(lambda: votes(world, 1, 2, 3))


def test_no_change_leaves_a_majority_that_does_not_answer() -> None:
    world = cluster()
    down, up = [n for n in (1, 2, 3) if n != world.leader_id]
    world[down].kill()
    world.run(2)
    index = present(world).index
    text = rf"the voters would be .*, and only \[{world.leader_id}\] answer"
    with pytest.raises(Unavailable, match=text):
        changes(world).remove(world.now, up, index, is_forced=False)
    begin(world, lambda: changes(world).remove(world.now, down, index, is_forced=False))
    world.until(lambda: votes(world, up, world.leader_id))


def test_a_member_that_just_died_does_not_count_towards_a_removals_quorum() -> None:
    """Reproduces a removal that could neither be committed nor undone."""
    world = cluster()
    dying, up = [n for n in (1, 2, 3) if n != world.leader_id]
    index = present(world).index
    world[dying].kill()
    with pytest.raises(Unavailable, match="not a majority"):
        begin(world, lambda: changes(world).remove(world.now, up, index, is_forced=False))
    world.put("after", 1)


def test_one_of_two_that_has_just_died_is_not_removed() -> None:
    """Reproduces a change that the only one left could never commit."""
    world = cluster(1)
    world.join()
    world.until(lambda: votes(world, 1, 2))
    leader = world.leader
    dying, index = 3 - leader.node_id, present(world).index
    world[dying].kill()
    for _ in range(100):
        if leader.replica.raft.role is Role.LEADER:
            found = leader.replica.member_changes
            assert found.remove(world.now, dying, index, is_forced=False) is None
        world.step()


def test_a_newcomer_that_dies_as_it_has_caught_up_takes_no_majority_away() -> None:
    world = cluster(1)
    newcomer = world.join()
    world.until(lambda: present(world).learners)
    while changes(world)._quorum_check.voters != {1, 2}:  # it is close, and asked once more
        world.step()
    newcomer.kill()
    world.put("after", 1)
    world.run(2)
    assert votes(world, 1)


def test_invalid_membership_changes_are_refused_with_the_reason() -> None:
    world = cluster(1)
    found, now = changes(world), world.now
    with pytest.raises(BadCommand, match=r"no member 9: members are \[1\]"):
        found.remove(now, 9, 0, is_forced=False)
    with pytest.raises(UsageError, match="would leave no voter that can lead"):
        found.remove(now, 1, present(world).index, is_forced=True)
    with pytest.raises(BadCommand, match="member 1 is already a voter"):
        found.promote(now, 1, 0, 0)
    world.join(votes=False)
    with pytest.raises(BadCommand, match="member 2 does not vote"):
        found.demote(now, 2, 0, is_forced=False)
    with pytest.raises(ConditionFailed, match="`folkmoot member ls` before you retry"):
        found.remove(now, 2, 0, is_forced=False)
    with pytest.raises(NotLeader, match="server 2 is not the leader"):
        world[2].replica.member_changes.remove(now, 1, 0, is_forced=False)


def test_a_member_that_has_moved_is_followed() -> None:
    world = cluster()
    mover = world[3 if world.leader_id != 3 else 2]
    mover.kill()
    configs: tuple[Any, ...] = world.configs
    world.run(0.1)
    mover.where = {"peer_address": "elsewhere:1", "client_address": "there:1"}
    mover.start()
    world.until(lambda: present(world).members[NodeId(mover.node_id)].peer_address == "elsewhere:1")
    assert world.configs == configs
    assert present(world).voters == {1, 2, 3}
    assert f"member {mover.node_id} is at elsewhere:1 now" in news(world)[-1]


def test_a_server_that_has_moved_never_names_its_old_address() -> None:
    """Reproduces `snapshot save`, sent by the only server to where that had been before."""
    world = Members(1)
    world.start()
    world.elect().kill()
    mover = world[1]
    mover.where = {"peer_address": "elsewhere:1", "client_address": "there:1"}
    mover.start()
    world.until(lambda: mover.replica.raft.role is Role.LEADER)
    assert present(world).members[NodeId(1)].client_address != "there:1"
    said: Any = mover.replica.report.status(world.now)
    assert said["leader_address"] == said["members"][0]["client_address"] == "there:1"


def test_clients_hear_where_a_member_has_moved_before_the_log_says_so() -> None:
    """Reproduces seed 306612: those that waited for its snapshot hid the only voter."""
    world = cluster()
    mover, other = [world[n] for n in (1, 2, 3) if n != world.leader_id]
    client = Client(world, other.node_id)
    mover.kill()
    world.leader.kill()
    mover.where = {"peer_address": "elsewhere:1", "client_address": "there:1"}
    mover.start()
    late = Client(world, other.node_id, opens=False)
    other.turn()
    assert "there:1" not in str(other.replica.raft.configuration.members)
    assert "there:1" in client.heard(FrameType.MEMBERS)[-1][0]
    assert "there:1" in late.heard(FrameType.WELCOME)[0][-1]["members"]


def test_a_member_cannot_announce_another_members_address() -> None:
    """Reproduces a copied unit file that cut two members off."""
    world = cluster()
    wrong, right = [n for n in (1, 2, 3) if n != world.leader_id]
    told = changes(world)._peer_handshake.announced
    told[NodeId(wrong)] = attrs.evolve(
        told[NodeId(wrong)], peer_address=told[NodeId(right)].peer_address
    )
    before = present(world)
    world.run(2)
    assert present(world) == before


def test_a_newcomer_may_take_the_place_of_another_one() -> None:
    """Reproduces a member that was neither a voter nor a learner."""
    world = cluster(1)
    world.join(votes=False)
    world.join(votes=False, replaces=2)
    world.until(lambda: not any(one.is_new for one in present(world).members.values()))
    assert present(world).members.keys() == {1, 3}


def restart(world: Members, node_id: int, **settings: Any) -> None:
    """Start a member with other settings."""
    world[node_id].kill()
    world[node_id].where |= settings
    world[node_id].start()


def test_leadership_goes_to_who_has_the_highest_priority() -> None:
    world = cluster()
    preferred = 3 if world.leader_id != 3 else 2
    restart(world, preferred, priority=5)
    world.until(lambda: world.leader_id == preferred)
    world[preferred].kill()
    world.elect()
    world[preferred].start()
    world.until(lambda: world.leader_id == preferred)


def test_a_server_with_priority_0_leads_only_where_nobody_else_can() -> None:
    world = cluster(1)
    restart(world, 1, priority=0)
    world.put("alone", 1)
    world.join()
    world.until(lambda: votes(world, 1, 2))
    world.until(lambda: world.leader_id == 2)


def test_a_drained_server_neither_leads_nor_takes_sessions() -> None:
    world = cluster()
    drained = world.leader
    assert drained.replica.member_requests.drain(world.now, True) == {"sessions": 0, "leads": True}
    world.until(lambda: world.leader_id != drained.node_id)
    world.run(10)
    assert world.leader_id != drained.node_id
    drained.replica.member_requests.drain(world.now, False)
    assert not drained.replica.is_drained


def test_a_lost_voter_is_replaced_by_a_learner_of_its_zone_if_that_is_wanted() -> None:
    world = Members()
    for member in world.members.values():
        member.where |= {"replace_after_s": 5.0, "zone": "a" if member.node_id == 3 else "b"}
    world.start()
    world.open()
    world.until(lambda: present(world).members[NodeId(3)].zone == "a")
    readers = [world.join(votes=False) for _ in range(2)]
    restart(world, readers[1].node_id, zone="a")
    world.until(lambda: present(world).members[NodeId(readers[1].node_id)].zone == "a")
    if world.leader_id == 3:
        world[3].replica.member_requests.drain(world.now, True)
        world.until(lambda: world.leader_id != 3)
    world[3].kill()
    world.run(4)
    assert votes(world, 1, 2, 3)
    world.until(lambda: votes(world, 1, 2, readers[1].node_id))
    assert any("member 3 was unreachable for 5 s" in text for text in news(world))


@pytest.mark.parametrize("address", ["127.0.0.1", "h:99999", "h:0", ":1", " h:1", "nonsense"])
def test_an_address_that_nobody_can_reach_is_refused_before_it_is_in_the_log(address: str) -> None:
    """Reproduces a newcomer without a port in its --address: it ended all servers, for good."""
    world = cluster(1)
    for peer, client in ((address, "c:1"), ("p:1", address)):
        info = MemberInfo(peer, client, b"a directory's id", is_new=True)
        with pytest.raises(BadCommand, match="address"):
            changes(world).join(world.now, info, *known_by(REGISTRY))


def test_a_new_leader_does_not_take_the_others_for_present_before_it_has_heard_them() -> None:
    """Reproduces the removal of the only other living member, behind which there was no leader."""
    world = cluster()
    world.leader.kill()
    second = world.elect()
    (third,) = (one for one in world.up if one is not second)
    third.kill()
    found, index = changes(world), present(world).index
    with pytest.raises(Unavailable, match="not a majority"):
        found.remove(world.now, third.node_id, index, is_forced=False)


def test_two_changes_at_once_are_one_too_many() -> None:
    """Reproduces two demotions in one turn, which ended the leader."""
    world = cluster(5)
    one, other = [n for n in range(1, 6) if n != world.leader_id][:2]
    index = present(world).index
    begin(world, lambda: changes(world).demote(world.now, one, index, is_forced=False))
    with pytest.raises(Unavailable, match="is in progress"):
        changes(world).demote(world.now, other, index, is_forced=False)


def test_a_learner_that_is_promoted_while_it_is_away_stays_a_learner() -> None:
    world = cluster(1)
    reader = world.join(votes=False)
    world.until(lambda: not present(world).members[NodeId(2)].is_new)
    reader.kill()
    world.run(1)
    begin(world, lambda: changes(world).promote(world.now, 2, present(world).index, 0))
    world.run(2 * CATCH_UP_TIMEOUT_S)
    assert present(world).learners == {2}
    assert not present(world).members[NodeId(2)].will_vote
    assert "It stays a learner" in news(world)[-1]


def test_a_member_is_replaced_by_one_other() -> None:
    world = cluster()
    lost = 3 if world.leader_id != 3 else 2
    world.join(replaces=lost).kill()
    with pytest.raises(BadCommand, match=f"member 4 is already replacing member {lost}"):
        world.join(replaces=lost)


def test_no_learner_takes_its_own_place_nor_two_each_others() -> None:
    """Reproduces a leader that wrote the same configuration again and again."""
    world = cluster()
    one, other = (world.join(votes=False).node_id for _ in range(2))
    world.run(2)
    world[one].kill()
    world.run(2)
    with pytest.raises(BadCommand, match=f"member {one} cannot replace itself"):
        changes(world).promote(world.now, one, present(world).index, one)
    world.until(lambda: changes(world).promote(world.now, one, present(world).index, other))
    world.run(1)
    with pytest.raises(BadCommand, match=f"member {one} is itself replacing a member"):
        changes(world).promote(world.now, other, present(world).index, one)


def test_a_drained_server_of_the_highest_priority_does_not_lead_again() -> None:
    """Leadership went back and forth every few seconds."""
    world = cluster()
    preferred = world.leader_id
    restart(world, preferred, priority=5)
    world.until(lambda: world.leader_id == preferred)
    world[preferred].replica.member_requests.drain(world.now, True)
    world.until(lambda: world.leader_id not in (0, preferred))
    other = world.leader_id
    world.run(30)
    assert world.leader_id == other
    world[preferred].replica.member_requests.drain(world.now, False)
    world.until(lambda: world.leader_id == preferred)


def test_an_id_is_told_only_once_it_is_committed() -> None:
    """Else the next leader may give the same one to another newcomer."""
    world = cluster()
    leader = world.leader
    info = MemberInfo("p9:1", "c9:1", b"a directory's id", is_new=True, will_vote=True)
    assert leader.replica.member_changes.join(world.now, info, *known_by(REGISTRY)) is None
    for other in world.up:
        if other is not leader:
            other.kill()
    world.run(0.2)
    assert leader.replica.member_changes.join(world.now, info, *known_by(REGISTRY)) is None


def test_a_newcomer_that_no_member_speaks_to_stops() -> None:
    """Reproduces one that was given up behind a firewall, and waited for ever."""
    world = cluster(1)
    newcomer = world.join()
    world.pass_on = lambda one: [] if newcomer.node_id in (one.sender, one.target) else [one]
    world.run(CATCH_UP_TIMEOUT_S + JOIN_SILENCE_MAX_S)
    assert newcomer.node_id not in present(world).members
    assert "no member has contacted this server for 120 s" in reason(newcomer)


def test_a_newcomer_waits_for_a_snapshot_that_takes_long() -> None:
    """Reproduces one that stopped after two minutes, amid its transfer."""
    world = Members(disks=grown())
    world.start(1, 2)
    newcomer = world.join()
    world.until(lambda: newcomer.replica.snapshots.install.phase == "restoring")
    newcomer.replica.snapshots.install._steps = repeat(0)
    world.run(JOIN_SILENCE_MAX_S + 5)
    assert newcomer.replica.lifecycle.not_a_member is None
    assert newcomer.node_id in present(world).members


def test_a_newcomer_without_room_for_the_snapshot_is_given_up() -> None:
    """Reproduces one that kept its place, as the offers counted as progress."""
    world = Members(disks=grown())
    world.start(1, 2)
    newcomer = world.join()
    newcomer.files.capacity_bytes = used_bytes(newcomer) + 5000
    world.until(
        lambda: newcomer.node_id not in present(world).members, seconds=CATCH_UP_TIMEOUT_S + 5
    )


def test_a_removal_counts_only_replies_that_follow_its_request() -> None:
    """Reproduces a removal behind which there was no leader: the server had stood still."""
    world = cluster()
    dying, up = [n for n in (1, 2, 3) if n != world.leader_id]
    found, index = changes(world), present(world).index
    world[dying].kill()
    assert found.remove(world.now, up, index, is_forced=False) is None
    assert found.remove(world.now + 0.2, up, index, is_forced=False) is None


def test_a_leader_that_nobody_takes_over_from_tries_seldom() -> None:
    """Writes wait meanwhile, each time."""
    world = cluster()
    preferred = 3 if world.leader_id != 3 else 2
    world.pass_on = lambda one: [] if one.sender == preferred and is_vote_request(one) else [one]
    restart(world, preferred, priority=5)
    raft, tried_at = world.leader.replica.raft, set()
    for _ in range(round(20 / STEP_S)):
        world.step()
        tried_at.add(raft.transferred_at)
    assert raft.role is Role.LEADER
    rests = [later - one for one, later in pairwise(sorted(tried_at)[1:])]
    rest_s = TRANSFER_COOLDOWN * world.leader.replica.config.raft.election_timeout_s
    assert rests == pytest.approx([rest_s] * 3, abs=0.1), "it looks at each heartbeat"


def is_vote_request(one: Wired) -> bool:
    is_consensus = one.frame_type < FORWARD
    return is_consensus and isinstance(decode_consensus(one.frame_type, one.body), VoteRequest)


def test_a_newcomer_is_not_given_up_while_it_is_sent_a_snapshot(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """That may take long, and its log comes no closer until then."""
    world = cluster()
    world.join().kill()
    sender = world.leader.replica.snapshots.sender
    monkeypatch.setattr(sender, "status", lambda: {4: {"received_bytes": 1, "size_bytes": 2}})
    world.run(3 * CATCH_UP_TIMEOUT_S)
    assert present(world).learners == {4}
    monkeypatch.undo()
    world.run(2 * CATCH_UP_TIMEOUT_S)
    assert present(world).learners == set()


def test_a_forced_change_without_a_quorum_completes_when_the_quorum_returns() -> None:
    """The change waits until it does."""
    world = cluster()
    down, up = [n for n in (1, 2, 3) if n != world.leader_id]
    world[down].kill()
    world.run(2)
    index = present(world).index
    with pytest.raises(Unavailable, match="the voters would be"):
        changes(world).demote(world.now, up, index, is_forced=False)
    assert changes(world).demote(world.now, up, index, is_forced=True)
    world.run(5)
    assert world[up].replica.raft.configuration.is_joint
    world[down].start()
    world.until(lambda: votes(world, *({1, 2, 3} - {up})))


def test_the_only_one_with_a_priority_can_be_drained() -> None:
    """Reproduces a drain that waited for ever: nobody had a higher priority than that."""
    world = cluster()
    drained = world.leader
    for other in {1, 2, 3} - {drained.node_id}:
        restart(world, other, priority=0)
    world.run(2)
    assert world.leader is drained
    drained.replica.member_requests.drain(world.now, True)
    world.until(lambda: world.leader_id != drained.node_id)
    world.run(10)
    assert world.leader_id != drained.node_id
    assert present(world).members[NodeId(drained.node_id)].priority == 1, "it is its own still"


def test_a_newcomer_that_died_at_once_is_not_in_its_own_way() -> None:
    """Reproduces a server that could not start for a minute: its first try had the place that it
    was to take.
    """
    world = cluster()
    lost = 3 if world.leader_id != 3 else 2
    world[lost].kill()
    world.join("p9:1", replaces=lost).kill()
    world.run(2)
    world.join("p9:1", replaces=lost)
    world.until(lambda: votes(world, *({1, 2, 3, 5} - {lost})))


def test_a_removed_member_cannot_be_replaced() -> None:
    world = cluster()
    gone = 3 if world.leader_id != 3 else 2
    index = present(world).index
    begin(world, lambda: changes(world).remove(world.now, gone, index, is_forced=False))
    world.until(lambda: votes(world, *({1, 2, 3} - {gone})))
    with pytest.raises(BadCommand, match=f"there is no member {gone}"):
        world.join("p9:1", replaces=gone)


def test_a_replaced_link_keeps_the_address_that_its_greeting_announced():
    """A greeting is noted at once, but the end of the old link only in the next turn."""
    world = Members()
    world.start()
    leader = world.elect().replica
    moved = next(one.replica for one in world.up if one.replica is not leader)
    info = attrs.evolve(moved.peer_handshake.own, peer_address="elsewhere:1")
    leader.peer_handshake.announced[moved.node_id] = info
    leader.peer_down(moved.node_id)
    leader.peer_up(moved.node_id, {"info": info.encode()})
    assert leader.peer_handshake.members()[moved.node_id].peer_address == "elsewhere:1"
