"""`folkmoot cron` catches up, makes requested runs, and records its command's exit code."""

import subprocess
import sys
import time
from contextlib import contextmanager

import pytest

import folkmoot.sync
from folkmoot.api.occurrences import Clock
from tests.support.polling import wait_until

pytestmark = pytest.mark.skipif(sys.platform == "win32", reason="needs sh")


@contextmanager
def cron(url, name, expression, *options):
    command = ["--url", url, "cron", *options, name, expression, "sh", "-c", "exit 3"]
    with subprocess.Popen(
        [sys.executable, "-m", "folkmoot", *command], stderr=subprocess.PIPE, text=True
    ) as process:
        try:
            yield process
        finally:
            process.terminate()


def test_a_requested_run_records_the_exit_code(url):
    with folkmoot.sync.open(url) as cluster, cron(url, "job", "@yearly"):
        schedule = cluster.schedule("job")
        schedule.run_now()
        assert wait_until(lambda: schedule.describe().last_run).error == "exit code 3"


def test_a_missed_occurrence_is_reported_or_run(url, monkeypatch):
    due = int(Clock.now()) - 60
    daily = time.strftime("%S %M %H * * *", time.gmtime(due))
    monkeypatch.setattr(Clock, "now", staticmethod(lambda: due - 60))
    with folkmoot.sync.open(url) as cluster:
        schedule = cluster.schedule("daily", daily)
        with schedule.worker(print):
            schedule.run_now()
            wait_until(lambda: schedule.describe().last_run)
        with cron(url, "daily", daily, "--no-catch-up") as process:
            assert any("was missed" in line for line in process.stderr)
        with cron(url, "daily", daily):
            wait_until(lambda: schedule.describe().last_run.due == due)
