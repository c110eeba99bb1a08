"""Stopped and dead waiters, for every kind of grant, with the real client in simulated time."""

import random
from contextlib import suppress

import anyio
import pytest

import folkmoot
from folkmoot.primitives.grants.claim import Claim
from folkmoot.testing import simulate
from tests.support.history.recording import passed, path  # noqa: F401 - a fixture
from tests.support.lifetime import connect, process_lifetime  # noqa: F401 - a fixture
from tests.support.sampling import scaled

# ruff: noqa: F811 - the fixture

pytestmark = pytest.mark.slow

TIMEOUT_S = 5
LIFETIMES = ["process", "lease"]


async def options_for(cluster, lifetime):
    return {"lease": await cluster.lease(600)} if lifetime == "lease" else {}


class Held:
    def __init__(self, *grants):
        self.grants = grants

    async def put_back(self):
        for one in self.grants:
            await one.put_back()


async def several(cluster, **how):
    return Held(*(await cluster.locks("free", "x", **how).obtain()).values())


async def any_of(cluster):
    return (await cluster.wait_any(cluster.queue("empty").obtain, cluster.lock("x"), timeout=99))[1]


async def job(cluster, **how):
    task = await cluster.queue("jobs").obtain(**how)
    assert task.attempt == 1
    return task


async def cursor(cluster):
    consumer = cluster.topic("x").cursor("c")
    return folkmoot.Grant(await consumer._ask())


KINDS = {
    "lock": lambda c, **how: c.lock("x").acquire(**how),
    "timed": lambda c, **how: c.lock("x").acquire(timeout=99, **how),
    "write lock": lambda c, **how: c.read_write_lock("x").acquire_write(**how),
    "permits": lambda c, **how: c.semaphore("x", permits=3).acquire(2, **how),
    "election": lambda c, **how: c.election("x").acquire(**how),
    "job": job,
    "several": several,
}
WITHOUT_LEASE = {"any": any_of, "cursor": cursor, "ttl": lambda c: c.lock("x").acquire(ttl=1)}
CASES = [(lifetime, kind) for lifetime in LIFETIMES for kind in KINDS]
CASES += [("process", kind) for kind in WITHOUT_LEASE]


def run(program, seed=1):
    async def with_cluster(simulation):
        async with folkmoot.open() as cluster:
            await program(simulation, cluster)

    async def main(simulation):
        await simulation.start(with_cluster, simulation, name="test")

    simulate(main, seed=seed)


async def start_waiter(simulation, lifetime, acquire, **how):
    """Start a process that waits. Return a list that receives its grant or its timeout."""
    outcome = []

    async def wait():
        async with connect(lifetime) as cluster:
            try:
                outcome.append(
                    await acquire(cluster, **await options_for(cluster, lifetime), **how)
                )
            except folkmoot.OperationTimeout as error:
                outcome.append(error)
            await anyio.sleep_forever()

    simulation.start(wait, name="waiter")
    await anyio.sleep(1)
    return outcome


@pytest.mark.rotating
@pytest.mark.parametrize("release_after_s", [0, TIMEOUT_S + 0.1], ids=["granted", "waiting"])
@pytest.mark.parametrize(("lifetime", "kind"), CASES)
def test_a_stopped_waiter_is_skipped_and_waits_again(lifetime, kind, release_after_s, path):
    acquire = (KINDS | WITHOUT_LEASE)[kind]
    rival = KINDS["lock"] if kind == "ttl" else acquire

    async def program(simulation, cluster):
        await cluster.queue("jobs").put(1)
        held = await (KINDS["lock"] if kind == "several" else rival)(cluster)
        outcome = await start_waiter(simulation, lifetime, acquire)
        simulation.pause("waiter", 7)
        with anyio.fail_after(TIMEOUT_S + 0.5):
            await anyio.sleep(release_after_s)
            await held.put_back()
            held = await rival(cluster)
        await anyio.sleep(5)
        assert not outcome
        await held.put_back()
        await anyio.sleep(0.5)
        assert isinstance(outcome[0], folkmoot.Grant | Held)
        simulation.pause("waiter", 7)  # it has the grant, and keeps it unless a ttl ends
        with anyio.move_on_after(TIMEOUT_S + 1) as waited:
            await (cluster.lock("free").acquire() if kind == "several" else rival(cluster))
        assert waited.cancelled_caught is (kind != "ttl")
        simulation.kill("waiter")

    run(program)
    passed(path)


