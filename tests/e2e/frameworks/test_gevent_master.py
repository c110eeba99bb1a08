"""With `gunicorn --preload -k gevent`, no background work runs in the master."""

import os
import signal
import subprocess
import sys
from contextlib import contextmanager, suppress

import pytest
from gunicorn import version_info

import folkmoot.sync
from tests.support.polling import wait_until

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="uses shared://")

APPLICATION = """
from gevent import monkey; monkey.patch_all()
import os, gevent, folkmoot.sync
from apscheduler.schedulers.background import BackgroundScheduler
from folkmoot.integrations.apscheduler import only_one

cluster = folkmoot.sync.open()

def note_process(*_):
    cluster.set("ran").add(str(os.getpid()))

def start_scheduler():
    scheduler = BackgroundScheduler()
    scheduler.add_job(note_process, "interval", seconds=0.1, id="note")
    only_one(scheduler, cluster, "jobs")

def wsgi(environ, start_response): ...
"""
CAMPAIGN_AND_GREENLET = """
cluster.election("jobs").campaign(on_elected=note_process).start()
gevent.spawn(cluster.counter("starts").add, 1).get()
"""
POST_FORK = """
def post_fork(server, worker):
    import app
    app.start_scheduler()
"""


@pytest.fixture
def url(tmp_path):
    return f"shared://{tmp_path}/data"


@contextmanager
def gunicorn(folder, url, at_import, config="", **options):
    (folder / "app.py").write_text(APPLICATION + at_import)
    (folder / "gunicorn.conf.py").write_text(config)
    command = "-m gunicorn --preload -k gevent -w 2 -b 127.0.0.1:0 app:wsgi"
    with subprocess.Popen(
        [sys.executable, *command.split()],
        cwd=folder,
        env={**os.environ, "FOLKMOOT_URL": url, "HOME": str(folder)},  # for the control socket
        start_new_session=True,
        **options,
    ) as master:
        try:
            yield master
        finally:
            with suppress(ProcessLookupError):
                os.killpg(master.pid, signal.SIGKILL)


@pytest.mark.parametrize(
    ("at_import", "config"),
    [(CAMPAIGN_AND_GREENLET, ""), ("", POST_FORK)],
    ids=["campaign", "scheduler in post_fork"],
)
def test_one_worker_leads_and_the_other_takes_over(tmp_path, url, at_import, config):
    with folkmoot.sync.open(url) as cluster, gunicorn(tmp_path, url, at_import, config) as master:
        ran = cluster.set("ran")
        (leader,) = wait_until(ran.elements)
        assert int(leader) != master.pid
        wait_until(cluster.election("jobs").candidates)
        os.kill(int(leader), signal.SIGKILL)
        wait_until(lambda: ran.size() == 2)
        assert not ran.contains(str(master.pid))


@pytest.mark.skipif(version_info < (24,), reason="this master runs greenlets")
def test_a_scheduler_is_refused_in_the_master(tmp_path, url):
    with gunicorn(tmp_path, url, "start_scheduler()", stderr=subprocess.PIPE, text=True) as master:
        errors = master.communicate(timeout=30)[1]
    assert "UsageError: only_one() cannot run 'jobs'" in errors
    assert "post_fork" in errors
