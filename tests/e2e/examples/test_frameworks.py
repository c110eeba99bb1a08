"""Flask, Django and Celery under their real servers, while the leader of the cluster is killed."""

from __future__ import annotations

import json
import re
import time
import urllib.request
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from pathlib import Path

import pytest

import folkmoot.sync
from folkmoot.cli.local.processes import free_ports
from folkmoot.testing import Servers
from tests.support.examples import UWSGI, Program, ask, until

pytestmark = pytest.mark.timeout(120)

GUNICORN = ("gunicorn", "--preload", "--workers=3", "--threads=4", "--log-level=warning")


Start = Callable[..., Program]


@pytest.fixture
def start(tmp_path: Path, folkmoot_servers: Servers) -> Iterator[Start]:
    """Start a Python module as a program; all are ended with the test."""
    with ExitStack() as ended:

        def begin(*command: str) -> Program:
            program = Program(tmp_path, command)
            ended.callback(program.end)
            return program

        yield begin


@contextmanager
def killed_leader(servers: Servers) -> Iterator[None]:
    """Kill the cluster's leader after a moment, while something goes on; start it again then."""

    def kill() -> None:
        time.sleep(0.5)
        servers.kill_leader()

    with ThreadPoolExecutor(1) as pool:
        killing = pool.submit(kill)
        yield
        killing.result()
    servers.restart()


@pytest.mark.parametrize("server", ["gunicorn", "uwsgi"])
def test_flask_charges_once(start: Start, folkmoot_servers: Servers, server: str) -> None:
    """Three workers that were forked, which twelve clients ask for the same thirty invoices."""
    (port,) = free_ports(1)
    if server == "gunicorn":
        program = start(*GUNICORN, f"--bind=127.0.0.1:{port}", "examples.flask_app:app")
    elif not Path(UWSGI).exists():
        pytest.skip("needs uWSGI: pip install -e '.[uwsgi]'")
    else:
        program = start(
            *(UWSGI, "--master", "--processes=3", "--threads=4", "--enable-threads"),
            *("--die-on-term", "--disable-logging", f"--http-socket=127.0.0.1:{port}"),
            "--module=examples.flask_app:app",
        )
    url = f"http://127.0.0.1:{port}/invoices"

    def charge(number: int) -> object:
        answer = None
        while answer is None:
            answer = ask(f"{url}/{number % 30}/charge", "POST")
        return number % 30, answer["receipt"]

    until(lambda: ask(f"{url}/first/charge", "POST"), program)
    with killed_leader(folkmoot_servers), ThreadPoolExecutor(12) as pool:
        receipts = set(pool.map(charge, range(1500)))
    assert len(receipts) == 30, "each invoice has one receipt"
    charged = re.findall(r"charged (\d+) with", program.output)
    assert sorted(map(int, charged)) == list(range(30))


@pytest.mark.rotating
def test_celery_sends_and_charges_once(start: Start, folkmoot_servers: Servers) -> None:
    """Two beats and two workers of two processes each; a beat dies, and the cluster's leader."""
    app = ("celery", "-A", "examples.celery_app")
    workers = []
    for n in (1, 2):  # one after the other: kombu's queues in files are not made for two at once
        workers.append(start(*app, "worker", "-c2", "-n", f"worker{n}@host", "-linfo"))
        until(lambda: " ready." in workers[-1].output, workers[-1])
    beat = (*app, "beat", "--scheduler=folkmoot.integrations.celery:Scheduler", "--pidfile=")
    beats = [start(*beat, "-linfo") for _ in range(2)]
    with folkmoot.sync.open() as cluster:
        sent = cluster.counter("reminders")
        until(lambda: sent.get() >= 2, workers[0])
        begun, before = time.monotonic(), sent.get()
        folkmoot_servers.kill_leader()
        until(lambda: sent.get() >= before + 3, workers[0])
        folkmoot_servers.restart()
        (leading,) = [one for one in beats if "leads now" in one.output]
        leading.kill()
        before = sent.get()
        until(lambda: sent.get() >= before + 3, workers[0])
        assert sent.get() - 2 <= time.monotonic() - begun + 1, "one a second at most"
        receipts = cluster.map("receipts")
        until(lambda: receipts.size() >= sent.get() - 2, workers[0])
    output = "".join(one.output for one in workers)
    charged = re.findall(r"charged (invoice-\d+)", output)
    assert len(charged) == len(set(charged)) >= 7
    assert "Traceback" not in output


@pytest.mark.rotating
def test_fastapi_counts_once(start: Start, folkmoot_servers: Servers) -> None:
    (port,) = free_ports(1)
    serve = ("uvicorn", "--workers=3", f"--port={port}", "--log-level=warning")
    service = start(*serve, "examples.fastapi_app:app")
    url = f"http://127.0.0.1:{port}/visits"
    until(lambda: ask(url, "POST"), service)
    with killed_leader(folkmoot_servers), ThreadPoolExecutor(8) as pool:
        answers = list(pool.map(lambda _: ask(url, "POST"), range(1000)))
    visits = [one["visits"] for one in answers if one is not None]
    assert len(visits) == len(set(visits)) > 950


