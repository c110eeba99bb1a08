"""A grant outlasts its holder's cleanup, however the program exits."""

import asyncio
import sys
import time
from contextlib import asynccontextmanager, nullcontext, suppress

import anyio
import pytest

import folkmoot
import folkmoot.sync
from folkmoot.cli.local.processes import free_ports
from folkmoot.core.config import AdminConfig, Member, NodeConfig
from folkmoot.runtime.cancellation import shelter
from folkmoot.server.node import Node
from tests.support.polling import until

CLEANUP_S = 0.05


@asynccontextmanager
async def bare(cluster):
    grant = await cluster.lock("l").acquire()
    try:
        yield grant
    finally:
        await grant.release()


@asynccontextmanager
async def job(cluster):
    await cluster.queue("q").put(1)
    async with cluster.queue("q").take() as task:
        yield task


GRANTS = {
    "lock": lambda cluster: cluster.lock("l").hold(),
    "semaphore": lambda cluster: cluster.semaphore("s").hold(),
    "election": lambda cluster: cluster.election("e").lead(),
    "job": job,
    "bare": bare,
}


class Worker:
    """Holds a grant until it is cancelled, and then saves a checkpoint under it."""

    def __init__(self, grant="lock", *, shield=False):
        self.grant, self.shield = GRANTS[grant], shield
        self.is_holding = self.has_saved = False

    async def run(self, cluster):
        async with self.grant(cluster) as held:
            self.is_holding = True
            try:
                await anyio.sleep_forever()
            finally:
                with anyio.CancelScope(shield=self.shield):
                    await anyio.sleep(CLEANUP_S)
                    await cluster.map("checkpoints").set("last", 1, fence=held)
                    self.has_saved = True

    async def holding(self):
        await until(lambda: self.is_holding, interval_s=0.001)


def cancel_all():
    for task in asyncio.all_tasks():
        task.cancel()


def run_until(worker, how, main):
    """Run `main`, and call `how` from the event loop, as a signal handler would."""

    def look():
        if worker.is_holding:
            how()
        else:
            asyncio.get_running_loop().call_later(0.001, look)

    async def program():
        look()
        await main()

    started = time.monotonic()
    with pytest.raises((SystemExit, asyncio.CancelledError)):
        asyncio.run(program())
    assert time.monotonic() - started < shelter.CLEANUP_TIMEOUT_S


@pytest.mark.heavy
@pytest.mark.parametrize("how", [sys.exit, cancel_all])
@pytest.mark.parametrize("grant", GRANTS)
@pytest.mark.parametrize("holder", ["main task", "other task", "never closed"])
def test_cleanup_after_all_tasks_are_cancelled(how, grant, holder):
    worker = Worker(grant)

    async def main():
        cluster = await folkmoot.open("memory://").start()
        try:
            if holder != "other task":
                await worker.run(cluster)
            await asyncio.wait([asyncio.create_task(worker.run(cluster))])
        finally:
            if holder != "never closed":
                await cluster.close()

    run_until(worker, how, main)
    assert worker.has_saved


@pytest.mark.parametrize("is_caught", [False, True])
@pytest.mark.parametrize("form", ["campaign", "shard"])
def test_a_background_leader_is_cancelled_once_when_the_program_ends(form, is_caught, caplog):
    began, saved = asyncio.Event(), []

    async def hold(cluster):
        async def lead(*arguments):
            began.set()
            with suppress(*[asyncio.CancelledError] * is_caught):
                try:
                    await anyio.sleep_forever()
                finally:
                    await asyncio.sleep(0.01)
                    saved.append(await cluster.map("saved").set("last", 1, fence=arguments[-1]))

        if form == "campaign":
            async with cluster.election("e").campaign(on_elected=lead):
                await anyio.sleep_forever()
        async with cluster.group("g").join(None) as me, me.own(["s"], lead):
            await anyio.sleep_forever()

    async def main():
        holder = asyncio.create_task(hold(await folkmoot.open("memory://").start()))
        await began.wait()
        return holder, time.monotonic()

    holder, ended_at = asyncio.run(main())
    assert (len(saved), holder.cancelled(), caplog.messages) == (1, True, [])
    assert time.monotonic() - ended_at < shelter.CLEANUP_TIMEOUT_S / 2  # no timeout has ended it


@pytest.mark.slow
def test_cleanup_with_a_shared_directory_and_an_embedded_one(tmp_path):
    for url in f"shared://{tmp_path}/data", tmp_path / "data":
        worker = Worker()

        async def main(url=url, worker=worker):
            async with folkmoot.open(url) as cluster:
                await worker.run(cluster)

        run_until(worker, sys.exit, main)
        assert worker.has_saved


