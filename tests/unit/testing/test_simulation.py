"""The simulated cluster: real servers and clients, faults, and the same run for the same seed."""

from __future__ import annotations

import asyncio
from contextlib import nullcontext, suppress
from functools import partial
from typing import Any

import pytest

import folkmoot
import folkmoot.sync
from folkmoot.core.config import StorageConfig
from folkmoot.testing import Simulation, simulate, virtual_time

pytestmark = pytest.mark.slow


async def count(times: int, pause_s: float = 1.0) -> int:
    """An application: count, with pauses."""
    async with folkmoot.open() as cluster:
        for _ in range(times):
            await cluster.counter("n").add(1)
            await asyncio.sleep(pause_s)
        return await cluster.counter("n").get()


@pytest.mark.rotating
def test_nothing_is_counted_twice_or_lost_whatever_happens() -> None:
    async def test(simulation: Simulation) -> tuple[float, list[str]]:
        counting = [simulation.start(count, 10, name=f"p{n}") for n in range(3)]
        simulation.disturb()
        await simulation.finish()
        ended = [one for one in counting if one.task.exception() is None]
        async with folkmoot.open() as cluster:  # the test itself is a client as well
            assert 10 * len(ended) <= await cluster.counter("n").get() <= 30
        return simulation.time, simulation.story

    runs = [simulate(test, seed=seed) for seed in range(12)]
    assert [simulate(test, seed=seed) for seed in range(4)] == runs[:4]
    assert len({str(run) for run in runs}) == len(runs)
    told = str(runs)
    for fault in ("is paused", "cut off from the rest", "the leader, is killed", "has no quorum"):
        assert fault in told, "`disturb` has all of these"


@pytest.mark.parametrize("servers", [1, 2, 3, 5])
def test_losing_the_quorum_costs_a_session_and_then_passes(servers: int) -> None:
    async def test() -> None:
        async with (
            Simulation(1, servers=servers) as simulation,
            folkmoot.open(simulation.url) as cluster,
        ):
            held = await cluster.lock("l").acquire()
            await simulation.sleep(20)
            assert held.held
            simulation.lose_quorum(8)
            await simulation.sleep(7)
            assert not held.held
            assert await cluster.counter("n").add(1, timeout=10) == 1

    virtual_time.run(test)


def test_a_pause_costs_the_lock_and_not_the_counting() -> None:
    async def hold(name: str) -> str:
        async with folkmoot.open(name=name) as cluster:
            try:
                async with cluster.lock("l"):
                    await cluster.counter("in").add(1)
                    await cluster.counter("out").wait_for(at_least=1)
            except folkmoot.LockLost as error:
                return error.cause
        return "held"

    async def test(simulation: Simulation) -> None:
        first = simulation.start(hold, "first")
        await simulation.sleep(1)
        second = simulation.start(hold, "second")
        simulation.pause(first, 30)
        async with folkmoot.open() as cluster:
            assert (await cluster.counter("in").wait_for(at_least=2)).value == 2
            assert 4 < simulation.time < 8
            assert first.is_running
            await cluster.counter("out").add(1)
        assert (await first, await second) == ("expired", "held")
        assert simulation.time == pytest.approx(31, abs=1)
        assert simulation.story == [
            "   1.000 s  hold-1 is paused for 30.0 s",
            "  31.000 s  hold-1 resumes",
        ]

    simulate(test)


def test_a_slow_network_is_one_processes_own_and_ends() -> None:
    async def work(simulation: Simulation) -> dict[float, float]:
        """Return how long operations took, by when they began."""
        taken = {}
        async with folkmoot.open() as cluster:
            while simulation.time < 40:
                begun = simulation.time
                await cluster.counter("n").add(1)
                taken[begun] = simulation.time - begun
                await asyncio.sleep(0.5)
        return taken

    async def test(simulation: Simulation) -> None:
        slow, other = (simulation.start(work, simulation, name=name) for name in ("slow", "other"))
        await simulation.sleep(10)
        simulation.slow(slow, 30, seconds=20)
        simulation.slow("slow", 2, seconds=5)
        with pytest.raises(folkmoot.UsageError, match="above zero"):
            simulation.slow(slow, 0, seconds=1)
        meanwhile = [took for begun, took in (await slow).items() if 10 < begun < 30]
        before_and_after = [took for begun, took in (await slow).items() if not 9 < begun < 30]
        assert min(meanwhile) > 0.012
        assert max(before_and_after) < 0.1
        assert max((await other).values()) < 0.1
        assert simulation.story == [
            "  10.000 s  slow: its network is 30 times as slow for 20.0 s",
            "  10.000 s  slow: its network is 2 times as slow for 5.0 s",
        ]

    simulate(test)


