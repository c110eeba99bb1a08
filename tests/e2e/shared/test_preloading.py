"""The command line starts the server of a closed directory while it imports the client."""

import os
import subprocess
import sys

import click
import pytest

import folkmoot
from folkmoot.cli import app
from folkmoot.cli.common import startup
from folkmoot.shared import launcher, spawning
from folkmoot.shared.layout import Layout


@pytest.fixture
def closed(tmp_path):
    (tmp_path / ".shared").mkdir(mode=0o700)
    return str(tmp_path)


@pytest.fixture
def spawned(monkeypatch):
    """The mode of each spawned process, and a pipe that ends when it has exited."""
    found, spawn = [], spawning.spawn

    def noting(request, *more):
        reports = spawn(request, *more)
        found.append((request["mode"], open(os.dup(reports), "rb")))  # noqa: SIM115
        return reports

    monkeypatch.setattr(spawning, "spawn", noting)
    monkeypatch.setattr(launcher, "spawn", noting)
    yield found
    for _, pipe in found:
        pipe.close()


@pytest.mark.slow
async def test_the_preloaded_process_becomes_the_only_server(closed, spawned):
    with spawning.preloading(f"{closed}/.shared/.."):
        async with folkmoot.open(f"shared://{closed}") as cluster:
            assert await cluster.counter("c").add(1) == 1
            with spawning.preloading(closed):
                pass
    assert [mode for mode, _ in spawned] == ["preload"]
    assert not Layout(closed).has_server()


@pytest.mark.slow
async def test_a_preloaded_process_that_died_is_replaced(closed, spawned, monkeypatch):
    with monkeypatch.context() as patch:
        patch.setattr(spawning, "_PROGRAM", "")
        with spawning.preloading(closed):
            patch.undo()
            spawned[0][1].read()
            async with folkmoot.open(f"shared://{closed}") as cluster:
                assert await cluster.counter("c").add(1) == 1
    assert [mode for mode, _ in spawned] == ["preload", "start"]


def test_an_unused_process_exits_without_a_trace_and_only_one_is_spawned(closed, spawned):
    with spawning.preloading(closed), spawning.preloading(closed):
        pass
    ((_, reports),) = spawned
    assert reports.read() == b""
    assert (os.listdir(closed), os.listdir(f"{closed}/.shared")) == ([".shared"], ["SPAWN"])
    lock = Layout(closed).spawn
    assert lock.try_acquire()
    lock.release()


def test_nothing_is_prepared_for_a_missing_or_foreign_directory(closed, spawned, monkeypatch):
    with spawning.preloading(f"{closed}/missing"), spawning.preloading("\0"):
        monkeypatch.setattr(os, "geteuid", lambda: os.getuid() + 1)
        with spawning.preloading(closed):
            assert spawned == []
    assert (os.listdir(closed), os.listdir(f"{closed}/.shared")) == ([".shared"], [])


@pytest.mark.parametrize(
    ("line", "command", "url"),
    [
        ("lock x -- sh --url other --help", "lock", "inherited"),
        ("--timeout 3 --url a --json get --url=b m k", "get", "b"),
        ("--config lock server", "server", "inherited"),
        ("lock --help", None, "inherited"),
        ("--url", None, ""),
    ],
)
def test_guess(line, command, url, monkeypatch):
    monkeypatch.setenv("FOLKMOOT_URL", "inherited")
    assert startup.guess(line.split()) == (command, url)


def test_commands_that_load_an_applications_code_exit_normally():
    def loads_machines(command):
        inner = getattr(command, "commands", {}).values()
        options = (name for one in command.params for name in one.opts)
        return "--machine" in options or any(map(loads_machines, inner))

    context = click.Context(app.program)
    found = {
        name for name in app.COMMANDS if loads_machines(app.program.get_command(context, name))
    }
    assert {"server", "log"} <= found <= startup.NOT_CLIENTS <= {*app.COMMANDS, "help"}


@pytest.mark.slow
def test_a_client_command_flushes_files_and_runs_exit_handlers(tmp_path):
    (tmp_path / "wrapper.py").write_text(
        "import atexit\n"
        "file = open('file', 'w')\n"
        "def write(): file.write('buffered')\n"
        "write()\n"
        "atexit.register(print, 'registered')\n"
    )
    program = "import wrapper; del wrapper; from folkmoot.cli import main; main()"
    command = [sys.executable, "-c", program, "counter", "c", "add", "--url", "shared://./data"]
    for count in (1, 2):
        done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, timeout=60)
        assert (done.stdout, done.stderr) == (f"{count}\nregistered\n", "")
        assert (tmp_path / "file").read_text() == "buffered"
        assert not Layout(f"{tmp_path}/data").has_server()
