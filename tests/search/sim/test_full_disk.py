"""Disks and memory that run low while everything else goes wrong: all that holds, holds then, too.

Whether a lock is given back, whether a session lives and what became of a command is not told
differently for it; and once there is room again, the cluster takes commands as before.
"""

from __future__ import annotations

from collections import Counter
from unittest import mock

import attrs
import pytest

from folkmoot.core.errors import StorageFull
from tests.search.sim import scripts
from tests.search.sim.application import Application, Ask, Call
from tests.search.sim.options import Options
from tests.search.sim.simulation import simulate
from tests.support.sampling import scaled

pytestmark = pytest.mark.every_run


FREEING = {"release", "withdraw", "delete", "pop", "clear", "unsubscribe"}

_on_answer = Application.on_answer


@pytest.mark.parametrize("first", range(0, scaled(10, 30), 10))
def test_commands_are_refused_while_the_leader_is_short_of_room_and_nothing_else_is(
    first: int,
) -> None:
    """Ten seeds each, as all of them would take too long on a busy machine."""
    refused: Counter[str] = Counter()
    done: Counter[str] = Counter()
    short_of_memory: Counter[str] = Counter()

    def on_answer(self: Application, operation: Call | Ask) -> None:
        if operation.name in FREEING and not operation.target.id:
            return _on_answer(self, operation)  # of what may not exist
        found = refused if isinstance(operation.error, StorageFull) else done
        if "bytes of memory" in str(operation.error):
            short_of_memory[operation.name] += 1
        found[operation.name] += 1
        return _on_answer(self, operation)

    with mock.patch.object(Application, "on_answer", on_answer):
        for seed in range(first, first + 10):
            simulate(Options.draw(seed), scripts.disks_that_run_low)
    assert refused.total() > 250, refused
    assert short_of_memory.total() > 10, short_of_memory
    assert not refused.keys() & FREEING, refused
    assert done.keys() >= {"release", "withdraw", "delete", "unsubscribe"}, done


@pytest.mark.parametrize("prefer_leader", [0.0, 1.0])
def test_a_client_keeps_its_session_while_its_commands_are_throttled(prefer_leader: float) -> None:
    def starve(world) -> None:
        """Leave no server any space to spare for 10 s, which is five session timeouts."""
        for member in world.up:
            usage = member.disk.usage
            member.disk.usage = lambda usage=usage: attrs.evolve(usage(), free_bytes=0)
        sessions = [client.session_id for client in world.clients.values()]

        def check() -> None:
            assert world.leader().replica.router._throttle.waiting
            assert [client.session_id for client in world.clients.values()] == sessions
            for member in world.up:
                del member.disk.usage

        world.scheduler.after(10.0, check)

    options = Options(
        duration_s=14.0, disk_bytes=640 << 10, compacts=True, prefer_leader=prefer_leader
    )
    simulate(options, lambda world: world.scheduler.at(3.0, starve, world))


@pytest.mark.slow
def test_a_removed_server_is_added_again_before_it_must_catch_up() -> None:
    def remove_follower(world) -> None:
        leader = world.leader()
        follower, removed = (one.node_id for one in world.up if one is not leader)
        world.nemesis._change_to([leader.node_id, follower], [])
        assert removed not in leader.raft.configuration.voters

    options = Options(
        clients=1, duration_s=4.0, disk_bytes=640 << 10, compacts=True, member_rate=0.1
    )
    simulate(options, lambda world: world.scheduler.at(3.0, remove_follower, world))
