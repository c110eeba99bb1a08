"""The command line on a shared directory, and the steps from there to a cluster."""

import json
import os
import re
import shlex
import shutil
import signal
import subprocess
import sys

import anyio
import pytest

import folkmoot.sync
from folkmoot.cli.app import run
from folkmoot.cli.local.processes import free_ports
from folkmoot.cli.storage.log import is_running
from folkmoot.shared.control import query
from tests import ROOT
from tests.support.cli.runner import cli
from tests.support.polling import wait_until
from tests.support.shared import standalone


@pytest.mark.parametrize(
    "command",
    ["status", "ls", "get m k", "counter n", "latch l", "member ls", "queue next q", "console"],
)
def test_reading_creates_no_directory(shared, capfd, command):
    assert run(["--url", shared.url, *command.split()]) != 0
    assert "no Folkmoot data directory" in capfd.readouterr().err
    assert not shared.path.exists()


@pytest.mark.slow
def test_commands_start_a_server_and_status_lists_processes(shared):
    assert shared.cli("counter", "n", "add") == (0, "1\n")
    assert shared.cli("snapshot", "save", "backup")[0] == 0
    assert not shared.layout.has_server()
    code, output = shared.cli("status")
    assert (code, "no server is running" in output, "folkmoot up" in output) == (69, True, False)
    with shared.open(name="web") as cluster:
        assert cluster.counter("n").get() == 1
        status = json.loads(shared.cli("--json", "status")[1])["shared"]
        assert status["pid"] == shared.server_pid
        assert [client["name"] for client in status["clients"]] == ["web"]


@pytest.mark.skipif(sys.platform == "win32", reason="needs a POSIX shell")
def test_a_command_with_two_closed_streams_starts_the_server(shared):
    assert shared.cli("counter", "n", "add") == (0, "1\n")
    command = [sys.executable, "-m", "folkmoot", "--url", shared.url, "counter", "n", "add"]
    done = subprocess.run(["sh", "-c", '"$@" <&- >&-', "sh", *command], stderr=subprocess.PIPE)
    assert (done.returncode, done.stderr) == (0, b"")
    assert shared.cli("counter", "n") == (0, "2\n")


@pytest.mark.slow
def test_a_restore_by_url_names_the_options_that_work(shared, tmp_path, capfd):
    backup = str(tmp_path / "backup")
    with shared.open() as cluster:
        cluster.counter("n").add(7)
        assert run(["--url", shared.url, "snapshot", "save", backup]) == 0
    shared.path.rename(tmp_path / "old")
    restore = ["--url", shared.url, "snapshot", "restore", "--no-successor", backup]
    assert run(restore) != 0
    advice = re.search(r"pass (--embedded .*')", capfd.readouterr().err)[1]
    assert run([*restore, *shlex.split(advice)]) == 0
    with folkmoot.sync.open(shared.path) as cluster:
        assert cluster.counter("n").get() == 7


@pytest.mark.slow
def test_unlock_prints_a_sentence_only_on_a_terminal(shared, capsys, monkeypatch):
    with shared.open() as cluster:
        for name, expected in ("a", "{}\n"), ("b", "released 'b' (fencing token {})\n"):
            held = cluster.lock(name).acquire()
            assert run(["--url", shared.url, "unlock", name]) == 0
            assert capsys.readouterr().out == expected.format(held.token)
            monkeypatch.setattr(sys.stdout, "isatty", lambda: True)


@pytest.mark.slow
def test_an_operators_server_takes_over_and_outlives_its_clients(shared):
    address, command = standalone(shared)
    with shared.open() as local, local.lock("l").hold() as held:
        server = shared.start("-m", "folkmoot", *command)
        wait_until(lambda: shared.server_pid == server.pid)
        local.map("m").set("k", 1, fence=held)
    assert not anyio.run(query, shared.layout).stopping
    assert f"pid {server.pid}" in shared.cli(*standalone(shared)[1])[1]
    with folkmoot.sync.open(f"folkmoot://{address}") as remote:
        assert remote.map("m").get("k", timeout=30) == 1
    with shared.open() as local, local.lock("l").hold() as held:
        server.terminate()
        assert server.wait(30) == 0
        local.map("m").set("k", 2, fence=held)


