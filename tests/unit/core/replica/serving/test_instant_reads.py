"""A sole server answers a read between turns, unless the read could have to wait."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import pytest

from folkmoot.core.protocol.client_frames import FrameType, encode
from folkmoot.core.protocol.frame import FrameReader
from folkmoot.core.replica.serving.output import TURN_S
from folkmoot.primitives.maps.map_machine import MapMachine
from tests.support.core.members import Members
from tests.support.replica.links import Client, served

MAP = ["m", "map", 1, {}]
GET = [MAP, "get", ["k"]]


def ready_client(world: Members) -> Client:
    client = Client(world, world.leader_id)
    client.send(client.commands([MAP, "set", ["k", b"1"]]))
    world.until(lambda: client.answered)
    world.run(1)
    world.until(lambda: world.now < world.leader.replica.timer.poll_at)
    return client


def is_instant(
    client: Client,
    operations: Any = (GET,),
    level: str = "linearizable",
    at_least: int = 0,
    after: int = 0,
) -> bool:
    before = len(client.link.writes)
    frame = encode(FrameType.READ, 7, level, at_least, after, operations)
    needs_turn = client.clients.receive(client.connection, FrameReader(1 << 20).feed(frame))
    assert len(client.link.writes) - before == (not needs_turn)
    return not needs_turn


@pytest.mark.parametrize("level", ["linearizable", "lease", "sequential"])
@pytest.mark.parametrize("operation", [GET, [MAP, "get", [1]], [99_999, "get", ["k"]]])
def test_the_answer_is_that_of_a_turn(level: str, operation: list[Any]) -> None:
    client = ready_client(served())
    assert is_instant(client, [operation], level, client.world[1].replica.multiplexer.index, 1)
    client.tell(encode(FrameType.READ, 7, level, 0, 1, [operation]))
    client.world.step()
    instant, ordinary = client.heard(FrameType.READ_RESULTS)
    assert instant == ordinary


def commit_without_applying(client: Client) -> None:
    replica = client.world[1].replica
    client.send(client.commands([MAP, "set", ["k", b"2"]]))
    client.world[1].turn()
    client.world[1].write()
    assert replica.raft.commit_index > replica.multiplexer.index


def queue_a_read(client: Client) -> None:
    client.tell(encode(FrameType.READ, 6, "sequential", 0, 5, [GET]))
    client.world[1].turn()


OBSTACLES: dict[str, Callable[[Client], object]] = {
    "an unapplied commit": commit_without_applying,
    "an earlier read": queue_a_read,
    "an earlier frame": lambda one: one.send(one.commands([MAP, "set", ["k", b"2"]])),
    "unsent events": lambda one: one.clients.answers.mark_pending(one.connection),
    "an unflushed frame": lambda one: one.connection.put(b""),
    "a full link": lambda one: setattr(one.link, "is_full", True),
    "an identity": lambda one: setattr(one.connection, "identity", "client:alice"),
    "no HELLO": lambda one: setattr(one.connection, "greeted", False),
    "a closed connection": lambda one: one.clients.table.closed(one.connection),
    "maintenance": lambda one: one.world[1].replica.timer.request(),
    "a new term": lambda one: setattr(one.world[1].replica.raft.state, "applied_index", 0),
}


@pytest.mark.parametrize("obstacle", OBSTACLES)
def test_a_read_waits_for_a_turn_after(obstacle: str) -> None:
    client = ready_client(served())
    assert is_instant(client)
    OBSTACLES[obstacle](client)
    assert not is_instant(client)


@pytest.mark.parametrize(
    "read",
    [
        {"at_least": 1 << 40},
        {"after": 2},
        {"level": "eventual"},
        {"operations": [GET, GET]},
        {"operations": []},
        {"operations": [[MAP]]},
        {"operations": [[MAP, "get", ["k" * 600]]]},
    ],
)
def test_an_unusual_read_is_left_to_the_turn(read: dict[str, Any]) -> None:
    assert not is_instant(ready_client(served()), **read)


def test_a_leader_with_followers_confirms_each_read() -> None:
    world = Members(3).with_leader()
    assert not is_instant(ready_client(world))


def test_slow_reads_make_way_for_a_turn(monkeypatch: pytest.MonkeyPatch) -> None:
    client = ready_client(world := served())

    def is_expired(*_: object) -> bool:
        world.now += 0.6 * TURN_S
        return False

    monkeypatch.setattr(MapMachine, "_is_expired", is_expired)
    resource: Any = world[1].replica.multiplexer.directory.named("m")
    resource.machine._uses_wall = True
    world[1].replica.timer.poll_at = world.now + 1
    assert [is_instant(client) for _ in range(3)] == [True, True, False]
