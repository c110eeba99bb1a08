"""The examples of leases and campaigns, with real processes and web servers."""

import os
import signal
import sys
import urllib.error
import urllib.request
from contextlib import ExitStack

import pytest

import folkmoot.sync
from folkmoot.cli.local.processes import free_ports
from tests.support.examples import UWSGI, Program, ask, until

pytestmark = [
    pytest.mark.timeout(120),
    pytest.mark.skipif(sys.platform != "linux", reason="uses shared://"),
]


@pytest.fixture
def cluster(tmp_path, monkeypatch):
    monkeypatch.setenv("FOLKMOOT_URL", f"shared://{tmp_path}/data")
    with folkmoot.sync.open() as cluster:
        yield cluster


@pytest.fixture
def start(tmp_path, cluster):
    with ExitStack() as programs:

        def begin(*command):
            program = Program(tmp_path, command)
            programs.callback(program.kill)
            return program

        yield begin


def test_a_request_takes_a_lock_and_a_task_releases_it(start, cluster):
    (port,) = free_ports(1)
    url, lock = f"http://127.0.0.1:{port}", cluster.lock("report/17")
    web = start("uvicorn", f"--port={port}", "examples.lock_for_task:app")
    until(lambda: ask(f"{url}/openapi.json"), web)
    token = ask(f"{url}/reports/17", "POST")["token"]
    with pytest.raises(urllib.error.HTTPError, match="409") as refusal:
        urllib.request.urlopen(urllib.request.Request(f"{url}/reports/17", method="POST"))
    refusal.value.close()
    web.end()
    assert (lock.describe().holder.token, len(cluster.leases())) == (token, 1)

    options = "--concurrency=1", "--loglevel=info", "--without-mingle", "--without-gossip"
    worker = start("celery", "-A", "examples.lock_for_task:celery", "worker", *options)
    until(lambda: not cluster.leases(), worker)
    assert cluster.map("reports").get("17") == f"report 17, built with token {token}"
    assert lock.describe().holder is None
    assert "lease-" not in worker.output


@pytest.mark.rotating
def test_a_primary_survives_a_kill_and_not_a_hang(start, cluster, tmp_path, monkeypatch):
    monkeypatch.setenv("LEASE_TTL", "5")
    election, hang = cluster.election("primary", str), tmp_path / "hang"
    check = "sh", "-c", f"while [ -e {hang} ]; do sleep 0.1; done"
    first = start("examples.primary", str(tmp_path / "a.lease"), *check)
    until(lambda: "primary with" in first.output, first)
    token = election.leader().token
    standby = start("examples.primary", str(tmp_path / "b.lease"), "true")
    until(election.candidates, standby)

    first.kill()
    restarted = start("examples.primary", str(tmp_path / "a.lease"), *check)
    until(lambda: "primary with" in restarted.output, restarted, within_s=10)
    assert (restarted.output, standby.output) == (f"primary with token {token}\n", "")

    hang.touch()
    until(lambda: "primary with" in standby.output, standby)
    assert "demoted" in restarted.output
    assert restarted.output.count("primary with") == 1
    assert election.leader().token > token

    hang.unlink()
    until(lambda: [one.value for one in election.candidates()] == ["a"], restarted)


FLASK = """
import folkmoot.sync
from flask import Flask

def clean_up(term):
    print("cleaning up")
    term.lost.wait()

app = Flask(__name__)
cluster = folkmoot.sync.open()
cluster.election("clean-up").campaign(on_elected=clean_up).start()
"""
DJANGO = """
from django.conf import settings
from django.core.wsgi import get_wsgi_application
from folkmoot.integrations.django import cluster

def clean_up(term):
    print("cleaning up")
    term.lost.wait()

settings.configure(INSTALLED_APPS=["folkmoot.integrations.django"])
application = get_wsgi_application()
cluster().election("clean-up").campaign(on_elected=clean_up).start()
"""
FASTAPI = """
from contextlib import asynccontextmanager

import anyio, folkmoot
from fastapi import FastAPI

async def clean_up(term):
    print("cleaning up")
    await anyio.sleep_forever()

@asynccontextmanager
async def lifespan(app):
    async with folkmoot.open() as cluster:
        async with cluster.election("clean-up").campaign(on_elected=clean_up):
            yield

app = FastAPI(lifespan=lifespan)
"""
SERVERS = {
    "fastapi": (FASTAPI, "uvicorn --workers=2 --port={port} site_:app"),
    "flask": (FLASK, "gunicorn --workers=2 --bind=127.0.0.1:{port} site_:app"),
    "flask preloaded": (FLASK, "gunicorn --preload -w2 --bind=127.0.0.1:{port} site_:app"),
    "gevent": (FLASK, "gunicorn -k gevent -w2 --bind=127.0.0.1:{port} site_:app"),
    "django": (DJANGO, "gunicorn --preload -w2 --bind=127.0.0.1:{port} site_:application"),
    "uwsgi": (
        FLASK,
        UWSGI + " -M -p2 --enable-threads --http-socket=127.0.0.1:{port} --module=site_:app",
    ),
}


@pytest.mark.parametrize(("site", "command"), SERVERS.values(), ids=SERVERS)
@pytest.mark.rotating
def test_a_job_runs_in_one_worker(start, cluster, tmp_path, monkeypatch, site, command):
    """Each site starts its campaign where docs/guide/web.md says."""
    if command.startswith(UWSGI) and not os.path.exists(UWSGI):
        pytest.skip("needs uWSGI: pip install -e '.[uwsgi]'")
    (tmp_path / "site_.py").write_text(site)
    monkeypatch.setenv("PYTHONPATH", str(tmp_path))
    monkeypatch.setenv("PYTHONUNBUFFERED", "1")
    election = cluster.election("clean-up")
    server = start(*command.format(port=free_ports(1)[0]).split())
    until(election.candidates, server)

    def processes():
        found = election.describe()
        parties = [found.leader, *found.candidates] if found.leader else []
        return [int(one.client.split()[-1]) for one in parties]

    leader, waiter = processes()
    assert server.process.pid not in (leader, waiter)
    until(lambda: "cleaning up" in server.output, server)
    assert server.output.count("cleaning up") == 1
    os.kill(leader, signal.SIGHUP if command.startswith(UWSGI) else signal.SIGTERM)  # graceful
    until(lambda: processes()[:1] == [waiter], server, within_s=4)  # before its session expires
    until(lambda: server.output.count("cleaning up") == 2, server)
