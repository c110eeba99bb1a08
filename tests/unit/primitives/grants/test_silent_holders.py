"""A waiter logs who blocks it, if that holder is silent. Real clients in simulated time."""

from collections import Counter

import anyio
import pytest

from folkmoot.client.driver import SessionDriver
from folkmoot.primitives.grants.silent_holders import CHECKS_MAX
from folkmoot.testing import simulate
from tests.support.history.recording import passed, path  # noqa: F401 - a fixture
from tests.support.lifetime import connect, process_lifetime  # noqa: F401 - a fixture

pytestmark = pytest.mark.slow


async def hang(_=None):
    await anyio.sleep_forever()


async def within(block):
    async with block:
        await hang()


async def consume(cluster, name="c"):
    async with cluster.topic("x").cursor(name) as messages:
        async for _ in messages:
            pass


TTL, HEARTBEAT = "acquire with ttl=", 'stall, open its cluster with session_lifetime="heartbeat"'
USES = {
    "lock": (lambda c: within(c.lock("x")), TTL),
    "locks": (lambda c: within(c.locks("x")), TTL),
    "semaphore": (lambda c: within(c.semaphore("x", permits=1)), TTL),
    "read-write lock": (lambda c: within(c.read_write_lock("x").write()), TTL),
    "election": (lambda c: c.election("x").run(hang), HEARTBEAT),
    "campaign": (lambda c: within(c.election("x").campaign()), HEARTBEAT),
    "cursor": (consume, HEARTBEAT),
    "schedule": (lambda c: c.schedule("x", every=1).run(hang), "worker(ttl=)"),
    "overlap": (lambda c: c.schedule("x", every=1).run(hang, overlap=True), "worker(ttl=)"),
}


def run(holder, waiter, observer):
    async def process(use):
        async with connect("process") as cluster:
            await use(cluster)

    async def main(simulation):
        simulation.start(process, holder, name="holder")
        await anyio.sleep(4)
        simulation.start(process, waiter, name="waiter")
        await anyio.sleep(2)
        await observer(simulation)

    simulate(main, seed=1)


def reports(caplog):
    return [one for one in caplog.messages if "has been silent for" in one]


@pytest.mark.parametrize("kind", USES)
def test_a_waiter_names_a_silent_holder_once(kind, caplog, path):  # noqa: F811
    use, remedy = USES[kind]

    async def observer(simulation):
        simulation.pause("holder", 1000)
        await anyio.sleep(26)
        assert not reports(caplog)
        await anyio.sleep(12)
        (message,) = reports(caplog)
        assert "'x', whose holder 'process' (session " in message
        assert remedy in message
        await anyio.sleep(70)
        assert len(reports(caplog)) == 1

    run(use, use, observer)
    passed(path)


def hold_slots(cluster):
    return within(cluster.pool("x", ["a", "b"]).hold(2))


def test_a_waiter_names_the_silent_holder_of_each_slot(caplog):
    async def observer(simulation):
        simulation.pause("holder", 1000)
        await anyio.sleep(40)
        first, second = reports(caplog)
        assert "'x/slots/a', whose holder 'process' (session " in first
        assert "'x/slots/b'" in second
        assert TTL in first

    run(hold_slots, hold_slots, observer)


@pytest.mark.parametrize("delay_ms", range(0, 24, 2))
def test_process_that_stops_during_its_request_does_not_block_other_slots(delay_ms):
    async def stopped(simulation):
        async with connect("process") as cluster:
            await cluster.pool("x", ["a"]).hold().obtain()
            async with anyio.create_task_group() as tasks:
                tasks.start_soon(within, cluster.pool("x", ["a"]).hold())
                await anyio.sleep(delay_ms / 1000)
                simulation.pause("stopped", 1000)

    async def other():
        async with connect("process") as cluster, cluster.pool("x", ["b"]).hold(timeout=20) as held:
            return held.slot

    async def main(simulation):
        simulation.start(stopped, simulation, name="stopped")
        await anyio.sleep(4)
        assert await simulation.start(other, name="other") == "b"

    simulate(main, seed=1)


def test_a_standby_logs_each_long_stall_but_no_short_one(caplog):
    async def observer(simulation):
        for pause_s, count in (25, 0), (40, 1), (25, 1), (40, 2):
            simulation.pause("holder", pause_s)
            await anyio.sleep(pause_s + 35)
            assert len(reports(caplog)) == count

    run(USES["campaign"][0], USES["campaign"][0], observer)


def test_the_silent_consumer_of_another_cursor_is_not_named(caplog):
    async def two_consumers(cluster):
        async with anyio.create_task_group() as tasks, connect("process") as other:
            tasks.start_soon(consume, other, "other")
            await consume(cluster, "other")

    async def observer(simulation):
        simulation.pause("holder", 1000)
        await anyio.sleep(70)
        assert not reports(caplog)

    run(consume, two_consumers, observer)


@pytest.fixture
def reads(monkeypatch):
    """The number of reads at each time."""
    counts, read = Counter(), SessionDriver.read

    def counted(client, call):
        counts[round(client.now())] += 1
        read(client, call)

    monkeypatch.setattr(SessionDriver, "read", counted)
    return counts


@pytest.mark.parametrize("locks", [1, 2 * CHECKS_MAX + 1])
def test_many_waiters_share_their_reads_and_spread_them(locks, reads, caplog):
    async def holder(cluster):
        async with anyio.create_task_group() as tasks:
            for number in range(locks):
                tasks.start_soon(within, cluster.lock(str(number)))

    async def waiter(cluster):
        async with anyio.create_task_group() as tasks:
            for number in range(3 * CHECKS_MAX):
                tasks.start_soon(within, cluster.lock(str(number % locks)))

    async def observer(simulation):
        simulation.pause("holder", 1000)
        await anyio.sleep(50)

    run(holder, waiter, observer)
    assert len(reports(caplog)) == locks
    assert reads.total() <= 4 * locks
    assert max(reads.values()) <= 2 * CHECKS_MAX


def test_a_short_wait_makes_no_read_and_leaves_no_timer(reads):
    clients = []

    async def holder(cluster):
        async with cluster.lock("x"):
            await anyio.sleep(25)

    async def waiter(cluster):
        clients.append(cluster.client)
        await within(cluster.lock("x"))

    async def observer(_):
        assert clients[0].wait_monitor is not None
        await anyio.sleep(60)
        assert clients[0].wait_monitor is None

    run(holder, waiter, observer)
    assert not reads
