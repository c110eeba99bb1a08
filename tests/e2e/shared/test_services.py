"""A background server in a systemd service, and commands while its server changes.

The control groups here are ordinary files. `make test-deploy` uses real services.
"""

import json
import os
import signal
import sys
from pathlib import Path

import pytest

import folkmoot.sync
from folkmoot.cli.app import run
from folkmoot.cli.common.server_questions import Conversation
from folkmoot.runtime.system import service_unit
from folkmoot.shared.termination import GRACE_S, Termination
from tests.support.polling import wait_until

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="needs Linux")

SERVICE = "system.slice/shop.service"
USER = "user.slice/user@1000.service"
JOIN = """
import os, pathlib
from folkmoot.runtime.system import service_unit
service_unit.ROOT = pathlib.Path(__file__).parent
def join():
    with open(os.environ["MEMBERS"], "a") as file:
        print(os.getpid(), file=file)
join()
os.register_at_fork(after_in_child=join)
"""
WORKER = """
import folkmoot.sync
with folkmoot.sync.open() as cluster:
    while True:
        print(cluster.counter("n").add(), flush=True)
        if input():
            break
input()
"""


def make_group(root, membership=f"0::/{SERVICE}", group=SERVICE, pids=()):
    members = root / "sys/fs/cgroup" / group / "cgroup.procs"
    for path, text in (root / "proc/self/cgroup", membership), (members, " ".join(map(str, pids))):
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(f"{text}\n")
    return members


@pytest.mark.parametrize(
    ("membership", "group", "is_service"),
    [
        (f"0::/{SERVICE}", SERVICE, True),
        (f"0::/{SERVICE}", f"unified/{SERVICE}", True),
        (f"2:cpu:/\n1:name=systemd:/{SERVICE}", f"systemd/{SERVICE}", True),
        (f"0::/{SERVICE}/delegated", f"{SERVICE}/delegated", True),
        (f"0::/{USER}/shop.service", f"{USER}/shop.service", True),
        (f"0::/{USER}/terminal.scope", f"{USER}/terminal.scope", False),
        ("0::/system.slice/containerd.service", "", False),  # a container with version 1 cgroups
        ("0::/", "", False),
        ("", "", False),
    ],
)
def test_only_a_service_delays_a_signal(tmp_path, monkeypatch, membership, group, is_service):
    monkeypatch.setattr(service_unit, "ROOT", tmp_path)
    make_group(tmp_path, membership, group, [os.getpid(), 7, 0])
    termination = Termination()
    assert not termination.reason_to_stop([], 0)
    termination.signalled("SIGTERM", 0)
    termination.signalled("SIGTERM", 1)
    assert bool(termination.reason_to_stop([7, 8], GRACE_S - 1)) != is_service
    assert termination.reason_to_stop([8, 0], 1)
    assert termination.reason_to_stop([7, 8], GRACE_S)


@pytest.mark.slow
@pytest.mark.parametrize("is_signalled", [True, False])
def test_a_server_exits_after_its_own_service_and_not_after_others(shared, tmp_path, is_signalled):
    members = make_group(tmp_path)
    (tmp_path / "sitecustomize.py").write_text(JOIN)
    worker = shared.start("-c", WORKER, PYTHONPATH=str(tmp_path), MEMBERS=str(members))
    assert worker.stdout.readline() == "1\n"
    server = shared.server_pid
    with shared.open() as other, other.lock("held") as held:
        if is_signalled:
            os.kill(server, signal.SIGTERM)
            wait_until(lambda: "SIGTERM" in Path(shared.layout.log).read_text())
        print(file=worker.stdin, flush=True)
        assert (worker.stdout.readline(), shared.server_pid) == ("2\n", server)
        print("close", file=worker.stdin, flush=True)
        if not is_signalled:
            worker.communicate("\n")
            members.write_text(str(server))
        wait_until(lambda: shared.server_pid != server)
        other.map("m").set("k", 1, fence=held)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("command", "question"),
    [
        ("snapshot save backup", "snapshot_read"),
        pytest.param("member ls", "status", marks=pytest.mark.rotating),
        pytest.param("status --sessions", "sessions", marks=pytest.mark.rotating),
        pytest.param("doctor", "queues", marks=pytest.mark.rotating),
        pytest.param("check --warning queue_dead=1", "queues", marks=pytest.mark.rotating),
    ],
)
def test_a_command_survives_a_change_of_server(shared, monkeypatch, capfd, command, question):
    send, killed = Conversation.send, []

    def kill_and_send(self, operation, *arguments):
        if operation == question and not killed:
            killed.append(shared.server_pid)
            os.kill(killed[0], signal.SIGKILL)
        send(self, operation, *arguments)

    monkeypatch.setattr(Conversation, "send", kill_and_send)
    monkeypatch.chdir(shared.path.parent)
    with shared.open() as cluster:
        cluster.queue("jobs").put(1)
        assert run(["--url", shared.url, "--json", *command.split()]) == 0
    assert killed
    assert "UNKNOWN" not in capfd.readouterr().out
    assert not list(Path().glob("*.partial"))


@pytest.mark.slow
@pytest.mark.rotating
def test_status_waits_for_the_next_server(shared, capfd):
    worker = shared.start("-c", WORKER)
    assert worker.stdout.readline() == "1\n"
    worker.send_signal(signal.SIGSTOP)
    os.kill(shared.server_pid, signal.SIGKILL)
    wait_until(lambda: not shared.layout.has_server())
    assert run(["--url", shared.url, "--timeout", "0.1", "status"]) == 69
    assert "have not started a server" in capfd.readouterr().err
    worker.send_signal(signal.SIGCONT)
    assert run(["--url", shared.url, "--timeout", "40", "status"]) == 0


@pytest.mark.slow
def test_doctor_warns_of_a_shared_directory_that_will_not_last(shared, monkeypatch, capfd):
    monkeypatch.setenv("TMPDIR", str(shared.path.parent))
    with shared.open() as cluster:
        cluster.wait_ready()
        monkeypatch.setattr("folkmoot.runtime.system.volumes.file_system", lambda path: "overlay")
        monkeypatch.setattr("folkmoot.cli.operate.doctor_host.median", lambda times_ms: 9000.0)
        assert run(["--url", shared.url, "--json", "doctor"]) == 0
    warned = {one["topic"] for one in json.loads(capfd.readouterr().out) if one["advice"]}
    assert {"location", "file system", "disk speed"} <= warned


@pytest.mark.slow
def test_a_call_says_why_no_server_can_start(shared, monkeypatch):
    config = folkmoot.ClientConfig(session_timeout_s=1)
    with folkmoot.sync.open(shared.url, config=config) as cluster, cluster.lock("held") as held:
        with monkeypatch.context() as patch:
            patch.setenv("PYTHONHASHSEED", "invalid")
            os.kill(shared.server_pid, signal.SIGKILL)
            with pytest.raises(folkmoot.Unavailable, match="PYTHONHASHSEED"):
                cluster.counter("n").get()
        cluster.wait_ready(30)
        assert (cluster.counter("n").add(), held.held) == (1, True)