@pytest.mark.parametrize(("keep_place", "stays"), [(0, 0), (1, 1)])
def test_a_killed_waiter_of_a_lease(keep_place, stays):
    async def program(simulation, cluster):
        await cluster.lock("x").acquire()
        await start_waiter(simulation, "lease", KINDS["lock"], keep_place=bool(keep_place))
        simulation.kill("waiter")
        await anyio.sleep(TIMEOUT_S + 0.5)
        assert (await cluster.lock("x").describe()).waiting == stays

    run(program)


@pytest.mark.parametrize("lifetime", LIFETIMES)
def test_a_waiter_that_resumes_keeps_its_deadline(lifetime):
    async def program(simulation, cluster):
        await cluster.lock("x").acquire()
        outcome = await start_waiter(simulation, lifetime, KINDS["lock"], timeout=10)
        simulation.pause("waiter", 7)
        await anyio.sleep(8.8)
        assert not outcome
        await anyio.sleep(0.7)
        assert isinstance(outcome[0], folkmoot.LockTimeout)
        simulation.kill("waiter")

    run(program)


@pytest.mark.rotating
@pytest.mark.parametrize("lifetime", LIFETIMES)
@pytest.mark.parametrize(("is_free", "commands"), [(1, 1), (0, 2)])
def test_only_a_wait_costs_a_command(lifetime, is_free, commands):
    async def count(cluster, **how):
        before = cluster.client.core.pipeline.last_sequence
        await cluster.lock("free" if is_free else "x").acquire(**how)
        return cluster.client.core.pipeline.last_sequence - before

    async def program(simulation, cluster):
        async with cluster.lock("x"):
            outcome = await start_waiter(simulation, lifetime, count)
        await anyio.sleep(0.5)
        assert outcome == [commands]
        simulation.kill("waiter")

    run(program)


def overlaps(seed):
    """Count the blocks that overlap while workers are stopped and cut off at random."""
    rng, inside, found = random.Random(seed), set(), []

    async def work(lifetime, me):
        async with connect(lifetime) as cluster:
            how = await options_for(cluster, lifetime)
            kinds = [KINDS["lock"], KINDS["timed"], several, *([] if how else [any_of])]
            while True:
                with suppress(folkmoot.OperationTimeout):
                    held = await rng.choice(kinds)(cluster, **how)
                    found.append(bool(inside))
                    inside.add(me)
                    await anyio.sleep(rng.random())
                    inside.remove(me)
                    with suppress(folkmoot.NotHeld):
                        await held.put_back()

    async def program(simulation, cluster):
        workers = [simulation.start(work, one, at) for at, one in enumerate(LIFETIMES * 2)]
        for _ in range(8):
            await anyio.sleep(rng.uniform(1, 8))
            fault = rng.choice([simulation.pause, simulation.partition])
            fault(rng.choice(workers), seconds=rng.uniform(3, 8))
            if rng.random() < 0.15:
                simulation.kill_leader(back_after=1)
        await anyio.sleep(20)
        before = len(found)
        await anyio.sleep(5)
        assert len(found) > before, "the lock is stuck"
        for one in workers:
            simulation.kill(one)

    run(program, seed)
    return sum(found)


@pytest.mark.parametrize("seed", range(scaled(2, 100)))
@pytest.mark.rotating
def test_holders_never_overlap(seed, path):
    assert not overlaps(seed)
    passed(path)


@pytest.mark.rotating
@pytest.mark.parametrize("has_bug", [False, True], ids=["correct", "planted bug"])
@pytest.mark.parametrize("lifetime", LIFETIMES)
def test_a_caller_proceeds_only_after_its_confirmation_commits(lifetime, has_bug, monkeypatch):
    confirm = Claim._confirm

    async def program(simulation, cluster):
        def confirm_while_cut_off(claim, token):
            simulation.partition("waiter")
            confirm(claim, token)
            if has_bug:
                claim.grant(token)

        monkeypatch.setattr(Claim, "_confirm", confirm_while_cut_off)
        async with cluster.lock("x"):
            outcome = await start_waiter(simulation, lifetime, KINDS["lock"])
        async with cluster.lock("x").hold(timeout=TIMEOUT_S + 1):
            assert any(one.held for one in outcome) == has_bug
        simulation.kill("waiter")

    run(program)
