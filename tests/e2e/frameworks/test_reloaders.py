"""Under a development server, background work runs in the process that serves requests."""

import os
import signal
import subprocess
import sys
import time

import pytest

import folkmoot.sync
from tests.support.polling import wait_until

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="uses shared://")

JOBS = """
import os, folkmoot.sync
from apscheduler.schedulers.background import BackgroundScheduler
from folkmoot.integrations.apscheduler import only_one

role = "child" if {"WERKZEUG_RUN_MAIN", "RUN_MAIN"} & set(os.environ) else "first"
cluster = folkmoot.sync.open(name=role)
ran = cluster.set("ran")
job = cluster.election("job").campaign(on_elected=lambda _: ran.add(f"job {role}")).start()
scheduler = BackgroundScheduler()
scheduler.add_job(lambda: ran.add(f"scheduler {role}"), "interval", seconds=0.1)
only_one(scheduler, cluster, "scheduler")
"""
FILES = {
    "jobs.py": JOBS,
    "app.py": """
import flask, jobs, time
app = flask.Flask(__name__)
if __name__ == "__main__":
    while jobs.ran.size() < 2:
        time.sleep(0.05)
    app.run(debug=True, port=0)
""",
    "site_settings.py": """
DEBUG, SECRET_KEY, ROOT_URLCONF, urlpatterns = True, "x", __name__, []
INSTALLED_APPS = ["jobs"]
""",
}
RUNSERVER = "-m django runserver 127.0.0.1:0 --settings site_settings"


@pytest.mark.parametrize(
    ("command", "leaders"),
    [
        ("-m flask run --port 0 --debug", ["child"]),
        ("-m flask run --port 0 --debug --no-reload", ["first"]),
        ("app.py", ["first", "child"]),
        (RUNSERVER, ["child"]),
        (f"{RUNSERVER} --noreload", ["first"]),
    ],
)
@pytest.mark.rotating
def test_a_reloaders_parent_does_not_lead(command, leaders, tmp_path):
    for name, source in FILES.items():
        (tmp_path / name).write_text(source)
    url = f"shared://{tmp_path}/data"
    expected = {f"{work} {role}" for work in ("job", "scheduler") for role in leaders}
    arguments, env = [sys.executable, *command.split()], {**os.environ, "FOLKMOOT_URL": url}
    with (
        folkmoot.sync.open(url) as cluster,
        cluster.set("ran").cached() as ran,
        subprocess.Popen(arguments, cwd=tmp_path, env=env, start_new_session=True) as server,
    ):
        try:
            deadline = time.monotonic() + 40
            while len(ran) < len(expected) and time.monotonic() < deadline:
                time.sleep(0.05)
            assert set(ran) == expected
            for name in ("job", "scheduler"):
                election = cluster.election(name).describe()
                assert (election.leader.client, election.waiting) == (leaders[-1], 0)
        finally:
            os.killpg(server.pid, signal.SIGKILL)


CALLBACK = """
import os, threading, flask, folkmoot.sync

role = "child" if "WERKZEUG_RUN_MAIN" in os.environ else "first"
cluster, is_loaded = folkmoot.sync.open(), threading.Event()

def changed(_):
    cluster.set("ran").add(f"{role} {'later' if is_loaded.is_set() else 'at import'}")
    is_loaded.set()

cluster.value("flag").on_change(changed, initial=True)
is_loaded.wait()
app = flask.Flask(__name__)
if __name__ == "__main__":
    app.run(debug=True, port=0)
"""


@pytest.mark.parametrize("command", ["-m flask run --port 0 --debug", "app.py"])
def test_a_callback_ends_once_its_process_runs_a_reloader(command, tmp_path):
    (tmp_path / "app.py").write_text(CALLBACK)
    url = f"shared://{tmp_path}/data"
    arguments, env = [sys.executable, *command.split()], {**os.environ, "FOLKMOOT_URL": url}
    with (
        folkmoot.sync.open(url) as cluster,
        subprocess.Popen(arguments, cwd=tmp_path, env=env, start_new_session=True) as server,
    ):
        try:
            ran = cluster.set("ran")
            wait_until(lambda: ran.contains("child at import"))
            cluster.value("flag").set(1)
            wait_until(lambda: ran.contains("child later"))
            time.sleep(0.3)
            assert ran.elements() == ["child at import", "child later", "first at import"]
        finally:
            os.killpg(server.pid, signal.SIGKILL)
