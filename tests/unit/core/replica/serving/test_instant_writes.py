"""A sole server runs a frame of commands between turns, unless other work should go first."""

import pytest

from folkmoot.core.errors import Overloaded
from folkmoot.core.protocol.client_frames import FrameType, encode
from folkmoot.core.replica.serving.backlog import TURN_S
from folkmoot.core.replica.serving.instant_writes import CONTENDED_S
from folkmoot.primitives.maps.map_machine import MapMachine
from tests.support.core.members import Members
from tests.support.replica.links import ADD, Client, put, served


def totals(client):
    """Return the counter's value after each of a client's answered commands."""
    return [total for _, (total, _), _ in client.answers.values()]


def idle_clients(world, count=1):
    clients = [Client(world, world.leader_id) for _ in range(count)]
    world.run(1)
    world.until(lambda: world.now + 10 * CONTENDED_S < world.leader.replica.timer.poll_at)
    world.leader.desk.is_fast = True
    return clients


def receive(client, *operations):
    """Deliver one frame of commands, and return whether the server asks for a turn."""
    return client.clients.receive(client.connection, [client.commands(*operations or [ADD])])


def is_instant(client, *operations):
    before = client.answered
    needs_turn = receive(client, *operations)
    assert needs_turn or client.answered > before
    return client.answered > before


def test_commands_are_durable_and_answered_without_a_turn():
    (client,) = idle_clients(world := served())
    turns = world[1].replica.counts.turns
    assert [receive(client), receive(client, ADD, ADD)] == [False, False]
    assert totals(client) == [1, 2, 3]
    assert world[1].replica.counts.turns == turns
    assert world[1].desk.store.durable_index == world[1].replica.multiplexer.index


def test_turns_and_instant_writes_alternate_without_a_repeated_entry():
    (client,) = idle_clients(world := served())
    first = world[1].replica.raft.last_index
    for _ in range(3):
        receive(client)
        client.send(client.commands(ADD))
        world.until(lambda: client.answered == client.sequence)
    assert totals(client) == [1, 2, 3, 4, 5, 6]
    assert world[1].replica.raft.last_index == first + 6


def test_later_commands_queue_behind_one_that_waits_for_a_slow_disk():
    (client,) = idle_clients(world := served())
    replica, world[1].desk.is_fast = world[1].replica, False
    first = replica.raft.last_index
    assert [receive(client), receive(client)] == [True, True]
    world[1].turn()
    assert (client.answered, replica.raft.last_index) == (0, first + 2)
    world.until(lambda: client.answered == 2)
    assert totals(client) == [1, 2]
    assert (replica.outstanding.size_bytes, replica.counts.groups_dropped) == (0, 0)


def test_a_command_that_the_log_refuses_is_proposed_again(monkeypatch):
    (client,) = idle_clients(world := served())

    def refuse(*_):
        raise Overloaded("not now")

    with monkeypatch.context() as patch:
        patch.setattr(world[1].replica.raft, "propose", refuse)
        assert not is_instant(client)
    world.until(lambda: totals(client) == [1])


def test_commands_beyond_the_room_for_results_run_after_an_acknowledgement():
    (client,) = idle_clients(world := served(session_result_bytes_max=1 << 20))
    get_and_set = [["m", "map", 1, {}], "get_and_set", ["k", bytes(300_000)]]
    while not world[1].replica.outstanding.held:
        assert client.sequence < 20
        receive(client, get_and_set)
        world[1].turn()
    assert client.answered == client.sequence - 1
    client.acknowledge()
    world.until(lambda: client.answered == client.sequence)


def test_a_malformed_frame_closes_only_its_connection():
    client, other = idle_clients(world := served(), 2)
    assert client.clients.receive(client.connection, [(FrameType.COMMANDS, 0, b"x")])
    world.step()
    assert "COMMANDS" in client.link.reason
    receive(other)
    world.until(lambda: totals(other) == [1])


def test_clients_that_write_together_share_a_batch():
    first, *others = idle_clients(world := served(), 3)
    assert is_instant(first)
    batches = world[1].replica.counts.batches_proposed
    assert not any(map(is_instant, others))
    world.until(lambda: all(one.answered for one in others))
    assert world[1].replica.counts.batches_proposed == batches + 1


def test_clients_that_take_turns_slowly_are_each_answered_at_once():
    for client in idle_clients(world := served(), 3):
        world.now += 2 * CONTENDED_S
        assert is_instant(client)


def leave_unapplied(client):
    client.send(client.commands(ADD))
    client.world[1].turn()


def queue_a_read(client):
    client.tell(encode(FrameType.READ, 6, "sequential", 0, 0, [[ADD[0], "get", []]]))
    client.link.is_full = True
    client.world[1].turn()
    client.link.is_full = False


def queue_a_keep_alive(client):
    client.acknowledge()
    client.world[1].turn()


OBSTACLES = {
    "an earlier frame": lambda one: one.send(one.commands(ADD)),
    "an unapplied entry": leave_unapplied,
    "a waiting read": queue_a_read,
    "a waiting keep-alive": queue_a_keep_alive,
    "maintenance": lambda one: one.world[1].replica.timer.request(),
}


@pytest.mark.parametrize("obstacle", OBSTACLES)
def test_commands_wait_for_a_turn_after(obstacle):
    (client,) = idle_clients(world := served())
    assert is_instant(client)
    OBSTACLES[obstacle](client)
    assert not is_instant(client)
    world.until(lambda: client.answered == client.sequence)
    assert totals(client) == list(range(1, client.sequence + 1))


def test_a_new_deadline_asks_for_a_turn():
    (client,) = idle_clients(served())
    assert not receive(client, put(1))
    assert receive(client, [["m", "map", 1, {}], "set", ["k", b"1", 1]])
    assert client.answered == 2


def test_a_leader_with_followers_takes_a_turn():
    (client,) = idle_clients(Members(3).with_leader())
    assert not is_instant(client)


def test_slow_commands_make_way_for_a_turn(monkeypatch):
    (client,) = idle_clients(world := served())
    real_put = MapMachine._put

    def slow_put(*args, **options):
        world.now += 0.6 * TURN_S
        return real_put(*args, **options)

    monkeypatch.setattr(MapMachine, "_put", slow_put)
    world[1].replica.timer.poll_at = world.now + 1
    assert [is_instant(client, put(1)) for _ in range(3)] == [True, True, False]
