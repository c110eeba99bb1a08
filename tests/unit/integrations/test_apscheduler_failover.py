"""Job store failures, "run now" requests across a change of leader, and one-off jobs."""

import queue
import threading
from datetime import UTC, datetime, timedelta
from types import SimpleNamespace
from uuid import uuid4
from zoneinfo import ZoneInfo

import pytest
from apscheduler.events import EVENT_JOB_EXECUTED
from apscheduler.jobstores.sqlalchemy import SQLAlchemyJobStore
from apscheduler.schedulers.background import BackgroundScheduler

from folkmoot import UsageError
from folkmoot.integrations import apscheduler
from folkmoot.integrations._run_requests import RunRequests
from tests.support.polling import wait_until

pytestmark = pytest.mark.slow


def now():
    return datetime.now(UTC)  # noqa: TID251 - APScheduler uses the wall clock


def add_daily(scheduler, name="daily", **options):
    scheduler.add_job("os:getpid", "interval", id=name, hours=24, replace_existing=True, **options)


class Site:
    def __init__(self, cluster, directory):
        self.cluster, self.directory = cluster, directory
        self.schedulers, self.ran = [], queue.Queue()

    def create(self, store="shared"):
        url = f"sqlite:///{self.directory}/{store}"
        scheduler = BackgroundScheduler(
            jobstores={"default": SQLAlchemyJobStore(url)} if store else {},
            executors={"default": {"type": "debug"}},
            job_defaults={"misfire_grace_time": 3600},
        )
        scheduler.add_listener(lambda event: self.ran.put(event.job_id), EVENT_JOB_EXECUTED)
        self.schedulers.append(scheduler)
        return scheduler

    def start(self, scheduler):
        apscheduler.only_one(scheduler, self.cluster, "jobs")
        return scheduler

    def runs(self, scheduler):
        """Return the jobs that run before a marker that is due now."""
        marker = scheduler.add_job(
            "os:getpid", "cron", year="2998,2999", id=str(uuid4()), next_run_time=now()
        )
        return list(iter(lambda: self.ran.get(timeout=10), marker.id))

    def stop(self, scheduler):
        with scheduler._jobstores_lock:
            scheduler.pause()
        scheduler.shutdown()

    def private_leader(self):
        leader = self.start(self.create(None))
        assert self.runs(leader) == []
        return leader

    def leader_that_ran_daily(self):
        leader = self.create()
        add_daily(leader, next_run_time=now() - timedelta(minutes=5))
        assert self.runs(self.start(leader)) == ["daily"]
        return leader


@pytest.fixture
def site(folkmoot_cluster, tmp_path, monkeypatch):
    monkeypatch.setattr(apscheduler, "LOOK_S", 0.02)
    site = Site(folkmoot_cluster, tmp_path)
    yield site
    for scheduler in site.schedulers:
        if scheduler.running:
            site.stop(scheduler)


@pytest.mark.parametrize("method", ["update_job", "get_next_run_time", "get_due_jobs"])
def test_a_store_error_neither_loses_nor_repeats_a_run(site, monkeypatch, method):
    original, failed = getattr(SQLAlchemyJobStore, method), threading.Event()

    def fail_once(*args):
        monkeypatch.setattr(SQLAlchemyJobStore, method, original)
        failed.set()
        raise OSError("connection lost")

    monkeypatch.setattr(SQLAlchemyJobStore, method, fail_once)
    scheduler = site.create()
    for name in "abc":
        add_daily(scheduler, name, next_run_time=now())
    site.start(scheduler)
    assert failed.wait(10)
    assert site.runs(scheduler) == ["a", "b", "c"]


@pytest.mark.filterwarnings("ignore::pytest.PytestUnhandledThreadExceptionWarning")
@pytest.mark.parametrize("error", [OSError, SystemExit])
def test_a_broken_leader_yields_to_a_standby(site, error):
    def fail(*args):
        raise error

    site.leader_that_ran_daily()._jobstores["default"]._get_jobs = fail
    assert site.runs(site.start(site.create())) == []


