"""A release that arrives late must not end the grant that its lease has obtained since."""

import anyio
import pytest

import folkmoot
from folkmoot.testing import simulate


def test_a_late_put_back_leaves_the_next_job_of_the_same_request_alone():
    async def slow_worker(simulation, lease_id, is_cut_off):
        async with folkmoot.open() as cluster:
            lease = await cluster.find_lease(lease_id)
            task = await cluster.queue("q").obtain(lease=lease, request_key="k")
            simulation.partition(simulation.processes[-1], seconds=1)
            is_cut_off.set()
            with pytest.raises(folkmoot.NotHeld):
                await task.put_back()

    async def program(simulation):
        async with folkmoot.open() as cluster:
            queue, lease, is_cut_off = cluster.queue("q"), await cluster.lease(60), anyio.Event()
            await queue.put("first")
            await queue.put("second")
            slow = simulation.start(slow_worker, simulation, lease.id, is_cut_off)
            await is_cut_off.wait()
            await (await queue.obtain(lease=lease, request_key="k")).release()
            second = await queue.obtain(lease=lease, request_key="k")
            await slow
            await anyio.sleep(1)
            assert (second.value, second.held) == ("second", True)

    async def main(simulation):
        await simulation.start(program, simulation)

    simulate(main, seed=1)


async def test_the_end_of_a_lease_block_waits_until_its_keys_are_deleted(cluster):
    values = cluster.map("m")
    async with await cluster.lease(60) as lease:
        await values.set("k", 1, lease=lease)
    assert not cluster.stats().waiting + cluster.stats().in_flight
    assert await values.get("k") is None
