"""What a stopped process with the process lifetime keeps, with real clients in simulated time."""

import time

import anyio
import pytest

import folkmoot
from folkmoot.history.recorder import FileRecorder
from folkmoot.testing import simulate
from tests.support.history.recording import passed, path  # noqa: F401 - a fixture
from tests.support.lifetime import connect, process_lifetime  # noqa: F401 - a fixture

# ruff: noqa: F811 - the fixture

pytestmark = pytest.mark.slow

TIMEOUT_S = 5


def run(holder, observer):
    """Start `holder(cluster)` in a process, and a second later `observer(simulation, cluster)`."""

    async def hold():
        async with connect("process") as cluster:
            await holder(cluster)
            await anyio.sleep_forever()

    async def observe(simulation):
        async with folkmoot.open() as cluster:
            await cluster.wait_ready()
            await cluster.queue("jobs").put(1)
            simulation.start(hold, name="holder")
            await anyio.sleep(1)
            await observer(simulation, cluster)

    async def main(simulation):
        # The history checker compares TTLs with recorded times. Real time keeps those in order.
        patch.setattr(
            FileRecorder, "now", lambda _: time.monotonic_ns() + int(simulation.time * 1e9)
        )
        await simulation.start(observe, simulation, name="observer")

    with pytest.MonkeyPatch.context() as patch:
        simulate(main, seed=1)


async def hang(_):
    await anyio.sleep_forever()


async def extended(cluster, ttl=None):
    grant = await cluster.lock("x").acquire(ttl=ttl and 3)
    if ttl:
        await cluster.lock("x").extend(grant, ttl - 3, add=True)
    return grant


async def replaced(cluster, ttl=None):
    grant = await cluster.lock("x").acquire()
    if ttl:
        await cluster.lock("x").extend(grant, ttl)
    return grant


async def several(cluster, ttl=None):
    return (await cluster.locks("x", "y", ttl=ttl).obtain())["x"]


GRANTS = {
    "lock": lambda c, **how: c.lock("x").acquire(**how),
    "write lock": lambda c, **how: c.read_write_lock("x").acquire_write(**how),
    "permit": lambda c, **how: c.semaphore("x", permits=1).acquire(**how),
    "extended": extended,
    "replaced": replaced,
    "several": several,
}


@pytest.mark.parametrize("kind", GRANTS)
def test_a_ttl_ends_the_grant_of_a_stopped_holder(kind, path):
    grants = []

    async def holder(cluster):
        grants.extend([await GRANTS[kind](cluster, ttl=20), await cluster.lock("kept").acquire()])

    async def observer(simulation, cluster):
        began = simulation.time
        simulation.pause("holder", 30)
        await anyio.sleep(15)
        assert grants[0].held
        await GRANTS[kind](cluster)
        assert 18 < simulation.time - began < 21
        # The holder has read nothing since it was stopped.
        with pytest.raises(folkmoot.GrantLost, match="ttl"):
            grants[0].check()
        assert "its process was silent" in str(await cluster.explain("x"))
        await anyio.sleep(15)
        assert (grants[0].held, grants[1].held) == (False, True)

    run(holder, observer)
    passed(path)


def test_a_stall_within_the_ttl_costs_nothing():
    grants = []

    async def holder(cluster):
        grants.append(await cluster.lock("x").acquire(ttl=60))

    async def observer(simulation, cluster):
        simulation.pause("holder", 30)
        with pytest.raises(folkmoot.LockTimeout, match=r"held by 'process' .*silent for 2\d s\)"):
            await cluster.lock("x").acquire(timeout=25)
        await anyio.sleep(10)
        assert grants[0].held
        with pytest.raises(folkmoot.LockTimeout, match=r"held by 'process' \(.* token \d+\)"):
            await cluster.lock("x").acquire(timeout=1)

    run(holder, observer)


@pytest.mark.parametrize("ttl", [20, None])
def test_only_a_ttl_takes_a_job_from_a_stopped_worker(ttl, path):
    async def holder(cluster):
        async with cluster.queue("jobs").worker(hang, ttl=ttl) as worker:
            await worker.wait()

    async def observer(simulation, cluster):
        simulation.pause("holder", 60)
        with pytest.raises(folkmoot.TaskTimeout):
            await cluster.queue("jobs").obtain(timeout=18 if ttl else 50)
        if ttl:
            assert (await cluster.queue("jobs").obtain(timeout=4)).attempt == 2

    run(holder, observer)
    passed(path)


def test_a_ttl_takes_a_schedule_from_a_stopped_worker():
    async def holder(cluster):
        schedule = cluster.schedule("x", every=1)
        async with schedule.worker(hang, ttl=20):
            await anyio.sleep_forever()

    async def observer(simulation, cluster):
        await anyio.sleep(1)
        simulation.pause("holder", 60)
        await anyio.sleep(17)
        assert (await cluster.schedule("x").describe()).worker is not None
        await anyio.sleep(5)
        assert (await cluster.schedule("x").describe()).worker is None

    run(holder, observer)


def test_a_stopped_process_leaves_its_groups_until_it_resumes_and_stays_leader(path):
    entries = []

    async def holder(cluster):
        entries.append(await cluster.group("g").join(1, name="one").obtain())
        entries.append(await cluster.registry("r").register("api", "a:1").obtain())
        await cluster.election("e").acquire()

    async def observer(simulation, cluster):
        async def listed():
            members = await cluster.group("g").members()
            instances = await cluster.registry("r").instances("api")
            return [bool(members), bool(instances), *(one.is_listed for one in entries)]

        for _ in range(2):
            assert await listed() == [True] * 4
            simulation.pause("holder", 3 * TIMEOUT_S)
            await anyio.sleep(TIMEOUT_S + 0.5)
            assert await listed() == [False] * 4
            assert await cluster.election("e").leader() is not None
            await anyio.sleep(2 * TIMEOUT_S + 1)
        assert await listed() == [True] * 4

    run(holder, observer)
    passed(path)


def test_a_member_whose_name_was_taken_during_a_stall_waits_for_it():
    entries = []

    async def holder(cluster):
        entries.append(await cluster.group("g").join("first", name="one").obtain())

    async def observer(simulation, cluster):
        simulation.pause("holder", 2 * TIMEOUT_S)
        async with cluster.group("g").join("second", name="one", timeout=TIMEOUT_S + 1):
            await anyio.sleep(3 * TIMEOUT_S)
            assert not entries[0].is_listed
        await anyio.sleep(30)
        assert (await cluster.group("g").members(), entries[0].is_listed) == (
            {"one": "first"},
            True,
        )

    run(holder, observer)
