"""Schedulers in several processes (here: with clusters of their own): one runs the jobs."""

import queue
import subprocess
import sys
import threading
from collections.abc import Iterator
from contextlib import ExitStack
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any
from unittest import mock

import pytest
from apscheduler.events import EVENT_JOB_EXECUTED
from apscheduler.jobstores.sqlalchemy import SQLAlchemyJobStore
from apscheduler.schedulers.background import BackgroundScheduler
from apscheduler.schedulers.blocking import BlockingScheduler

import folkmoot.sync
from folkmoot.integrations.apscheduler import _Runs, only_one
from tests.support.servers import ready_cluster


@pytest.fixture
def url() -> Iterator[str]:
    with ready_cluster(nodes=1) as servers:
        yield servers.url


@pytest.mark.rotating
def test_one_runs_the_jobs_and_another_goes_on(url: str) -> None:
    ran = [threading.Event() for _ in range(3)]
    with ExitStack() as ended:
        clusters = [ended.enter_context(folkmoot.sync.open(url)) for _ in ran]
        for cluster, mine in zip(clusters, ran, strict=True):
            scheduler = BackgroundScheduler()
            scheduler.add_job(mine.set, "interval", seconds=0.05, misfire_grace_time=None)
            ended.callback(scheduler.shutdown)
            only_one(scheduler, cluster, "apscheduler")
        for left in (2, 1):
            leader = None
            while leader is None:
                leader = clusters[-1].election("apscheduler").leader()
            (runs,) = [one for one in ran if one.wait(1)]
            clusters.pop(ran.index(runs)).close()
            ran.remove(runs)
            assert len(ran) == left
        assert ran[0].wait(10)


EXITS_DURING_A_JOB = """
import sys, threading, folkmoot.sync
from apscheduler.schedulers.background import BackgroundScheduler
from folkmoot.integrations.apscheduler import only_one

begun = threading.Event()
scheduler = BackgroundScheduler(job_defaults={"misfire_grace_time": 60})
scheduler.add_job(lambda: (begun.set(), print("begun", flush=True), sys.stdin.read()))
scheduler.add_job(int, "interval", seconds=0.01)
only_one(scheduler, folkmoot.sync.open(sys.argv[1]), "exits")
begun.wait(60)
"""


@pytest.mark.rotating
def test_a_process_that_exits_during_a_job_leaves_the_next_runs_to_another(url: str) -> None:
    """Reproduces runs that were claimed and never begun, for as long as that job took."""
    command = [sys.executable, "-c", EXITS_DURING_A_JOB, url]
    pipes: dict[str, Any] = dict.fromkeys(("stdin", "stdout", "stderr"), subprocess.PIPE)
    with subprocess.Popen(command, text=True, **pipes) as process:
        assert process.stdout is not None
        assert process.stdout.readline() == "begun\n"
        with folkmoot.sync.open(url) as cluster, cluster.election("exits").lead(timeout=10):
            assert process.poll() is None
        _, said = process.communicate(timeout=20)
    assert said.count("Error submitting job") <= 1, "only one that was claimed as the exit began"


@pytest.mark.parametrize("trigger", ["cron", "interval"])
def test_the_next_leader_runs_what_was_missed_and_nothing_again(trigger: str) -> None:
    """Reproduces a report that each process sent when it came to lead."""
    due = datetime.now(UTC) - timedelta(minutes=5)  # noqa: TID251 - APScheduler goes by it
    ran: queue.Queue[str] = queue.Queue()
    when: dict[str, Any] = {"hours": 24}
    if trigger == "cron":
        when = {"hour": due.hour, "minute": due.minute}
    with folkmoot.sync.open("memory://") as cluster:
        for number, expected in enumerate([["report", "twin", "0"], ["1"], ["2"]]):
            scheduler = BackgroundScheduler(
                executors={"default": {"type": "debug"}},  # one job after the other
                job_defaults={"misfire_grace_time": 3600},
                timezone=UTC,
            )
            # Intervals count from the start of each process.
            mine = due + timedelta(seconds=number if trigger == "interval" else 0)
            for name in ("report", "twin"):
                scheduler.add_job(ran.put, trigger, [name], next_run_time=mine, **when)
            scheduler.add_job(
                ran.put, "date", [str(number)], run_date=due + timedelta(0, 60 + number)
            )
            only_one(scheduler, cluster, "reports")
            try:
                assert sorted(ran.get(timeout=10) for _ in expected) == sorted(expected)
            finally:
                scheduler.shutdown()
        assert ran.empty()


