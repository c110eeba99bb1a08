"""`extend(add=True)` adds to a grant's remaining time."""

import anyio
import pytest

import folkmoot
import folkmoot.sync
from folkmoot.primitives.locking.lock_machine import LockMachine
from folkmoot.testing import MachineHarness, simulate

ADD = "folkmoot_add_ttl"


@pytest.mark.heavy
@pytest.mark.parametrize("kind", ["lock", "semaphore", "read_write_lock"])
def test_added_time_survives_a_leader_change(kind):
    async def program():
        async with folkmoot.open() as cluster:
            primitive = getattr(cluster, kind)("it")
            hold = primitive.write if kind == "read_write_lock" else primitive.hold
            with pytest.raises(folkmoot.GrantLost):  # noqa: PT012
                async with hold(ttl=4) as held:
                    start = anyio.current_time()
                    await primitive.extend(held, 3, add=True)
                    async with cluster.transaction() as t:
                        t.do(primitive.extend, held, 3, add=True)
                    await anyio.sleep(20)
            return anyio.current_time() - start

    async def main(simulation):
        process = simulation.start(program)
        await simulation.sleep(3)
        simulation.kill_leader()
        assert 9.9 < await process < 12.9  # log time pauses during the election

    simulate(main, seed=1)


def test_time_is_added_to_a_replaced_ttl():
    harness = MachineHarness(LockMachine)
    token = harness.command(1, "acquire", 1, None, 60)
    harness.advance(10)
    harness.command(1, "extend", token, 20)
    harness.advance(5)
    harness.restart()
    harness.command(1, ADD, token, 7)
    assert [*harness.deadlines.values()] == [37]


def test_grant_without_a_ttl_stays_unlimited():
    harness = MachineHarness(LockMachine)
    harness.command(1, ADD, harness.command(1, "acquire", 1, None), 7)
    assert not harness.deadlines


@pytest.mark.parametrize(("session", "elapsed_ms"), [(2, 0), (1, 60)], ids=["foreign", "expired"])
def test_extending_a_foreign_or_expired_grant_raises_not_held(session, elapsed_ms):
    harness = MachineHarness(LockMachine)
    token = harness.command(1, "acquire", 1, None, 60)
    harness.advance(elapsed_ms)
    with pytest.raises(folkmoot.NotHeld):
        harness.command(session, ADD, token, 7)


@pytest.mark.parametrize("ttl", [60, None])
def test_adding_from_a_thread_never_shortens_the_grant(ttl):
    with folkmoot.sync.open("memory://") as cluster:
        lock = cluster.lock("l")
        with lock.hold(ttl=ttl) as held:
            lock.extend(held, 0.001, add=True)
            with pytest.raises(folkmoot.OperationTimeout):
                cluster.queue("empty").get(timeout=0.05)
            assert held.held
