"""A block that outlasts its TTL and its time for cleanup loses its grant."""

import anyio
import pytest

import folkmoot

pytestmark = pytest.mark.folkmoot(seeds=1)

OVERDUE = "did not stop within 10 s of its ttl"
BLOCKS = {
    "lock": lambda c, **how: c.lock("x").hold(**how),
    "locks": lambda c, **how: c.locks("x", **how),
    "semaphore": lambda c, **how: c.semaphore("x", permits=1).hold(**how),
    "write": lambda c, **how: c.read_write_lock("x").write(**how),
}


async def seconds_until_free(cluster, block, rival, hang_s):
    async def hang():
        async with block:
            entered.set()
            with anyio.CancelScope(shield=True):
                await anyio.sleep(hang_s)

    async def holder():
        with pytest.raises(folkmoot.GrantLost, match="ttl"):
            await hang()

    entered = anyio.Event()
    async with anyio.create_task_group() as tasks:
        tasks.start_soon(holder)
        await entered.wait()
        began = anyio.current_time()
        async with rival():
            waited_s = anyio.current_time() - began
            await anyio.sleep(hang_s)  # the end of the hung block must not release this grant
    assert not cluster.client.guarding
    assert not cluster.client.stopped_blocks
    return waited_s


@pytest.mark.parametrize("kind", BLOCKS)
@pytest.mark.parametrize(("hang_s", "free_s"), [(9, 9), (20, 12)])
async def test_the_grant_is_freed_ten_seconds_after_its_ttl(
    folkmoot_cluster, kind, hang_s, free_s, caplog
):
    cluster, block = folkmoot_cluster, BLOCKS[kind]
    waited_s = await seconds_until_free(
        cluster, block(cluster, ttl=2), lambda: block(cluster), hang_s
    )
    assert waited_s == pytest.approx(free_s, abs=0.5)
    assert caplog.text.count(OVERDUE) == (hang_s > free_s)


async def test_a_ttl_from_extend_frees_a_scheduled_run_and_records_why(folkmoot_cluster):
    schedule = folkmoot_cluster.schedule("x", every=1)

    async def job(firing):
        await schedule.extend(firing, 1)
        with anyio.CancelScope(shield=True):
            await anyio.sleep(12)
            found.append(await schedule.describe())
        tasks.cancel_scope.cancel()

    found = []
    async with anyio.create_task_group() as tasks:
        tasks.start_soon(schedule.run, job)
    assert found[0].worker is None
    assert found[0].last_run.error == "cut off: ttl"


@pytest.mark.parametrize("kind", ["lock", "locks"])
@pytest.mark.parametrize(("hang_s", "free_s"), [(9, 9), (30, 20)])
async def test_a_hung_block_starts_the_lock_delay(folkmoot_cluster, kind, hang_s, free_s):
    cluster, block = folkmoot_cluster, BLOCKS[kind]
    await cluster.lock("x").configure(lock_delay=8)
    waited_s = await seconds_until_free(
        cluster, block(cluster, ttl=2), lambda: block(cluster), hang_s
    )
    assert waited_s == pytest.approx(free_s, abs=0.5)
