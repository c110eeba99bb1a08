"""Clients are taken in turns: none keeps a server from the others, whatever it sends."""

from __future__ import annotations

import itertools

import pytest

from folkmoot.core.config import LimitsConfig
from folkmoot.core.protocol.client_frames import (
    PROTOCOL_VERSION,
    RESUMED,
    FrameType,
    encode,
)
from folkmoot.core.protocol.levels import PROGRAM_LEVEL
from folkmoot.core.replica.applier import APPLY_ENTRIES_PER_TURN
from folkmoot.core.replica.serving.backlog import SHARE, TURN, TURN_S
from folkmoot.core.replica.serving.command_gate import ACKNOWLEDGE_S
from folkmoot.core.replica.serving.connection import ClientConnection
from folkmoot.core.state import work_budget
from folkmoot.core.state.apply_results import Kept
from folkmoot.core.state.applying import entry_frame
from tests.support.core.members import Members
from tests.support.replica.links import ADD, Client, Link, served

pytestmark = pytest.mark.slow

BIG = 500_000
WINDOW_BYTES = LimitsConfig().session_window_bytes


def test_a_client_that_sends_much_is_taken_in_shares_and_not_read_meanwhile() -> None:
    """Reproduces a neighbour that fell from 40 writes a second to one."""
    world = served()
    greedy, neighbour = Client(world), Client(world)
    greedy.send(*(greedy.commands(*[ADD] * 500) for _ in range(8)))
    neighbour.send(neighbour.commands(ADD))
    backlog = greedy.clients.backlog
    world.step()
    assert greedy.link.paused
    assert not neighbour.link.paused
    assert backlog.meter.work <= 2 * SHARE
    world.until(lambda: neighbour.answered == 1, 3 * 0.01)
    assert greedy.answered < 4000
    world.until(lambda: greedy.answered == 4000)
    world.step()
    assert not greedy.link.paused


def test_a_turn_has_an_end_and_the_next_begins_with_who_had_to_wait() -> None:
    world = served()
    clients = [Client(world) for _ in range(12)]
    for client in clients:
        client.send(client.commands(*[ADD] * 1000))
    backlog = clients[0].clients.backlog
    backlog.turn(world.now, world[1].replica.clients.frames)
    assert TURN <= backlog.meter.work <= TURN + SHARE
    assert [client.link.paused for client in clients] == [False] * 5 + [True] * 7
    clients[0].send(clients[0].commands(*[ADD] * 1000))
    backlog.turn(world.now, world[1].replica.clients.frames)
    assert [client.link.paused for client in clients] == [True, *[False] * 9, True, True]
    assert backlog.is_due
    world.until(lambda: all(client.answered >= 1000 for client in clients))


def test_commands_wait_with_their_client_while_many_bytes_of_it_are_under_way() -> None:
    world = served()
    client = Client(world)
    put = [["m", "map", 1, {}], "set", ["k", b"x" * BIG]]
    outstanding = world[1].replica.outstanding
    for _ in range(20):
        client.send(client.commands(put))
    for _ in range(20):
        client.clients.backlog.turn(world.now, client.clients.frames)
        assert outstanding.size_bytes <= WINDOW_BYTES
    assert client.link.paused
    assert not client.clients.backlog.is_due, "or the loop would spin until there is an answer"
    world.until(lambda: client.answered == 20)
    assert outstanding.size_bytes == 0


def test_commands_sent_before_a_disconnection_are_applied() -> None:
    world = served()
    client, other = Client(world), Client(world)
    client.send(client.commands(ADD), client.commands(ADD))
    client.clients.backlog.end(client.connection)
    world.step()
    assert client.connection not in client.clients.table.connections
    other.send(other.commands(ADD))
    world.until(lambda: other.answered == 1)
    assert other.answers[1][1][0] == 3


def test_a_closed_connection_is_removed_before_its_commands_are_answered() -> None:
    world = served()
    client = Client(world)
    put = [["m", "map", 1, {}], "set", ["k", b"x" * BIG]]
    client.send(*(client.commands(put) for _ in range(20)))
    backlog = client.clients.backlog
    while backlog.is_due:
        backlog.turn(world.now, world[1].replica.clients.frames)
    assert client.link.paused
    backlog.end(client.connection)
    assert backlog.is_due, "or it would stay until somebody else sends something"
    backlog.turn(world.now, world[1].replica.clients.frames)
    assert client.connection not in client.clients.table.connections
    assert not backlog.is_due
    assert not backlog._paused, "nothing is kept of who has left"