def test_a_run_is_remembered_for_as_long_as_another_process_may_count_it_as_due() -> None:
    ran, scheduler = threading.Event(), BackgroundScheduler(timezone=UTC)
    now = datetime.now(UTC)  # noqa: TID251 - APScheduler goes by it
    scheduler.add_job(ran.set, "interval", hours=24, next_run_time=now, misfire_grace_time=600)
    with folkmoot.sync.open("memory://") as cluster:
        only_one(scheduler, cluster, "daily")
        try:
            assert ran.wait(10)
        finally:
            scheduler.shutdown()
        (key,) = (one for one, _ in cluster.map("daily/runs").items() if "/" not in one)
        entry = cluster.map("daily/runs").entry(key)
    assert entry is not None
    assert (entry.ttl or 0) > 12 * 3600


@pytest.mark.parametrize("fails", ["set_many", "items"])
def test_a_job_that_could_not_be_claimed_stays_due(
    monkeypatch: pytest.MonkeyPatch, fails: str
) -> None:
    """Reproduces a one-time job that was deleted in an outage, though nobody had begun it."""
    works = getattr(folkmoot.sync.Map, fails)

    def fail_once(*args: Any, **options: Any) -> None:
        monkeypatch.setattr(folkmoot.sync.Map, fails, works)
        raise folkmoot.Unavailable("for now")

    monkeypatch.setattr(folkmoot.sync.Map, fails, fail_once)
    ran: queue.Queue[str] = queue.Queue()
    scheduler = BackgroundScheduler()
    for name in "ab":
        scheduler.add_job(ran.put, args=[name], id=name, misfire_grace_time=3600)
    with folkmoot.sync.open("memory://") as cluster:
        only_one(scheduler, cluster, "invoices")
        try:
            assert {ran.get(timeout=10), ran.get(timeout=10)} == {"a", "b"}
        finally:
            scheduler.pause()
            scheduler.get_jobs()  # waits for the round, which a shutdown would disturb
            scheduler.shutdown()
    assert ran.empty()