def test_faults_that_overlap_last_as_long_as_was_said() -> None:
    async def test(simulation: Simulation) -> None:
        paused, cut = (simulation.start(count, 100, name=name) for name in ("paused", "cut"))
        await simulation.sleep(1)
        simulation.pause(paused, 30)
        simulation.pause(paused, 2)
        simulation.partition(cut, seconds=3)
        simulation.heal()
        simulation.partition(cut, seconds=20)
        await simulation.finish()
        assert simulation.story[5:] == [
            "  21.000 s  cut: no longer cut off",
            "  31.000 s  paused resumes",
        ]

    simulate(test)


def test_a_server_that_starts_again_is_still_cut_off() -> None:
    async def test(simulation: Simulation) -> None:
        assert simulation.leader is not None
        simulation.partition(simulation.leader)
        simulation.kill_leader(back_after=1)
        await simulation.sleep(10)
        simulation.kill_leader(back_after=None)
        await simulation.sleep(10)
        assert simulation.leader is None, "two are gone, and one of them is cut off"
        simulation.heal()
        await simulation.sleep(10)
        assert simulation.leader is not None

    simulate(test)


def test_the_leader_dies_and_comes_back() -> None:
    async def test(simulation: Simulation) -> None:
        leaders = set()
        counting = simulation.start(count, 30)
        for _ in range(3):
            await simulation.sleep(3)
            leaders.add(simulation.kill_leader(back_after=1.5))
        assert await counting == 30
        assert len(leaders) > 1
        killed = simulation.kill_leader(back_after=None)
        assert killed is not None
        assert simulation.kill_leader() is None, "nobody leads yet"
        await simulation.sleep(5)
        assert simulation.leader not in (None, killed)
        simulation.restart(killed)
        assert await simulation.start(count, 1) == 31

    simulate(test)


def test_partitions_sessions_and_kills() -> None:
    async def hold() -> None:
        async with folkmoot.open() as cluster, cluster.lock("l"):
            await asyncio.sleep(1000)

    async def test(simulation: Simulation) -> None:
        async with folkmoot.open() as cluster:

            async def holder() -> int | None:
                found = (await cluster.lock("l").describe()).holder
                return found.session if found else None

            cut = simulation.start(hold, name="cut")
            await simulation.sleep(1)
            assert await holder() is not None
            simulation.expire_session(cut)
            await simulation.sleep(7)
            assert await holder() is None
            with pytest.raises(folkmoot.LockLost):
                await cut

            killed = simulation.start(hold, name="killed")
            await simulation.sleep(1)
            simulation.kill("killed")
            assert not killed.is_running
            await simulation.sleep(7)
            assert await holder() is None

            assert simulation.leader is not None
            simulation.partition(simulation.leader)
            assert await simulation.start(count, 1) == 1
            simulation.heal()

    simulate(test)


def test_a_failure_tells_the_story() -> None:
    async def test(simulation: Simulation) -> None:
        simulation.start(count, 5)
        simulation.pause("count-1", 2)
        await simulation.finish()
        raise ZeroDivisionError

    with pytest.raises(ZeroDivisionError) as caught:
        simulate(test, seed=7)
    (note,) = caught.value.__notes__
    assert "under seed 7" in note
    assert "count-1 is paused for 2.0 s" in note


def test_finish_raises_the_exception_of_a_failed_process() -> None:
    async def fail(error: type[Exception]) -> None:
        raise error("as asked")

    async def test(simulation: Simulation) -> None:
        simulation.pause(simulation.start(fail, folkmoot.LockLost), 1)  # faults do that
        simulation.start(fail, AssertionError, name="wrong")
        with pytest.raises(folkmoot.UsageError, match="'wrong' already"):
            simulation.start(count, 1, name="wrong")
        with pytest.raises(folkmoot.UsageError, match="no process 'nobody': fail-1, wrong"):
            simulation.pause("nobody", 1)
        await simulation.finish()

    with pytest.raises(AssertionError):
        simulate(test)


async def raise_it(error: type[Exception], after_s: float) -> None:
    await asyncio.sleep(after_s)
    raise error("as asked")


@pytest.mark.parametrize("finishes", [True, False])
@pytest.mark.parametrize(
    ("error", "fault_at", "is_raised"),
    [
        (folkmoot.OutOfBounds, 1, True),
        (folkmoot.ResourceTypeError, 1, True),
        (folkmoot.ConditionFailed, 1, True),
        (folkmoot.LockTimeout, None, True),
        (folkmoot.LockTimeout, 1, False),
        (folkmoot.Fenced, 3, True),
        (folkmoot.Fenced, 1, False),
    ],
)
def test_only_an_earlier_fault_excuses_an_error_and_not_each(
    error: type[Exception], fault_at: int | None, is_raised: bool, finishes: bool
) -> None:
    """Reproduces tests that passed though their programs had crashed, without any fault."""

    async def test(simulation: Simulation) -> None:
        simulation.start(raise_it, error, 2)
        if fault_at is not None:
            await simulation.sleep(fault_at)
            simulation.partition(1, seconds=0.1)
        await (simulation.finish() if finishes else simulation.sleep(2.5))

    with pytest.raises(error) if is_raised else nullcontext():
        simulate(test)


