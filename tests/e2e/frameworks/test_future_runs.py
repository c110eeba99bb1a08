"""A run that a wrong clock recorded expires, or is reported with a remedy that works."""

import shlex
import subprocess
import sys
import threading
from datetime import UTC, datetime, timedelta

import celery
import pytest
from apscheduler.schedulers.background import BackgroundScheduler
from apscheduler.schedulers.base import STATE_RUNNING

import folkmoot.sync
from folkmoot.api.occurrences import Clock
from folkmoot.integrations.apscheduler import _key, only_one
from folkmoot.integrations.celery import Scheduler
from tests.support.polling import wait_until


def follow_advice(caplog, url):
    (message,) = [text for text in caplog.messages if "in the future" in text]
    program, *words = shlex.split(message.split("`")[1])
    subprocess.run([sys.executable, "-m", program, "--url", url, *words], check=True, timeout=30)
    caplog.clear()


@pytest.mark.parametrize("is_successor", [True, False])
@pytest.mark.rotating
def test_celery_beat(tmp_path, caplog, is_successor):
    url, start = f"shared://{tmp_path}/store", datetime(2030, 1, 1, tzinfo=UTC)

    def sent_at(*seconds):
        app, sent = celery.Celery("shop", broker="memory://", set_as_current=False), []
        app.now = lambda: start + timedelta(seconds=second)
        app.conf.update(folkmoot_url=url, result_expires=None)
        app.conf.beat_schedule = {"the task": {"task": "sync", "schedule": 5}}
        second = seconds[0]
        beat = Scheduler(app)
        beat.apply_entry = lambda entry, producer: sent.append(second)
        try:
            for second in seconds:  # noqa: B007 - the clock reads it
                beat.tick()
        finally:
            beat.close()
        return sent

    with folkmoot.sync.open(url) as cluster:
        cluster.wait_ready()
        sent = sent_at(0, 9000) + sent_at(10, 20) if is_successor else sent_at(0, 9000, 10, 20)
        assert sent == [9000]
        follow_advice(caplog, url)
        assert sent_at(30, 40) == [40]
    assert "in the future" not in caplog.text


def test_apscheduler(tmp_path, caplog):
    url = f"shared://{tmp_path}/store"
    with folkmoot.sync.open(url) as cluster:
        for is_blocked in (True, False):
            ran, control = threading.Event(), threading.Event()
            scheduler = BackgroundScheduler(
                executors={"default": {"type": "debug"}}, job_defaults={"misfire_grace_time": 60}
            )
            job = scheduler.add_job(ran.set, id="a")
            scheduler.add_job(control.set, id="b")
            if is_blocked:
                cluster.map("jobs/runs", float).set(_key(job), Clock.now() + 600)
            only_one(scheduler, cluster, "jobs")
            try:
                assert control.wait(20)
            finally:
                with scheduler._jobstores_lock:  # wait until it has removed the finished jobs
                    scheduler.pause()
                scheduler.shutdown()
            assert ran.is_set() != is_blocked
            if is_blocked:
                follow_advice(caplog, url)
    assert "in the future" not in caplog.text


@pytest.mark.parametrize("days_ahead", [0, 5])
def test_a_daily_apscheduler_job_runs_every_day_after_a_clock_correction(
    folkmoot_cluster, days_ahead
):
    import time_machine

    due, downtime = datetime(2030, 1, 1, 2, tzinfo=UTC), timedelta(hours=9)
    first = due + timedelta(days=days_ahead)
    days = [due + timedelta(days=number) for number in range(1, 7)]

    def runs_at(moments):
        """Start a scheduler, move the clock to each moment, and return those at which it ran."""
        ran = []
        scheduler = BackgroundScheduler(timezone=UTC, executors={"default": {"type": "debug"}})
        scheduler.add_job(lambda: ran.append(moment), "cron", hour=2, id="report")
        only_one(scheduler, folkmoot_cluster, "jobs")
        try:
            wait_until(lambda: scheduler.state == STATE_RUNNING)
            for moment in moments:
                clock.move_to(moment)
                scheduler.wakeup()
                wait_until(lambda now=moment: scheduler.get_job("report").next_run_time > now)
        finally:
            with scheduler._jobstores_lock:  # wait until it has processed the due jobs
                scheduler.pause()
            scheduler.shutdown()
        return ran

    with time_machine.travel(first - timedelta(hours=1), tick=False) as clock:
        assert runs_at([first]) == [first]
        # TTLs do not follow the wall clock, so delete what would expire during the downtime.
        records = folkmoot_cluster.map("jobs/runs", float)
        for key, entry in records.entries().items():
            if entry.ttl is not None and entry.ttl < downtime.total_seconds():
                records.delete(key)
        clock.move_to(due + downtime)
        assert runs_at(days) == days
