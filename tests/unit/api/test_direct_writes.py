"""A write that is called directly in a transaction block is refused. Nothing else is."""

import contextvars
import gc
import threading
from contextlib import contextmanager

import anyio
import pytest

import folkmoot
import folkmoot.sync
from folkmoot import UsageError
from tests.support.polling import wait_until


@pytest.fixture
def cluster():
    with folkmoot.sync.open("memory://") as cluster:
        yield cluster


@pytest.mark.heavy
@pytest.mark.parametrize(
    "write",
    [
        lambda cluster: cluster.map("r").set("a", 1),
        lambda cluster: cluster.map("r").set_many({"a": 1}),
        lambda cluster: cluster.map("r").modify("a", lambda _: 1),
        lambda cluster: cluster.counter("r").add(),
        lambda cluster: cluster.value("r").set(1),
        lambda cluster: cluster.set("r").add("a"),
        lambda cluster: cluster.list("r").append(1),
        lambda cluster: cluster.tree("r").create("/a", 1),
        lambda cluster: cluster.queue("r").put(1),
        lambda cluster: cluster.topic("r").publish(1),
        lambda cluster: cluster.latch("r", count=1).count_down(),
        lambda cluster: cluster.semaphore("r").resize(2),
    ],
)
def test_each_primitive_refuses(cluster, write):
    with pytest.raises(UsageError, match=r"'r' .* t\.do\("), cluster.transaction():
        write(cluster)
    assert cluster.resources() == []


def test_a_refused_write_fails_the_transaction(cluster):
    ann, bob = cluster.counter("ann"), cluster.counter("bob")
    with pytest.raises(UsageError, match="direct write"), cluster.transaction() as t:  # noqa: PT012
        t.do(ann.add, -1)
        t.do(bob.add(1))
    assert (ann.get(), bob.get()) == (0, 0)


def test_acknowledging_a_job_directly_is_refused(cluster):
    jobs = cluster.queue("jobs")
    jobs.put(1)
    with jobs.take() as task:
        with pytest.raises(UsageError, match="queue 'jobs'"), cluster.transaction():
            task.release()
        assert task.held


def test_a_nested_transaction_is_refused_before_its_block_runs(cluster):
    with cluster.transaction() as outer:
        with pytest.raises(UsageError, match="do not nest"), cluster.transaction():
            pytest.fail("the block ran")
        outer.do(cluster.counter("c").add, 1)
    assert cluster.counter("c").get() == 1


def test_a_transaction_that_was_never_entered_takes_no_operation(cluster):
    with pytest.raises(UsageError, match="never entered"):
        cluster.transaction().do(cluster.counter("c").add, 1)


def test_ids_limiters_acquisitions_and_renewals_are_allowed(cluster):
    table, ids, lock = cluster.map("m"), cluster.id_generator("ids"), cluster.lock("l")
    with cluster.transaction() as t:
        cluster.rate_limiter("r", rate=10).acquire()
        lease = cluster.lease(60)
        lease.renew()
        with lock.hold(ttl=60) as held, cluster.locks("a", "b"), cluster.semaphore("s").hold():
            lock.extend(held, 90)
            t.do(table.set, str(ids.next()), [*ids.block(2)], lease=lease)
    assert table.items() == [("1", [2, 3])]


def test_other_threads_and_clusters_may_write(cluster):
    table = cluster.map("m")
    with folkmoot.sync.open("memory://") as second, cluster.transaction():
        other = threading.Thread(target=contextvars.copy_context().run, args=(table.set, "a", 1))
        other.start()
        other.join()
        with second.transaction() as t:
            t.do(second.map("m").set, "b", 1)
    table.set("c", 1)
    assert table.keys() == ["a", "c"]


def test_a_thread_may_serve_another_request_while_a_block_is_suspended(cluster):
    """FastAPI runs the two halves of a dependency with `yield` in a pool's threads."""

    @contextmanager
    def dependency():
        with cluster.transaction() as t:
            yield t

    table, block = cluster.map("m"), dependency()
    contextvars.copy_context().run(block.__enter__).do(table.set, "a", 1)
    contextvars.copy_context().run(table.set, "b", 1)
    contextvars.copy_context().run(block.__exit__, None, None, None)
    assert table.keys() == ["a", "b"]


def test_writes_resume_after_a_block_that_lost_its_lock(cluster):
    lock = cluster.lock("l")
    with pytest.raises(folkmoot.LockLost), lock as held, cluster.transaction() as t:  # noqa: PT012
        t.do(cluster.counter("c").add, 1)
        breaker = threading.Thread(target=lock.break_lock)
        breaker.start()
        breaker.join()
        wait_until(lambda: not held.held)
    assert cluster.counter("c").add(2) == 2


def test_writes_resume_after_an_abandoned_block(cluster):
    cluster.transaction().__enter__()
    gc.collect()
    with cluster.transaction() as t:
        t.do(cluster.counter("c").add, 1)
    assert cluster.counter("c").add(1) == 2


async def test_only_the_task_of_the_block_is_refused():
    async with folkmoot.open("memory://") as cluster:
        table = cluster.map("m")
        async with cluster.transaction():
            async with anyio.create_task_group() as tasks:
                tasks.start_soon(table.set, "a", 1)
            await cluster.id_generator("ids").next()
            with pytest.raises(UsageError, match="map 'm'"):
                await table.set("b", 1)
        assert await table.keys() == ["a"]