def test_a_frame_that_is_refused_takes_all_that_is_behind_it_along() -> None:
    world = served()
    client = Client(world)
    client.send((77, 0, b""), client.commands(ADD))
    world.step()
    assert "frame type 77" in client.link.reason
    assert not client.clients.backlog.is_due
    assert world[1].replica.outstanding.size_bytes == 0


def test_bug_k1_applying_goes_on_in_the_next_turn() -> None:
    """One turn applies so many entries at most that heartbeats are not late."""
    world = served()
    clients = [Client(world) for _ in range(8)]
    for client in clients:
        client.send(client.commands(*[ADD] * 1000))
    multiplexer = world[1].replica.multiplexer
    most, before = 0, multiplexer.index
    while any(client.answered < 1000 for client in clients):
        world.step()
        most, before = max(most, multiplexer.index - before), multiplexer.index
    assert 1000 <= most < 2 * APPLY_ENTRIES_PER_TURN


def test_commands_that_await_a_slow_disk_are_not_proposed_again() -> None:
    """Its answers come late, so the server routes it again; the log has it already."""
    world = served()
    client = Client(world)
    client.send(client.commands(ADD))
    world.until(lambda: client.answered == 1)
    client.send(client.commands(ADD, ADD), client.commands(ADD))
    member = world[1]
    member.turn()
    index = member.replica.raft.last_index
    for _ in range(50):
        world.now += 0.1
        member.turn()  # and nothing is written
    assert member.replica.raft.last_index == index
    world.until(lambda: client.answered == 4)
    assert client.answers[4][1][0] == 4


# answers that are not acknowledged


def crowded(frames: int = 1) -> tuple[Members, Client]:
    """A client has had so many bytes of answers that no more are kept for it.

    It asked for them in so many frames, one after the other.
    """
    world = served(session_result_bytes_max=4 * BIG)
    client = Client(world)
    keys = [str(number) for number in range(8)]
    target = ["m", "map", 1, {}]
    for key in keys:
        client.send(client.commands([target, "set", [key, b"x" * BIG]]))
    world.until(lambda: client.answered == 8)
    client.acknowledge()
    for first in range(frames):
        client.send(client.commands(*([target, "pop", [key]] for key in keys[first::frames])))
        world.run(0.1)
    world.until(lambda: world[1].replica.outstanding.held and client.answered == 8 + 4)
    return world, client


def test_commands_without_room_for_their_answers_are_not_proposed_again_and_again() -> None:
    """Reproduces a log that grew by the same megabytes every second."""
    world, client = crowded()
    index = world[1].replica.raft.last_index
    client.send(client.commands(ADD))
    world.run(10.0)
    assert world[1].replica.raft.last_index == index
    for sequence in (16, 17):
        client.acknowledge()
        world.until(lambda: client.answered == sequence, 1.0)  # noqa: B023 - called at once
    assert world[1].replica.raft.last_index < index + 20
    values = [client.answers[sequence] for sequence in range(9, 17)]
    assert [len(value[1][1]) for value in values] == [BIG] * 8


def test_a_held_session_goes_on_when_half_of_its_room_is_free() -> None:
    """Each answer that it acknowledged had all the others proposed again, for one that fitted."""
    world, client = crowded(frames=8)
    for low_water in (9, 10):
        client.acknowledge(low_water)
        world.run(1.0)
        assert world[1].replica.outstanding.held
        assert client.answered == 12
    client.acknowledge(11)
    world.until(lambda: client.answered > 12, 1.0)


def test_a_client_that_never_acknowledges_results_is_disconnected() -> None:
    world, client = crowded()
    world.run(ACKNOWLEDGE_S + 1.0)
    assert "has not acknowledged answers of 20" in client.link.reason
    assert not world[1].replica.outstanding.held
    assert world[1].replica.outstanding.size_bytes == 0


@pytest.mark.parametrize("count", [1, 40])
def test_a_held_session_may_fill_no_more_than_its_own_room(count: int) -> None:
    world, client = crowded()
    put = [["m", "map", 1, {}], "set", ["k", b"x" * BIG]]
    for _ in range(count):
        client.send(client.commands(put))
    world.run(1.0)
    assert world[1].replica.outstanding.size_bytes <= WINDOW_BYTES
    assert len(client.heard(FrameType.REFUSED_COMMANDS)) == (count > 1)


