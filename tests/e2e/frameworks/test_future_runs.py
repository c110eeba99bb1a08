"""A run that a wrong clock recorded is reported, and the remedy in the message works."""

import shlex
import subprocess
import sys
import threading
from datetime import UTC, datetime, timedelta

import celery
import pytest
from apscheduler.schedulers.background import BackgroundScheduler

import folkmoot.sync
from folkmoot.integrations.apscheduler import _key, only_one
from folkmoot.integrations.celery import Scheduler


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
                cluster.map("jobs/runs", float).set(_key(job), 1e10)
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