@pytest.mark.rotating
@pytest.mark.parametrize("how", ["modify", "replace"])
@pytest.mark.parametrize("who", ["plain scheduler", "old leader", "new leader", "both"])
def test_run_now_survives_a_failover(site, who, how):
    old = site.leader_that_ran_daily()
    with old._jobstores_lock:
        old.pause()
    new, plain = site.start(site.create()), site.create()
    plain.start(paused=True)
    callers = {"plain scheduler": [plain], "old leader": [old], "new leader": [new]}
    for caller in callers.get(who, [new, old]):
        if how == "modify":
            caller.modify_job("daily", next_run_time=now())
        else:
            add_daily(caller, next_run_time=now())
    site.stop(old)
    assert site.runs(new) == ["daily"]


@pytest.mark.parametrize("restarted", [False, True])
def test_a_private_database_does_not_repeat_a_run(site, restarted, caplog):
    site.stop(site.leader_that_ran_daily())
    scheduler, due = site.create("private"), now()
    add_daily(scheduler, next_run_time=due, start_date=due if restarted else None)
    if restarted:
        scheduler.start(paused=True)
        site.stop(scheduler)
        scheduler = site.create("private")
    assert site.runs(site.start(scheduler)) == []
    assert ("skipping" in caplog.text) != restarted


def test_the_two_passes_of_a_repeated_hour_are_different_run_times(site):
    scheduler = site.create(None)
    requests, store = RunRequests(scheduler), scheduler._create_default_jobstore()
    due = datetime(2027, 11, 7, 1, 30, tzinfo=ZoneInfo("America/New_York"))
    job = SimpleNamespace(id="a", next_run_time=due, trigger=SimpleNamespace(interval_length=3600))
    requests.record(job, is_request=True)
    assert requests.is_requested(store, job)
    job.next_run_time = due.replace(fold=1)
    assert not requests.is_requested(store, job)


def add_one_off(scheduler, name="mail"):
    scheduler.add_job("os:getpid", id=name, name=name, replace_existing=True)


@pytest.mark.parametrize("leads", [False, True])
def test_every_process_refuses_a_one_off_job_in_its_memory(site, leads):
    if not leads:
        site.private_leader()
    scheduler = site.start(site.create(None))
    with pytest.raises(UsageError, match=r"'mail'.*put\(.*shared job store"):
        add_one_off(scheduler)
    assert scheduler.get_job("mail") is None
    job = scheduler.add_job("os:getpid", "interval", days=1, name="daily")
    with pytest.raises(UsageError, match=r"'daily'.*shared job store"):
        job.reschedule("date")
    assert str(scheduler.get_job(job.id).trigger).startswith("interval")


def test_a_cron_trigger_for_one_instant_is_a_one_off_job(site):
    scheduler = site.start(site.create(None))
    with pytest.raises(UsageError, match="shared job store"):
        scheduler.add_job("os:getpid", "cron", year=2999, month=3, day=1, hour=9)
    assert scheduler.get_jobs() == []
    scheduler.add_job("os:getpid", "cron", year="2020,2999", month=3, day=1, hour=9)
    scheduler.add_job("os:getpid", "cron", hour=9, end_date="2999-01-01", jitter=5)
    assert len(scheduler.get_jobs()) == 2


@pytest.mark.parametrize("job", ["before only_one", "recurring", "in a shared store"])
def test_a_standby_accepts_other_jobs(site, job):
    site.private_leader()
    standby = site.create("shared" if job == "in a shared store" else None)
    add_one_off(standby)
    site.start(standby)
    if job != "before only_one":
        (add_daily if job == "recurring" else add_one_off)(standby, "other")
    assert len(standby.get_jobs()) == 1 + (job != "before only_one")


def test_a_running_job_can_add_a_one_off_job_to_its_own_scheduler_only(site):
    scheduler, errors = site.create(None), []
    other = site.create(None)

    def first():
        with pytest.raises(UsageError) as refusal:
            add_one_off(other)
        errors.append(refusal.value)
        add_one_off(scheduler)

    apscheduler.only_one(other, site.cluster, "other jobs")
    scheduler.add_job(first, id="first", misfire_grace_time=None)
    site.start(scheduler)
    wait_until(lambda: "mail" in site.runs(scheduler))
    assert len(errors) == 1