def test_commands_that_tell_very_many_are_applied_over_several_batches(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(work_budget, "BATCH_WORK_MAX", 10)
    world = served()
    clients = [Client(world) for _ in range(5)]
    topic = ["t", "topic", 1, {}]
    for client in clients:
        client.send(client.commands([topic, "subscribe", ["prefix", ""]]))
    world.until(lambda: all(client.answered for client in clients))
    client = clients[0]
    client.send(client.commands(*[[topic, "publish", [b""]]] * 20))
    client.send(client.commands(ADD))
    world.until(lambda: client.answered == 22)
    revisions = [client.answers[sequence][1] for sequence in range(2, 22)]
    assert revisions == sorted(set(revisions))
    assert revisions[-1] - revisions[0] > 20, "the others were applied at once"


def test_keys_that_expire_together_go_in_parts_though_nobody_sends_anything(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The leader proposes one Tick after the other."""
    monkeypatch.setattr(entry_frame, "DUE_MAX", 3)
    world = served()
    client = Client(world)
    values = {str(number): b"" for number in range(10)}
    client.send(client.commands([["m", "map", 1, {}], "set_many", [values, 50]]))
    world.until(lambda: client.answered == 1)
    multiplexer = world[1].replica.multiplexer
    resource_id = client.answers[1][1]
    left = []
    while multiplexer.next_deadline() is not None:
        size = multiplexer.query(0, [resource_id, "size", []])
        if size not in left:
            left.append(size)
        world.run(0.001)
    assert left == [10, 7, 4, 1]
    assert multiplexer.query(0, [resource_id, "size", []]) == 0


def test_a_turn_is_short_however_long_little_work_takes() -> None:
    """Where the processor is busy, greeting hundreds takes longer than an election may."""
    world = served()
    clients = [Client(world) for _ in range(300)]
    replica = world[1].replica
    for client in clients:
        client.acknowledge()
    times = itertools.count(world.now, 0.6 * TURN_S)
    replica.local.clock, clock = lambda: next(times), replica.local.clock
    replica.clients.backlog.turn(world.now, replica.clients.frames)
    assert 0 < len(replica.clients.backlog.waiting) < 300
    replica.local.clock = clock
    world.run(0.2)
    assert all(client.heard(FrameType.KEPT) for client in clients)


# sessions that come back


def resumed(world: Members, client: Client, node_id: int = 1) -> Client:
    """The client on another connection, which has asked for its session with its first packet."""
    new = object.__new__(Client)
    new.world, new.clients, new.link = world, world[node_id].replica.clients, Link()
    new.connection = ClientConnection(new.link, new.clients.answers.unflushed)
    new.session_id, new.sequence, new.low_water = client.session_id, 0, 0
    world[node_id].replica.add_connection(new.connection)
    hello = encode(FrameType.HELLO, PROTOCOL_VERSION, "client", b"", PROGRAM_LEVEL, "by hand")
    secret = b"secret %9d" % 1
    new.tell(hello + encode(FrameType.RESUME_SESSION, client.session_id, secret, 0, 1))
    return new


def test_resuming_a_session_counts_as_a_heartbeat() -> None:
    world = served()
    client = Client(world)
    session = world[1].replica.multiplexer.sessions.get(client.session_id)
    assert session is not None
    world.run(5.0)
    asked_at = world[1].replica.raft.leader_time(world.now)
    new = resumed(world, client)
    world.until(lambda: new.heard(FrameType.KEPT))
    assert [kept[0] for kept in new.heard(FrameType.KEPT)] == [RESUMED]
    assert session.last_seen >= asked_at


def test_the_sign_of_an_earlier_connection_is_none_of_a_later_one() -> None:
    """
    1. a client resumes its session here; the sign of life for that is on its way into the log
    2. it loses the connection, and resumes the session on another one
    3. the sign of step 1 is applied: the client must not take it for one of step 2, which is later
    """
    world = served()
    new = resumed(world, Client(world))
    world.until(lambda: new.connection.resume_keep_alive)
    earlier = new.connection.resume_keep_alive
    world.until(lambda: new.heard(FrameType.KEPT))
    later = resumed(world, new)
    world.until(lambda: later.heard(FrameType.KEPT))
    later.link.writes.clear()
    world[1].replica.sessions.kept(Kept(new.session_id, earlier, 50))
    later.clients.answers.flush()
    assert later.heard(FrameType.KEPT) == []
    world[1].replica.sessions.kept(Kept(new.session_id, later.connection.resume_keep_alive, 51))
    later.clients.answers.flush()
    assert later.heard(FrameType.KEPT) == [[RESUMED, 51]]
