"""Known bugs that only whole servers and their clients show (tests/search/planted/README.md)."""

from __future__ import annotations

from typing import Any

import pytest

from folkmoot.core.protocol.batch import Group, Kind
from folkmoot.core.protocol.client_frames import FrameType, encode
from folkmoot.core.replica.maintenance.state_comparison import ROUND_MS
from folkmoot.core.replica.member_frames import FORWARD, encode_forward
from tests.support.core.members import Members, Wired
from tests.support.core.transfers import isolated
from tests.support.replica.links import ADD, Client, follower_with_clients

GET = [ADD[0], "get", []]


def heal(world: Members) -> None:
    world.pass_on = lambda one: [one]


def values_read(client: Client) -> list[Any]:
    return [value for _, _, values, _ in client.heard(FrameType.READ_RESULTS) for value in values]


def test_bug_b15_commands_that_a_deposed_leader_took_are_all_answered() -> None:
    world, _, _ = follower_with_clients(0)
    old = world.leader_id
    client = Client(world, old)
    isolated(world, old)
    client.send(client.commands(*[ADD] * 100))
    world.until(lambda: world.leader_id not in (0, old))
    heal(world)
    world.until(lambda: client.answered == 100, seconds=2.0)
    assert world[old].replica.multiplexer.query(0, GET) == 100


@pytest.mark.parametrize(("pause_s", "answers"), [(0.0, [0]), (60.0, [])])
def test_bug_c6_a_pause_after_the_first_look_at_the_lease_holds_the_read_back(
    pause_s: float, answers: list[int]
) -> None:
    world, _, _ = follower_with_clients(0)
    client, replica = Client(world, world.leader_id), world.leader.replica
    client.tell(encode(FrameType.READ, 1, "lease", 0, 0, [GET]))
    turn_began = world.now
    replica.clients.backlog.turn(turn_began, replica.clients.frames)
    assert replica.reads.leased
    world.now += pause_s
    replica.turn(turn_began)
    assert values_read(client) == answers


def test_bug_d6_a_newcomer_that_never_catches_up_gets_no_vote() -> None:
    world, follower, _ = follower_with_clients(0)
    world.open()
    world.join().kill()
    world.run(2.0)
    world[follower].kill()
    world.put("two of three are a majority, two of four are not", 1)


def test_bug_h4_a_lagging_server_delays_a_read_until_it_has_reached_the_requested_revision() -> (
    None
):
    """A watch reads its state with `at_least`: the revision from which on it gets events."""
    world, follower, (watcher,) = follower_with_clients(1)
    world.open()
    isolated(world, follower)
    world.do(ADD)
    revision = world.leader.replica.multiplexer.index
    watcher.tell(encode(FrameType.READ, 1, "sequential", revision, 0, [GET]))
    world.run(0.3)
    assert values_read(watcher) == []
    heal(world)
    world.until(lambda: values_read(watcher))
    assert values_read(watcher) == [1]


def test_bug_j8_a_replica_whose_value_has_diverged_is_detected() -> None:
    world, follower, _ = follower_with_clients(0)
    world.open()
    world.do([["sum", "scratch", 1, {}], "add", [1]])
    world.settle()
    damaged = world[follower].replica.multiplexer
    resource: Any = damaged.directory.named("sum")
    resource.machine.total += 1
    world.run(ROUND_MS / 1000)
    world.open()
    world.run(1.0)
    others = sorted(world.members.keys() - {follower})
    assert world[follower].replica.comparison.differing() == {resource.id: others}
    assert world.leader.replica.comparison.differing() == {resource.id: [follower]}


def test_bug_k5_a_follower_does_not_pass_on_what_was_forwarded_to_it() -> None:
    world, sender, (client,) = follower_with_clients(1)
    (mistaken_for_leader,) = world.members.keys() - {sender, world.leader_id}
    _, _, commands = client.commands(ADD)
    target = world[mistaken_for_leader].replica.node_id
    world[sender].send(target, encode_forward([Group(Kind.COMMANDS, 1, commands)]))
    hops = []

    def note_hops(one: Wired) -> list[Wired]:
        if one.frame_type == FORWARD:
            hops.append((one.sender, one.target))
        return [one]

    world.pass_on = note_hops
    world.run(2.0)
    assert hops == [(sender, target)]
