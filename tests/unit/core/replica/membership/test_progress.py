"""A member that answers heartbeats but stores nothing: the leader's judgement, and the reports."""

import math

import attrs
import pytest

from folkmoot.core.errors import Unavailable
from folkmoot.core.replica.member_progress import MemberRecovered, MemberStalled
from folkmoot.server.admin.metrics import _of_members
from folkmoot.server.reports import diagnosis
from folkmoot.server.reports.problems import MEASURES, State, problems_of
from tests.support.core.members import STEP_S
from tests.support.replica.membership import (
    begin,
    changes,
    cluster,
    fill,
    followers,
    hang,
    news,
    present,
    slow_down,
    view,
    votes,
)

pytestmark = pytest.mark.slow

faults = pytest.mark.parametrize("fault", [hang, fill])


def problems(world):
    return [(one.state, one.text) for one in problems_of(view(world), MEASURES)]


@faults
def test_one_missing_entry_is_enough_to_be_reported(fault):
    world = cluster()
    stalled, _ = followers(world)
    repair = fault(world, stalled)
    world.put("only", 1)
    world.run(2.5)
    assert view(world).health == "healthy"
    world.run(1.2)
    found = view(world)
    assert found.health == "degraded"
    assert found.member(stalled).row()["trouble"].startswith("stalled for")
    assert problems(world) == [(State.WARNING, f"member {stalled} has stored nothing for 3 s")]
    assert diagnosis.of_quorum(found).text == "3, of which 1 storing nothing; 0 more may fail"
    metrics = {one.name: one.samples for one in _of_members(found.best)}
    over = [one.labels for one in metrics["folkmoot_member_stalled_seconds"] if one.value > 3]
    assert over == [{"member": str(stalled)}]
    world.run(5)
    (event,) = world.leader.events(MemberStalled)
    assert f"member {stalled} has stored nothing for 3 s, although it responds" in str(event)
    with pytest.raises(Unavailable, match="has stored nothing"):
        world.leader.replica.member_requests.transfer_leader(world.now, stalled)
    repair()
    world.run(1)
    assert (view(world).health, problems(world)) == ("healthy", [])
    assert len(world.leader.events(MemberRecovered)) == 1


def test_a_stalled_majority_is_critical():
    world = cluster()
    for node_id in followers(world):
        hang(world, node_id)
    changes(world).progress.probe(world.now)
    world.run(4)
    assert view(world).health == "stalled"
    assert problems(world)[0][0] is diagnosis.of_quorum(view(world)).state is State.CRITICAL


def test_neither_an_idle_nor_a_slow_member_is_stalled():
    world = cluster()
    world.run(5)
    slow_down(world[followers(world)[0]], 1.0)
    for number in range(20):  # it always lacks an entry
        world.put("k", number)
        world.run(0.3)
    assert view(world).health == "healthy"
    assert not world.leader.events(MemberStalled)


def test_a_member_is_not_blamed_for_the_time_before_its_restart():
    world = cluster()
    member = world[followers(world)[0]]
    member.kill()
    world.put("missed", 1)
    world.run(6)
    assert "does not respond" in str(world.leader.events(MemberStalled)[0])
    member.start()
    restarted = view(world).member(member.node_id)
    assert (restarted.state, restarted.is_storing) == ("waiting for the leader", False)


@faults
@pytest.mark.parametrize("operation", ["remove", "demote"])
def test_no_change_relies_on_a_stalled_member_even_in_an_idle_cluster(fault, operation):
    world = cluster()
    stalled, other = followers(world)
    world.run(1)
    fault(world, stalled)
    change, index = getattr(changes(world), operation), present(world).index
    with pytest.raises(Unavailable, match=rf"only \[{world.leader_id}\] store entries"):
        begin(world, lambda: change(world.now, other, index, is_forced=False))
    begin(world, lambda: change(world.now, stalled, index, is_forced=False))
    world.until(lambda: votes(world, world.leader_id, other))


def test_a_change_completes_with_syncs_longer_than_the_election_timeout():
    world = cluster()
    leaving, index = followers(world)[0], present(world).index
    for member in world.up:
        slow_down(member, 0.8)
    world.until(lambda: changes(world).remove(world.now, leaving, index, is_forced=False), 3)


def test_a_learner_whose_disk_hangs_gets_no_vote():
    world = cluster(1)
    learner = world.join(votes=False)
    world.run(2)
    hang(world, learner.node_id)
    begin(world, lambda: changes(world).promote(world.now, 2, present(world).index, 0))
    world.run(5)
    assert votes(world, 1)
    world.put("after", 1)


def test_a_standby_replaces_a_stalled_voter():
    world = cluster()
    stalled, other = followers(world)
    world.join(votes=False)
    world.run(2)
    local = world.leader.replica.local
    local.config = attrs.evolve(local.config, replace_after_s=5)
    slow_down(world[stalled], math.inf)
    world.put("missed", 1)
    world.until(lambda: votes(world, world.leader_id, other, 4), 8)
    assert any(f"member {stalled} stored nothing for 5 s" in text for text in news(world))


def test_round_trips_follow_the_network_and_exclude_syncs():
    world = cluster()
    far, slow = followers(world)
    slow_down(world[slow], 0.3)
    held = []

    def delay(one):
        if one.target != far:
            return [one]
        held.append((world.now + 0.1, one))
        return []

    world.pass_on = delay
    for _ in range(800):
        while held and held[0][0] <= world.now:
            world[far].inbox.append(held.pop(0)[1])
        if round(world.now / STEP_S) % 7 == 0:
            changes(world).progress.probe(world.now)
        world.step()
    found = view(world)
    assert found.member(slow).round_trip_ms == pytest.approx(20)
    assert found.member(far).round_trip_ms == pytest.approx(130, abs=11)
    assert found.leader.round_trip_ms is None
