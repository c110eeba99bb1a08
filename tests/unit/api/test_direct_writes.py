"""A write that is called directly in a transaction block applies, with a warning in the log."""

import threading

import anyio
import pytest

import folkmoot
import folkmoot.sync
from tests.support.sync.logs import logged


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
def test_each_primitive_warns(cluster, write, caplog):
    with cluster.transaction():
        write(cluster)
    [message] = logged(caplog)
    assert "'r'" in message
    assert "t.do(" in message


def test_the_write_stays_and_is_reported_once(cluster, caplog):
    total = cluster.counter("total")
    for _ in range(2):
        with pytest.raises(ZeroDivisionError), cluster.transaction():
            total.add(1) / 0
    assert (total.get(), len(logged(caplog))) == (2, 1)


def test_acknowledging_a_job_directly_warns(cluster, caplog):
    jobs = cluster.queue("jobs")
    jobs.put(1)
    with jobs.take() as task, cluster.transaction():
        task.release()
    assert "queue 'jobs' (release)" in logged(caplog)[0]


def test_a_nested_transaction_warns(cluster, caplog):
    with cluster.transaction(), cluster.transaction() as inner:
        inner.do(cluster.counter("c").add, 1)
    [message] = logged(caplog)
    assert "commits on its own" in message


def test_correct_blocks_are_silent(cluster, caplog):
    table, ids = cluster.map("m"), cluster.id_generator("ids")
    with cluster.transaction() as t:
        with cluster.lock("l"):
            t.do(table.set, str(ids.next()), table.get("a"))
        other = threading.Thread(target=table.set, args=("b", 1))
        other.start()
        other.join()
    table.set("c", 1)
    assert (table.size(), logged(caplog)) == (3, [])


def test_passing_a_result_says_that_the_write_has_run(cluster):
    table = cluster.map("m")
    with pytest.raises(folkmoot.UsageError, match="has already run") as caught:  # noqa: SIM117
        with cluster.transaction() as t:
            t.do(table.set("a", 1))
    assert (caught.value.applied, table.get("a")) == ("yes", 1)


async def test_only_the_task_of_the_block_is_warned(caplog):
    async with folkmoot.open("memory://") as cluster, cluster.transaction() as t:
        table = cluster.map("m")
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(table.set, "a", 1)
        assert not caplog.messages
        with pytest.raises(folkmoot.UsageError, match="directly has already run"):
            t.do(await table.set("b", 1))
        assert "map 'm' (set)" in caplog.text
