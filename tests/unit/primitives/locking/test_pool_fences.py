"""A pool's grant fences writes with all of its slots, and gives other systems one token."""

import pickle  # noqa: TID251 - what a process pool does
from unittest import mock

import anyio
import pytest

import folkmoot
from folkmoot.core.protocol.levels import PROGRAM
from folkmoot.core.replica.serving.admission import _premature
from folkmoot.integrations import files, http

GPUS = ["a", "b", "c"]


@pytest.fixture
async def cluster():
    async with folkmoot.open("memory://") as opened:
        yield opened


def over_http(held):
    """Return the grant that another service receives."""
    environ = {"HTTP_FOLKMOOT_FENCE": http.headers(fence=held)[http.FENCE]}
    return http.wsgi(lambda *_: [http.received().grant])(environ, None).__iter__().__next__()


def pickled(held):
    return pickle.loads(pickle.dumps(held.fence))


@pytest.mark.parametrize("slot", GPUS)
@pytest.mark.parametrize("sent", [over_http, pickled])
async def test_a_fence_fails_once_any_slot_is_taken_away(cluster, slot, sent):
    held, data = await cluster.pool("gpus", GPUS).hold(3).obtain(), cluster.map("m")
    fence = sent(held)
    await data.set("k", 1, fence=fence)
    await cluster.lock(f"gpus/slots/{slot}").break_lock()
    with pytest.raises(folkmoot.Fenced):
        await data.set("k", 2, fence=fence)
    with pytest.raises(folkmoot.Fenced):
        async with cluster.transaction() as transaction:
            transaction.do(data.set, "k", 3, fence=fence)
    assert await data.get("k") == 1


async def test_the_largest_grant_is_a_fence(cluster):
    async with cluster.pool("ports", range(100)).hold(100) as held:
        assert await cluster.counter("n").add(1, fence=over_http(held)) == 1


async def test_a_later_holder_is_not_fenced_for_a_slot_that_it_reserved_early(cluster, tmp_path):
    pool, path = cluster.pool("gpus", ["a", "b"]), tmp_path / "b"

    async def use(pool, count):
        async with pool.hold(count) as held:
            files.write(path, b"%d" % count, held)
            assert over_http(held).token == held.token

    async with anyio.create_task_group() as tasks, cluster.pool("gpus", ["b"]).hold():
        for call in (cluster.pool("gpus", ["b"]), 1), (pool, 2):
            tasks.start_soon(use, *call)
            await anyio.sleep(0.1)
    assert path.read_bytes() == b"2"


async def test_a_lease_cannot_be_combined_with_several_slots(cluster):
    async with await cluster.lease(60) as lease, cluster.pool("gpus", GPUS).hold(2) as held:
        with pytest.raises(folkmoot.UsageError, match=r"require\(held\)"):
            await cluster.map("m").set("k", 1, lease=lease, fence=held)
        async with cluster.transaction() as transaction:
            transaction.require(held)
            transaction.do(cluster.map("m").set, "k", 1, lease=lease)
    assert await cluster.map("m").get("k") is None


async def test_several_slots_are_not_sent_to_an_older_cluster(cluster, tmp_path):
    pool, data = cluster.pool("gpus", GPUS), cluster.map("m")
    async with pool.hold() as one, pool.hold(2) as two:
        with mock.patch.object(cluster.client.core, "feature_level", 9):
            await data.set("k", 1, fence=one)
            files.write(tmp_path / "b", b"needs only the token", two)
            with pytest.raises(folkmoot.UsageError, match=r"level 10.*require\(held\)"):
                await data.set("k", 2, fence=two)
            async with cluster.transaction() as transaction:
                transaction.require(two)
                transaction.do(data.set, "k", 3)
    assert await data.get("k") == 3


def test_a_server_checks_the_level_of_a_fence_even_if_the_resource_was_deleted():
    state, deleted = mock.Mock(levels={PROGRAM: 9}), {0: None}
    assert _premature([[7, "set", [], [1, 2, 3, 4]]], state, deleted) == {0: 10}
    assert _premature([[7, "set", [], [1, 2]]], state, deleted) == {}
