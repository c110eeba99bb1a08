"""A callback that a web server's master registers runs in each worker, and in no other child."""

import os
import signal
import sys
from pathlib import Path

import pytest

import folkmoot.sync
from folkmoot.cli.local.processes import free_ports
from tests.support.examples import UWSGI, Program, ask, until

pytestmark = [
    pytest.mark.timeout(120),
    pytest.mark.skipif(sys.platform != "linux", reason="uses shared://"),
]

APPLICATION = """
import json, multiprocessing, os, threading, time, folkmoot.sync

def note(message):
    with open(os.environ["NOTES"], "a") as notes:
        print(os.getpid(), message.value, file=notes)

def child_runs_it():
    def look():
        cluster.counter("calls").add()  # a first use would start deferred work
        os._exit(any(one.name == "folkmoot.sync callback" for one in threading.enumerate()))

    child = multiprocessing.get_context("fork").Process(target=look)
    child.start()
    child.join()
    return bool(child.exitcode)

cluster = folkmoot.sync.open()
callback = cluster.topic("news").on_message(note)
kept = cluster.topic("news").on_message(lambda message: None).restart_after_fork(False)
in_pool_of_master = child_runs_it()

def app(environ, start_response):
    start_response("200 OK", [("Content-Type", "application/json")])
    found = [os.getpid(), callback.is_closed, kept.is_closed, in_pool_of_master, child_runs_it()]
    return [json.dumps(found).encode()]
"""
GEVENT_APPLICATION = """
from gevent import monkey; monkey.patch_all()
import json, folkmoot.sync

received = []
callback = folkmoot.sync.open().topic("news").on_message(lambda one: received.append(one.value))

def app(environ, start_response):
    start_response("200 OK", [("Content-Type", "application/json")])
    return [json.dumps([callback.is_closed, received]).encode()]
"""
UWSGI_OPTIONS = "--master --processes 1 --enable-threads --die-on-term --module site_app:app"
SERVERS = {
    "gunicorn": "gunicorn --preload --bind 127.0.0.1:{} site_app:app",
    "uwsgi": f"{UWSGI} --http-socket 127.0.0.1:{{}} {UWSGI_OPTIONS} --py-call-uwsgi-fork-hooks",
}


@pytest.mark.parametrize("server", SERVERS)
def test_each_worker_runs_the_callback(server, tmp_path, monkeypatch):
    if server == "uwsgi" and not Path(UWSGI).exists():
        pytest.skip("needs uWSGI")
    (tmp_path / "site_app.py").write_text(APPLICATION)
    (notes := tmp_path / "notes").touch()
    monkeypatch.setenv("FOLKMOOT_URL", f"shared://{tmp_path}/data")
    monkeypatch.setenv("NOTES", str(notes))
    monkeypatch.setenv("PYTHONPATH", str(tmp_path), prepend=os.pathsep)
    (port,) = free_ports(1)
    url = f"http://127.0.0.1:{port}"
    options = SERVERS[server].removeprefix(UWSGI).format(port).split()
    command = (UWSGI, *options, "--virtualenv", sys.prefix) if server == "uwsgi" else (*options,)
    with folkmoot.sync.open() as cluster:
        web = Program(tmp_path, command)
        try:
            for message in "first", "replaced":
                until(lambda: ask(url), web)
                worker, *found = ask(url)
                assert found == [False, True, False, False]
                cluster.topic("news").publish(message)
                until(lambda line=f"{worker} {message}\n": line in notes.read_text(), web)
                if server == "gunicorn":  # uWSGI's master runs no Python code after the start
                    line = f"{web.process.pid} {message}\n"
                    until(lambda line=line: line in notes.read_text(), web)
                os.kill(worker, signal.SIGKILL)
        finally:
            web.kill()
    assert len(set(lines := notes.read_text().splitlines())) == len(lines)


def test_a_greenlet_that_the_master_has_not_begun_leaves_the_worker_alone(tmp_path, monkeypatch):
    (tmp_path / "site_app.py").write_text(GEVENT_APPLICATION)
    monkeypatch.setenv("FOLKMOOT_URL", f"shared://{tmp_path}/data")
    monkeypatch.setenv("PYTHONPATH", str(tmp_path), prepend=os.pathsep)
    (port,) = free_ports(1)
    url = f"http://127.0.0.1:{port}"
    with folkmoot.sync.open() as cluster:
        web = Program(tmp_path, (*SERVERS["gunicorn"].format(port).split(), "-k", "gevent"))
        try:
            until(lambda: ask(url), web)
            assert ask(url) == [False, []]
            cluster.topic("news").publish("first")
            until(lambda: ask(url) == [False, ["first"]], web)
        finally:
            web.kill()
