"""A server whose commands are slow to apply."""

from __future__ import annotations

import math
from collections.abc import Iterator

import pytest

from folkmoot.core.protocol.batch import Group, Kind
from folkmoot.core.replica.outstanding_commands import (
    BATCH_BYTES_MIN,
    BATCH_S,
    IN_FLIGHT_BATCHES,
    ROUND_BYTES,
    OutstandingCommands,
)
from folkmoot.core.state.machine import Context, Registry, command
from tests.support.core.members import Members
from tests.support.replica.links import Client, Slow, opened

PER_BATCH = round(BATCH_S / 0.01)


class Heavy(Slow):
    """Takes 10 ms for a command of a few KiB."""

    type_name = "heavy"

    @command
    def take(self, context: Context, data: bytes) -> int:
        return self._work()


TAKE = [["h", "heavy", 1, {}], "take", [b"x" * 5000]]


@pytest.fixture
def world() -> Iterator[Members]:
    world = Slow.world = Members(1, registry=Registry.of([Heavy]))
    world.start()
    world.elect()
    yield world
    del Slow.world


def test_no_batch_holds_heartbeats_up_and_little_stands_before_a_sign_of_life(
    world: Members,
) -> None:
    """Reproduces an election, and lost sessions, where half a MiB took 0.4 s to apply."""
    client, member = Client(world), world[1]
    client.send(client.commands(TAKE))
    world.until(lambda: client.answered == 1)
    client.send(*(client.commands(TAKE) for _ in range(200)))
    most_at_once = most_under_way = 0
    while client.answered < 201:
        before = Slow.called
        member.turn()
        most_at_once = max(most_at_once, Slow.called - before)
        most_under_way = max(
            most_under_way, member.replica.raft.last_index - member.replica.multiplexer.index
        )
        member.write()
    assert most_at_once <= 2 * PER_BATCH
    assert most_under_way <= IN_FLIGHT_BATCHES * PER_BATCH + 2


def test_one_small_command_that_takes_long_slows_no_others_down(world: Members) -> None:
    client = Client(world)
    client.send(client.commands([TAKE[0], "take", [b""]]))
    world.until(lambda: client.answered == 1)
    assert world[1].replica.outstanding.batch_bytes == math.inf


@pytest.mark.parametrize("large_bytes", [1000, ROUND_BYTES + 1, 100_000, 500_000])
def test_a_frame_of_any_size_gets_its_turn_beside_a_stream_of_small_ones(large_bytes: int) -> None:
    """Reproduces a write of 100 KB, and the release behind it, that starved under load."""
    outstanding = OutstandingCommands(64 << 20, 2 << 20, retry_s=1e9)
    outstanding.pace(40_000, BATCH_S)
    outstanding.attach(1, 1)
    outstanding.attach(2, 1)
    for _ in range(300):
        outstanding.add_commands(1, Group(Kind.COMMANDS, 1, bytes(1000)), 0.0)
    outstanding.take("leader", 0.0)
    outstanding.add_commands(2, Group(Kind.COMMANDS, 1, bytes(large_bytes)), 0.0)
    for sequence in range(1, (large_bytes + 2 * ROUND_BYTES) // 1000):
        outstanding.answered(1, sequence, 0.0)
        outstanding.add_commands(1, Group(Kind.COMMANDS, 1, bytes(1000)), 0.0)
        outstanding.take("leader", 0.0)
    assert 2 not in outstanding.waiting


def test_batches_shrink_at_once_and_grow_step_by_step() -> None:
    outstanding = opened()
    outstanding.pace(100_000, 2 * BATCH_S)
    assert outstanding.batch_bytes == 50_000
    outstanding.pace(50_000, 0.0)
    assert outstanding.batch_bytes == 100_000
    outstanding.pace(50_000, 10.0)
    assert outstanding.batch_bytes == BATCH_BYTES_MIN
