"""Job results and `Queue.join()` in the blocking API."""

import sys
import threading

import pytest

import folkmoot
import folkmoot.sync
from tests.support.polling import wait_until


@pytest.fixture(scope="module")
def url(tmp_path_factory):
    url = f"shared://{tmp_path_factory.mktemp('results')}"
    with folkmoot.sync.open(url):
        yield url


@pytest.fixture
def jobs(url):
    with folkmoot.sync.open(url) as cluster:
        yield cluster.queue("jobs", attempts=1)
        cluster.delete("jobs")


def test_a_thread_returns_sets_or_omits_the_result(jobs):
    def work(task):
        if task.value == "exit":
            sys.exit(0)
        if task.value == "set":
            return task.set_result("set")
        return task.value

    values = [None, 1, "set"]
    ids = [jobs.put(value, keep_result=60) for value in [*values, "exit"]]
    with jobs.worker(work, concurrency=2):
        jobs.join(timeout=20)
    assert [jobs.result(job, timeout=0) for job in ids[:3]] == values
    with pytest.raises(folkmoot.NoResult, match="without a result"):
        jobs.result(ids[3])


def test_a_block_and_a_transaction_store_the_result(jobs):
    ids = [jobs.put(value, keep_result=60) for value in range(20)]
    for _ in ids:
        with jobs.take() as task:
            task.set_result(-task.value)
            if task.value % 5 == 4:
                with jobs.cluster.transaction() as t:
                    t.do(task.release)
    assert [jobs.result(job, timeout=0) for job in ids] == [-value for value in range(20)]
    with pytest.raises(folkmoot.NotHeld):
        task.set_result("late")


def test_a_function_that_returns_after_its_grace_keeps_its_result(jobs, caplog):
    begun = threading.Event()

    def work(task):
        begun.set()
        wait_until(lambda: "told to stop" in caplog.text)
        return "late"

    job = jobs.put(1, keep_result=60)
    with jobs.worker(work, grace=0):
        assert begun.wait(20)
    assert jobs.result(job, timeout=20) == "late"
