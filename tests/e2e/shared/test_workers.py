"""Real process managers on one shared directory."""

import os
import re
import signal
import socket
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from http.client import HTTPConnection
from pathlib import Path

import pytest

import folkmoot.sync
from folkmoot.cli.local.processes import free_ports
from tests import ROOT
from tests.support.examples import UWSGI
from tests.support.polling import wait_until
from tests.support.shared import can_lock

pytestmark = pytest.mark.slow


def send_requests(port, count):
    def listens():
        with socket.socket() as sock:
            return sock.connect_ex(("127.0.0.1", port)) == 0

    def request(_):
        with closing(HTTPConnection("127.0.0.1", port, timeout=50)) as connection:
            connection.request("GET", "/")
            response = connection.getresponse()
            assert response.status == 200
            return response.read()

    wait_until(listens)
    with ThreadPoolExecutor(6) as pool:
        return set(pool.map(request, range(count)))


def final_count(shared, manager):
    manager.terminate()
    manager.wait(40)
    wait_until(lambda: not shared.layout.has_server())
    with folkmoot.sync.open(shared.path) as cluster:
        return cluster.map("m").get("n")


@pytest.mark.parametrize("flags", ["", "--preload --max-requests 5", "-k gevent"])
def test_gunicorn_with_a_reload(shared, flags):
    [port] = free_ports(1)
    command = f"-m gunicorn -w 3 -b 127.0.0.1:{port} {flags} tests.e2e.shared.apps:wsgi()"
    master = shared.start(*command.split())
    workers = send_requests(port, 30)
    master.send_signal(signal.SIGHUP)
    wait_until(lambda: not any(Path(f"/proc/{int(pid)}").exists() for pid in workers))
    assert not workers & send_requests(port, 30)
    assert final_count(shared, master) == 60


def test_uvicorn_workers(shared):
    [port] = free_ports(1)
    command = f"-m uvicorn --workers 2 --port {port} --lifespan off tests.e2e.shared.apps:asgi"
    master = shared.start(*command.split())
    send_requests(port, 30)
    assert final_count(shared, master) == 30


def test_celery_prefork(shared):
    command = (
        "-m celery -A tests.e2e.shared.celery_app worker -P prefork -c 3 --max-tasks-per-child 3"
    )
    master = shared.start(*command.split())
    wait_until(shared.layout.has_server)
    with shared.open() as cluster:
        wait_until(lambda: cluster.map("m").get("n") == 12)
    assert final_count(shared, master) == 12


HOLDING_APP = "tests.e2e.shared.apps:holding_wsgi"
MANAGERS = {
    "gunicorn": f"-m gunicorn -w 2 --preload -b 127.0.0.1:PORT {HOLDING_APP}",
    "uwsgi": f"--master -p 2 --enable-threads --http-socket 127.0.0.1:PORT -w {HOLDING_APP}",
    "celery": "-m celery -A tests.e2e.shared.celery_app worker -P prefork -c 2",
}


@pytest.mark.parametrize("manager", MANAGERS)
def test_a_worker_keeps_its_lock_while_stopped_and_loses_it_when_killed(shared, manager):
    [port] = free_ports(1)
    command = MANAGERS[manager].replace("PORT", str(port)).split()
    if manager == "uwsgi":
        if not Path(UWSGI).exists():
            pytest.skip("needs uWSGI")
        command = "-c", f"import os; os.execv({UWSGI!r}, {[UWSGI, *command]})"
    shared.start(*command, HOLD="1", FOLKMOOT_CLIENT_SESSION_TIMEOUT_S="0.5")
    if manager != "celery":
        send_requests(port, 1)
    with shared.open() as cluster:
        worker = wait_until(cluster.value("holder").get)
        os.kill(worker, signal.SIGSTOP)
        assert not can_lock(cluster, 1.5)
        os.kill(worker, signal.SIGKILL)
        assert can_lock(cluster)


@pytest.mark.parametrize(("method", "count"), [("fork", 32), ("spawn", 3)])
def test_processes_start_together_on_a_missing_directory(shared, method, count):
    parent = shared.start("-m", "tests.e2e.shared.apps", method, count)
    assert parent.wait(55) == 0
    assert not shared.layout.has_server()
    assert Path(shared.layout.log).read_text().count("serving shared://") == 1
    assert final_count(shared, parent) == count


def test_the_readme_example_in_two_terminals(shared):
    program = re.search(r"```python\n(.*?)```", (ROOT / "README.md").read_text(), re.S)[1]
    children = [shared.start("-c", program.replace("sleep(5)", "sleep(0.2)")) for _ in range(2)]
    last_lines = {child.communicate()[0].splitlines()[-1] for child in children}
    assert last_lines == {"run 1 has the lock", "run 2 has the lock"}
