"""`folkmoot cron` catches up, makes requested runs, and records its command's exit code."""

import subprocess
import sys
import time
from contextlib import contextmanager

import pytest

import folkmoot.sync
from tests.support.polling import wait_until

pytestmark = pytest.mark.skipif(sys.platform == "win32", reason="needs sh")
unix_time = time.time  # noqa: TID251 - a schedule is about the time of day


@contextmanager
def cron(url, expression, *options):
    command = ["--url", url, "cron", *options, "job", expression, "sh", "-c", "exit 3"]
    with subprocess.Popen(
        [sys.executable, "-m", "folkmoot", *command], stderr=subprocess.PIPE, text=True
    ) as process:
        try:
            yield process
        finally:
            process.terminate()


def test_a_requested_run_records_the_exit_code(url):
    with folkmoot.sync.open(url) as cluster, cron(url, "@yearly"):
        schedule = cluster.schedule("job")
        schedule.run_now()
        assert wait_until(lambda: schedule.describe().last_run).error == "exit code 3"


def test_a_missed_occurrence_is_reported_or_run(url):
    due = int(unix_time()) + 3
    daily = time.strftime("%S %M %H * * *", time.gmtime(due))
    with folkmoot.sync.open(url) as cluster:
        schedule = cluster.schedule("job", daily)
        with schedule.worker(print):
            wait_until(lambda: cluster.exists("job"))
        time.sleep(max(0, due + 1 - unix_time()))
        with cron(url, daily, "--no-catch-up") as process:
            assert any("was missed" in line for line in process.stderr)
        with cron(url, daily):
            assert wait_until(lambda: schedule.describe().last_run).due == due