@pytest.mark.slow
@pytest.mark.parametrize("is_closed", [True, False])
def test_cleanup_with_a_node_in_the_same_event_loop(tmp_path, is_closed):
    worker = Worker()
    peer, client, admin = (f"127.0.0.1:{port}" for port in free_ports(3))
    member = Member(node_id=1, peer_address=peer, client_address=client)
    config = NodeConfig(members=(member,), data_dir=tmp_path, admin=AdminConfig(listen=admin))
    node = Node(config)

    async def main():
        if not is_closed:
            await node.__aenter__()
            await worker.run(await folkmoot.open(f"folkmoot://{client}").start())
        async with node, folkmoot.open(f"folkmoot://{client}") as cluster:
            await worker.run(cluster)

    run_until(worker, sys.exit, main)
    assert worker.has_saved


def test_views_follow_during_the_cleanup_and_callbacks_are_cancelled():
    worker, seen = Worker(), []

    async def main():
        async with folkmoot.open("memory://") as cluster:
            checkpoints = cluster.map("checkpoints")
            callback = await checkpoints.on_change(lambda _: None)
            async with checkpoints.cached() as view:
                try:
                    await worker.run(cluster)
                finally:
                    await view.wait_for(timeout=5)
                    seen.extend([view["last"], callback.is_closed])

    run_until(worker, cancel_all, main)
    assert seen == [1, True]


def test_a_task_can_cancel_all_others_and_wait_for_them():
    worker = Worker()

    async def main():
        async with folkmoot.open("memory://") as cluster:
            holder = asyncio.create_task(worker.run(cluster))
            await worker.holding()
            others = asyncio.all_tasks() - {asyncio.current_task()}
            for task in others:
                task.cancel()
            _, pending = await asyncio.wait(others, timeout=5)
            assert not pending
            assert holder.cancelled()
            assert cluster.state is folkmoot.ConnectionState.CLOSED

    asyncio.run(main())
    assert worker.has_saved


def test_the_wait_for_a_cleanup_is_bounded(monkeypatch, caplog):
    monkeypatch.setattr(shelter, "CLEANUP_TIMEOUT_S", CLEANUP_S)

    async def main():
        async with folkmoot.open("memory://") as cluster, cluster.lock("l"):
            asyncio.get_running_loop().call_soon(cancel_all)
            with suppress(asyncio.CancelledError):
                await asyncio.sleep(5)
            await asyncio.sleep(5)

    with pytest.raises(folkmoot.LockLost, match="closed"):
        asyncio.run(main())
    assert "the code under the lock 'l' did not end within 0.05 s" in caplog.text


async def test_close_fails_a_waiter_of_the_same_client():
    worker, errors = Worker("lock", shield=True), {}

    async def record(name, function):
        try:
            await function()
        except folkmoot.FolkmootError as error:
            errors[name] = error

    async with anyio.create_task_group() as tasks, folkmoot.open("memory://") as cluster:
        tasks.start_soon(record, "holder", lambda: worker.run(cluster))
        await worker.holding()
        tasks.start_soon(record, "waiter", cluster.lock("l").acquire)
        await anyio.wait_all_tasks_blocked()
        await cluster.close()
        assert worker.has_saved
    assert errors["holder"].cause == "closed"
    assert isinstance(errors["waiter"], folkmoot.SessionClosed)


async def test_close_does_not_wait_for_the_block_around_it(caplog):
    async with folkmoot.open("memory://") as cluster:
        with pytest.raises(folkmoot.LockLost):
            async with cluster.lock("l"):
                await cluster.close()
    assert "did not end" not in caplog.text


@pytest.mark.parametrize("in_block", [False, True])
@pytest.mark.parametrize("wrapper", ["shield", "gather", "wait_for"])
def test_close_does_not_wait_for_the_cancelled_task_that_awaits_it(
    monkeypatch, caplog, wrapper, in_block
):
    monkeypatch.setattr("folkmoot.runtime.cancellation.shelter.CLEANUP_TIMEOUT_S", 0.5)

    async def main():
        cluster = await folkmoot.open("memory://").start()
        grant = await cluster.lock("l").acquire()
        async with grant if in_block else nullcontext():
            asyncio.current_task().cancel()
            try:
                await asyncio.sleep(60)
            finally:
                await getattr(asyncio, wrapper)(cluster.close(), *[30] * (wrapper == "wait_for"))

    with pytest.raises(asyncio.CancelledError):
        asyncio.run(main())
    assert "did not end" not in caplog.text


@pytest.mark.parametrize(("closes", "cause"), [(True, "by the client"), (False, "event loop")])
def test_a_second_run_learns_why_the_cluster_has_ended(closes, cause):
    cluster = folkmoot.open("memory://")

    async def first():
        await cluster.start()
        await cluster.counter("n").add()
        if closes:
            await cluster.close()

    asyncio.run(first())
    with pytest.raises(folkmoot.ClosedError, match=cause):
        asyncio.run(cluster.counter("n").add())