def test_a_new_plan_binds_the_next_request(start: Start) -> None:
    (port,) = free_ports(1)
    service = start("uvicorn", "--workers=2", f"--port={port}", "examples.api_gateway:app")
    url = f"http://127.0.0.1:{port}/tenants/acme"
    until(lambda: ask(f"{url}/usage"), service)
    answers = [ask(f"{url}/summaries?text=hello", "POST") for _ in range(7)]
    assert answers == [{"summary": "hello"}] * 5 + [None] * 2
    assert ask(f"{url}/usage")["remaining"] == 20_000 - len("hello")
    ask(f"{url}/plan/pro", "PUT")
    assert all(ask(f"{url}/summaries?text=hello", "POST") for _ in range(20))


def test_fastapi_streams_its_jobs_and_stops_with_an_open_stream(start: Start) -> None:
    (port,) = free_ports(1)
    serve = ("uvicorn", f"--port={port}", "--timeout-graceful-shutdown=1")
    service, url = start(*serve, "examples.fastapi_app:app"), f"http://127.0.0.1:{port}"
    until(lambda: "receipts sent: 0" in service.output and ask(f"{url}/visits", "POST"), service)
    with urllib.request.urlopen(f"{url}/sent", timeout=30) as events:
        assert events.read(9) == b"data: 0\n\n"
        for is_first in (True, False):
            assert ask(f"{url}/invoices/4711/charge", "POST") == {"charged": is_first}
        assert events.read(9) == b"data: 1\n\n"
        service.process.terminate()
        service.process.wait(30)
    assert "Application shutdown complete" in service.output
    assert service.output.count("sending the receipt for 4711") == 1


def test_the_control_plane_moves_the_replicas_of_a_killed_worker(start: Start) -> None:
    (port,) = free_ports(1)
    serve = ("uvicorn", f"--port={port}", "--timeout-graceful-shutdown=1")
    service, url = start(*serve, "examples.control_plane:app"), f"http://127.0.0.1:{port}"
    other = start("uvicorn", "--port=0", "examples.control_plane:app")
    until(lambda: ask(f"{url}/services/web?replicas=6", "PUT"), service)
    with urllib.request.urlopen(f"{url}/status", timeout=60) as events:
        states = (json.loads(line.removeprefix(b"data: ")) for line in events if line.strip())

        def wait_for_workers(count):
            for state in states:
                owners = set(state["running"].values())
                is_settled = len(state["running"]) == 6 and owners == set(state["workers"])
                if is_settled and len(owners) == count and state["controller"]:
                    return state
            pytest.fail("the stream has ended")

        wait_for_workers(2)
        other.process.kill()
        state = wait_for_workers(1)
    assert state["desired"] == {"web": 6}
    assert [state["controller"]["value"]] == state["workers"]


@pytest.mark.rotating
def test_django_counts_and_ticks_once(start: Start, folkmoot_servers: Servers) -> None:
    (port,) = free_ports(1)
    site = start(*GUNICORN, f"--bind=127.0.0.1:{port}", "examples.django_site:application")
    url = f"http://127.0.0.1:{port}/"
    until(lambda: ask(url), site)
    tickers = [start("examples.django_site", "runleader", "jobs", "tick") for _ in range(3)]
    with folkmoot.sync.open() as cluster:
        ticks = cluster.counter("ticks")
        until(lambda: ticks.get() >= 3, tickers[0])
        with killed_leader(folkmoot_servers):
            visits = [ask(url) for _ in range(200)]
            before = ticks.get()
            until(lambda: ticks.get() >= before + 5, tickers[0])
    counted = [one["visits"] for one in visits if one is not None]
    assert len(counted) == len(set(counted)) > 150
    ticked = [re.findall(r"tick (\d+) by (\d+)", one.output) for one in tickers]
    assert len([one for one in ticked if one]) == 1, "one of the three runs it"


def test_django_runs_a_job_in_a_separate_worker(tmp_path, monkeypatch, start):
    monkeypatch.setenv("DATABASE", str(tmp_path / "db.sqlite3"))
    migrate = start("examples.django_site", "migrate")
    assert migrate.process.wait() == 0, migrate.output
    (port,) = free_ports(1)
    site = start("examples.django_site", "runserver", "--noreload", f"127.0.0.1:{port}")
    worker = start("examples.django_site", "work")
    until(lambda: ask(f"http://127.0.0.1:{port}/users/ann", "POST"), site)
    until(lambda: "welcome, ann" in worker.output, worker)
    worker.process.terminate()
    assert worker.process.wait() == 0, worker.output
    with folkmoot.sync.open() as cluster:
        status = cluster.queue("welcomes", int).status()
    assert (status.ready, status.running, status.delayed) == (0, 0, 0)
