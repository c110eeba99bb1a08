"""Slow networks and disks cost neither locks nor writes."""

import asyncio
from collections import Counter

import pytest

import folkmoot
from folkmoot.server.reports.timeout_rule import needed_timeouts
from folkmoot.testing import simulate
from tests.support.sampling import scaled
from tests.support.slow_cluster import fail_over, slow_cluster

pytestmark = pytest.mark.slow


@pytest.mark.parametrize(("round_trip_s", "sync_s"), [(0.12, 0.01), (0.002, 0.1)])
def test_default_timeouts_keep_locks_through_a_leader_crash(round_trip_s, sync_s):
    outcomes = Counter(fail_over(seed, round_trip_s, sync_s) for seed in range(scaled(6, 40)))
    assert outcomes.keys() == {(1, 0)}, "every failover takes one term and loses no lock"


@pytest.mark.rotating
@pytest.mark.parametrize("is_silent", [False, True])
@pytest.mark.parametrize(("round_trip_s", "sync_s"), [(0.3, 0.01), (0.6, 0.1), (0.002, 0.3)])
def test_recommended_timeouts_keep_locks_through_a_failover(round_trip_s, sync_s, is_silent):
    timeouts = needed_timeouts(round_trip_s, sync_s)._asdict()
    for seed in range(scaled(2, 10)):
        assert fail_over(seed, round_trip_s, sync_s, is_silent=is_silent, **timeouts) == (1, 0)


@pytest.mark.parametrize(("round_trip_s", "sync_s"), [(0.002, 0.3), (0.12, 0.002)])
def test_a_lasting_rise_in_latency_is_not_overload(round_trip_s, sync_s):
    async def story(sim):
        async with folkmoot.open(sim.url) as cluster, asyncio.TaskGroup() as tasks:
            documents = cluster.map("documents")
            for number in range(350):
                if number == 50:
                    latency.round_trip_s, latency.sync_s = round_trip_s, sync_s
                tasks.create_task(documents.set(str(number % 10), bytes(10_000), timeout=5))
                await asyncio.sleep(0.02)
            assert len(cluster._client.core.pipeline.outbox) < 10

    with slow_cluster() as latency:
        simulate(story, seed=1)