def test_jobs_that_are_due_together_all_run_though_the_write_is_slow(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Reproduces 300 of 500 that were missed, as each waited for the writes of those before it."""
    write, writes = folkmoot.sync.Map.set_many, []

    def slowly(*args: Any, **options: Any) -> None:
        writes.append(threading.Event().wait(3.1))
        write(*args, **options)

    monkeypatch.setattr(folkmoot.sync.Map, "set_many", slowly)
    ran: queue.Queue[int] = queue.Queue()
    scheduler = BackgroundScheduler(job_defaults={"misfire_grace_time": 3})
    with folkmoot.sync.open("memory://") as cluster:
        for number in range(20):
            scheduler.add_job(ran.put, args=[number], id=str(number))
        only_one(scheduler, cluster, "many")
        try:
            assert {ran.get(timeout=10) for _ in range(20)} == set(range(20))
        finally:
            scheduler.pause()
            scheduler.get_jobs()
            scheduler.shutdown()
    assert len(writes) == 2  # one for each kind of record


def test_a_job_that_is_told_to_run_now_does_so_under_the_next_leader_too() -> None:
    ran: queue.Queue[str] = queue.Queue()
    with folkmoot.sync.open("memory://") as cluster:
        for _ in range(2):
            scheduler = BackgroundScheduler(job_defaults={"misfire_grace_time": 3600})
            job = scheduler.add_job(ran.put, "interval", ["daily"], id="daily", hours=24)
            scheduler.add_job(ran.put, args=["leads"])
            only_one(scheduler, cluster, "reports")
            try:
                assert ran.get(timeout=10) == "leads"
                job.modify(next_run_time=datetime.now(UTC))  # noqa: TID251
                assert ran.get(timeout=10) == "daily"
            finally:
                scheduler.pause()
                scheduler.get_jobs()
                scheduler.shutdown()


def test_the_leader_finds_a_job_that_another_process_has_put_into_their_store(
    tmp_path: Path,
) -> None:
    stores = [SQLAlchemyJobStore(f"sqlite:///{tmp_path}/jobs") for _ in range(2)]
    leading, other = (BackgroundScheduler(jobstores={"default": one}) for one in stores)
    ran, resumed = threading.Event(), threading.Event()
    leading.add_listener(lambda _: ran.set(), EVENT_JOB_EXECUTED)
    looked = stores[0].get_next_run_time
    stores[0].get_next_run_time = lambda: (looked(), resumed.set())[0]  # type: ignore[func-returns-value]
    with folkmoot.sync.open("memory://") as cluster, ExitStack() as ended:
        for scheduler in (leading, other):
            only_one(scheduler, cluster, "shared")
            ended.callback(scheduler.shutdown)
            assert resumed.wait(10)
        other.add_job("os:getpid", misfire_grace_time=None)
        assert ran.wait(10)


def test_any_process_has_a_job_of_their_store_run_now_under_the_next_leader_too(
    tmp_path: Path,
) -> None:
    def make() -> BackgroundScheduler:
        store = SQLAlchemyJobStore(f"sqlite:///{tmp_path}/jobs")
        return BackgroundScheduler(
            jobstores={"default": store}, job_defaults={"misfire_grace_time": 600}
        )

    ran: queue.Queue[str] = queue.Queue()
    other = make()
    with folkmoot.sync.open("memory://") as cluster, ExitStack() as ended:
        standing_by = mock.Mock(map=cluster.map)
        standing_by.election.side_effect = folkmoot.ClosedError("it never leads")
        only_one(other, standing_by, "shared")
        other.add_job("os:getpid", "interval", id="daily", hours=24)
        ended.callback(other.shutdown)
        for number in range(2):
            leading = make()
            leading.add_listener(lambda event: ran.put(event.job_id), EVENT_JOB_EXECUTED)
            other.add_job("os:getpid", id=f"leads {number}")
            only_one(leading, cluster, "shared")
            try:
                assert ran.get(timeout=10) == f"leads {number}"
                with leading._jobstores_lock:  # it has moved on what it has begun
                    other.modify_job("daily", next_run_time=datetime.now(UTC))  # noqa: TID251
                assert ran.get(timeout=10) == "daily"
            finally:
                with leading._jobstores_lock:
                    leading.pause()
                leading.shutdown()


def test_a_leader_that_has_lost_its_term_does_not_ask_the_cluster(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Reproduces `get_jobs` and `shutdown` that hung behind that write for a whole outage."""
    now = datetime(2026, 1, 1, tzinfo=UTC)
    job = BackgroundScheduler().add_job(
        print, "date", run_date=now, next_run_time=now, coalesce=True, misfire_grace_time=1
    )
    with folkmoot.sync.open("memory://") as cluster:
        last = cluster.map("runs", float)
        runs = _Runs(last, set())
        cluster.election("leader").run(runs.take_over)
        monkeypatch.setattr(type(last), "set_many", lambda *_, **__: pytest.fail("it asked"))
        assert [*runs.claim_each([job], now, lambda job: False)] == []
        assert runs.was_refused


def test_a_scheduler_that_blocks_is_refused() -> None:
    with pytest.raises(folkmoot.UsageError, match="take a BackgroundScheduler"):
        only_one(BlockingScheduler(), folkmoot.sync.open("memory://"), "blocks")


def test_an_async_cluster_is_refused():
    with pytest.raises(folkmoot.UsageError, match=r"folkmoot\.sync\.open"):
        only_one(BackgroundScheduler(), folkmoot.open("memory://"), "async")