def test_an_error_comes_out_before_the_wait_that_it_causes_and_once() -> None:
    async def test(simulation: Simulation) -> None:
        simulation.start(asyncio.sleep, 2)
        simulation.start(raise_it, LookupError, 0)
        with pytest.raises(LookupError):
            await simulation.finish(within=1)
        await simulation.finish()

    simulate(test)


def test_a_simulation_ends_cleanly_after_a_kill_and_a_compaction(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    """Reproduces an end that waited for ever for a killed server."""
    small = partial(
        StorageConfig,
        segment_bytes=8192,
        compaction_log_bytes=4096,
        log_keep_bytes=0,
        log_keep_bytes_max=0,
        compaction_duty=1.0,
    )
    monkeypatch.setattr("folkmoot.testing.simulation.StorageConfig", small)

    async def test(simulation: Simulation) -> None:
        async with folkmoot.open() as cluster:
            await cluster.map("m").set("k", 1)
            simulation.kill_leader(back_after=1)
            for _ in range(30):
                await cluster.map("m").set("k", bytes(3000))
                await asyncio.sleep(0.2)

    simulate(test)
    assert "never retrieved" not in caplog.text


def test_a_process_that_ignores_its_cancellation_does_not_keep_the_test() -> None:
    async def stubborn() -> None:
        while True:
            with suppress(asyncio.CancelledError):
                await asyncio.sleep(10)

    async def test(simulation: Simulation) -> None:
        simulation.start(stubborn)
        await simulation.sleep(1)

    with pytest.raises(RuntimeError, match="go on though they were cancelled") as caught:
        simulate(test)
    assert "'stubborn-1': running> keeps running" in str(caught.value.__context__)


def test_a_session_with_a_timeout_of_its_own_expires_as_well() -> None:
    async def hold() -> None:
        config = folkmoot.ClientConfig(session_timeout_s=30)
        async with folkmoot.open(config=config) as cluster, cluster.lock("l"):
            await asyncio.sleep(100)

    async def test(simulation: Simulation) -> None:
        holder = simulation.start(hold)
        await simulation.sleep(1)
        simulation.expire_session(holder)
        with pytest.raises(folkmoot.LockLost):
            await holder

    simulate(test)


def test_waiting_for_a_killed_process_does_not_hang() -> None:
    """Reproduces a test that hung, in real time, with whoever awaited a killed process."""

    async def test(simulation: Simulation) -> None:
        early, late = (simulation.start(asyncio.sleep, 100, name=name) for name in ("e", "l"))
        simulation.kill(early)
        with pytest.raises(folkmoot.UsageError, match="'e': killed> returns nothing"):
            await early
        asyncio.get_running_loop().call_later(1, simulation.kill, late)
        await simulation.finish(within=10)
        assert simulation.time == pytest.approx(1, abs=0.1)

    simulate(test)


def test_a_simulation_refuses_the_sync_api_and_regular_functions(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Reproduces a test that hung for ever, and one that passed though nothing had run."""
    monkeypatch.setenv("FOLKMOOT_URL", "folkmoot://127.0.0.1:1")
    before = folkmoot.sync.open()

    def work() -> None:
        before.counter("n").add(1)

    async def test(simulation: Simulation, function: Any) -> None:
        simulation.start(function)
        await simulation.finish()

    for function in (folkmoot.sync.open, work, partial(asyncio.to_thread, work)):
        with pytest.raises(folkmoot.UsageError, match=r"folkmoot\.sync cannot be simulated"):
            simulate(partial(test, function=function))
    with pytest.raises(folkmoot.UsageError, match="so it cannot be simulated"):
        simulate(partial(test, function=lambda: None))


def test_the_exception_of_an_unawaited_process_is_raised_with_its_traceback() -> None:
    """Reproduces a test that passed though its program had failed, and errors without a line."""

    async def fail() -> None:
        async with folkmoot.open():
            raise LookupError("here")

    async def forget(simulation: Simulation) -> None:
        simulation.start(fail)
        await simulation.sleep(5)

    async def wait(simulation: Simulation) -> None:
        simulation.start(fail)
        await simulation.finish()

    async def expect(simulation: Simulation) -> None:
        with pytest.raises(LookupError):
            await simulation.start(fail)

    for test in (forget, wait):
        with pytest.raises(LookupError, match="here") as caught:
            simulate(test)
        assert "fail" in [entry.name for entry in caught.traceback]
    simulate(expect)


def test_the_timeout_of_finish_names_the_running_process() -> None:
    async def test(simulation: Simulation) -> None:
        simulation.start(asyncio.sleep, 100, name="slow")
        with pytest.raises(TimeoutError, match="'slow': running> has not ended within 10 s"):
            await simulation.finish(within=10)

    simulate(test)


def test_a_simulation_requires_virtual_time() -> None:
    async def main() -> None:
        async with Simulation(0):
            pytest.fail("entered")

    with pytest.raises(folkmoot.UsageError, match="simulate"):
        asyncio.run(main())