@pytest.mark.slow
def test_the_documented_steps_to_three_machines(shared):
    with shared.open() as cluster:
        cluster.counter("n").add(7)
    page = (ROOT / "docs/growing.md").read_text().replace("\\\n", "")
    addresses = set(re.findall(r"10\.0\.0\.\d:\d+", page))
    for address, port in zip(addresses, free_ports(len(addresses)), strict=True):
        page = page.replace(address, f"127.0.0.1:{port}")
    page = page.replace("./data", shlex.quote(str(shared.path)))
    servers, variables = [], dict(re.findall(r"export (\w+)=(\S+)", page))
    for line in re.findall(r"^ *folkmoot (.*)", page, re.MULTILINE):
        words = shlex.split(line, comments=True)
        if words[0] == "server":
            servers.append(shared.start("-m", "folkmoot", *words))
        elif words == ["status"]:
            wait_until(lambda: shared.cli("status", **variables)[1].count("follower") == 2)
        else:
            assert shared.cli(*words)[0] == 0, line
    servers[0].terminate()
    servers[0].wait()
    url = variables["FOLKMOOT_URL"]
    tls = shared.path.parent / variables["FOLKMOOT_TLS_DIRECTORY"]
    with folkmoot.sync.open(url, tls=tls) as cluster:
        assert cluster.counter("n").add(1, timeout=30) == 8
    with pytest.raises(folkmoot.ConfigError, match="other members"):
        shared.open().start()
    assert "pass its --address" in shared.cli(*standalone(shared)[1])[1]


def test_an_exited_server_is_not_running_before_init_reaps_it(shared):
    child = shared.start("-c", "input()")
    assert is_running(child.pid)
    child.kill()
    os.waitid(os.P_PID, child.pid, os.WEXITED | os.WNOWAIT)
    assert not is_running(child.pid)


@pytest.mark.slow
def test_up_cannot_add_a_member_to_a_background_server(shared):
    assert "folkmoot server --data-dir" in shared.cli("up", "--add")[1]


def stored_keys(cluster):
    return list(cluster.status()["storage"]["bytes_by_key"])


@pytest.mark.slow
@pytest.mark.parametrize("command", ["doctor", "ls"])  # without and with a session
def test_inspecting_does_not_encrypt_a_directory(shared, tmp_path, monkeypatch, command):
    def inspect():
        with monkeypatch.context() as patch:
            patch.setenv("FOLKMOOT_STORAGE_KEYRING", keys)
            assert cli(command, None, url=shared.url).code in (0, 1)  # `doctor` may warn

    cli(["keyring", "init", keys := str(tmp_path / "keys")])
    with shared.open() as cluster:
        cluster.counter("n").add()
        server = shared.server_pid
        inspect()
        assert shared.server_pid == server
    inspect()
    with shared.open() as cluster:
        assert stored_keys(cluster) == ["plain"]


@pytest.mark.slow
def test_a_key_is_rotated_by_the_documented_steps_and_not_by_inspecting(
    shared, tmp_path, monkeypatch
):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("FOLKMOOT_STORAGE_KEYRING", "keys")
    old = json.loads(cli("keyring init keys --json").out)["key"]
    cli("set m k 1 --type text", url=shared.url)
    shutil.copy("keys", "rotated")
    new = json.loads(cli("keyring rotate rotated --json").out)["key"]
    with monkeypatch.context() as patch:
        patch.setenv("FOLKMOOT_STORAGE_KEYRING", "rotated")
        assert cli("get m k", url=shared.url).out == "1\n"
    with shared.open() as cluster:
        assert stored_keys(cluster) == [old]
        shutil.copy("rotated", "keys")
        os.kill(shared.server_pid, signal.SIGTERM)
        cli("keyring status keys --wait", url=shared.url)
        assert (cluster.map("m").get("k"), stored_keys(cluster)) == ("1", [new])
