"""`folkmoot.sync` in monkey-patched processes, including real gunicorn and Celery workers."""

import os
import re
import signal
import socket
import subprocess
import sys
from contextlib import ExitStack, closing, contextmanager, suppress
from http.client import HTTPConnection
from pathlib import Path

import pytest

import folkmoot.sync
from tests.support.servers import ready_cluster

HERE = Path(__file__).parent
BASICS = ["exclusion", "interruption", "loss", "other_callers"]
ORDERS = ["before_import", "after_open", "without_threads"]


@contextmanager
def server(*, tls=False):
    with ready_cluster(nodes=1, tls=tls) as servers:
        yield servers.url.replace("127.0.0.1", "localhost")


@pytest.fixture(scope="module")
def url():
    with server() as url:
        yield url


def python(*args):
    command = [sys.executable, "-W", "ignore:Monkey-patching ssl", *args]
    return subprocess.run(command, capture_output=True, text=True, timeout=40, check=False)


def scenarios(url, order, names):
    result = python(HERE / "gevent_program.py", url, order, *names)
    assert (result.returncode, result.stderr) == (0, ""), result.stderr
    return result.stdout.split()


@pytest.mark.rotating
@pytest.mark.parametrize("order", ORDERS)
@pytest.mark.parametrize("kind", ["memory", "directory", "tcp"])
def test_greenlets_are_separate_callers(url, tmp_path, kind, order):
    url = {"memory": "memory://", "directory": tmp_path / "data", "tcp": url}[kind]
    assert scenarios(url, order, BASICS) == BASICS


@pytest.mark.parametrize("order", ["before_import", "after_import", "after_open"])
@pytest.mark.rotating
def test_tls(order):
    with server(tls=True) as url:
        assert scenarios(url, order, BASICS) == BASICS


@pytest.mark.parametrize("name", ["blocked_hub", "fork"])
def test_a_lock_survives(url, name):
    assert scenarios(url, "before_import", [name]) == [name]


@pytest.mark.parametrize("order", ["before_import", "without_threads"])
@pytest.mark.rotating
def test_name_lookups_leak_no_descriptors(order):
    assert scenarios("memory://", order, ["lookups"]) == ["lookups"]


def test_exit_lets_greenlets_leave_and_closes_the_session(url):
    assert scenarios(url, "before_import", ["exit_while_leading"])[1:] == ["left", "left"]
    with folkmoot.sync.open(url) as cluster:
        assert cluster.lock("finished greenlet").describe().holder is None


@pytest.mark.parametrize(
    ("setup", "message"),
    [
        ("import eventlet; eventlet.monkey_patch()", "does not support eventlet"),
        ("n.get(); import gevent.monkey as m; m.patch_all()", "before the first request"),
    ],
    ids=["eventlet", "late_gevent"],
)
@pytest.mark.rotating
def test_unsupported_patches_are_refused(setup, message):
    opened = "import folkmoot.sync; n = folkmoot.sync.open('memory://').counter('n')"
    errors = python("-c", f"{opened}; {setup}; n.get()").stderr
    assert re.search(f"UsageError: .*{message}", errors), errors


@contextmanager
def worker(url, name, command, **options):
    """Run a worker until it has done four jobs; check that stopping it releases its lock."""
    process = subprocess.Popen(
        [sys.executable, "-m", *command.split()],
        cwd=HERE,
        env={**os.environ, "FOLKMOOT_URL": url, "JOB_NAME": name},
        start_new_session=True,
        **options,
    )
    try:
        yield
        with folkmoot.sync.open(url) as cluster:
            cluster.counter(f"{name}/done").wait_for(at_least=4, timeout=40)
            assert cluster.lock(f"{name}/kept").describe().holder is not None
            process.terminate()
            assert process.wait(30) == 0
            assert cluster.lock(f"{name}/kept").describe().holder is None
    finally:
        with suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGKILL)
        process.wait()


@pytest.mark.parametrize("preload", ["", "--preload"])
@pytest.mark.rotating
def test_gunicorn_gevent_worker(url, preload):
    with socket.create_server(("127.0.0.1", 0)) as listener:
        fd, address = listener.fileno(), listener.getsockname()
        command = f"gunicorn -k gevent -b fd://{fd} {preload} gevent_app:wsgi"
        with worker(url, f"gunicorn{preload}", command, pass_fds=[fd]), ExitStack() as stack:
            clients = [HTTPConnection(*address, timeout=40) for _ in range(4)]
            for client in clients:
                stack.enter_context(closing(client)).request("GET", "/")
            assert [client.getresponse().read() for client in clients] == [b"done"] * 4


@pytest.mark.rotating
def test_celery_gevent_worker(url):
    with worker(url, "celery", "celery -A gevent_app:celery worker -P gevent -c 4"):
        pass
