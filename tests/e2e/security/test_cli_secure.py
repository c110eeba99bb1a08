"""Every command that talks to servers does so over TLS."""

from __future__ import annotations

import subprocess
from collections.abc import Iterator
from pathlib import Path

import anyio
import pytest

from folkmoot.cli import app
from folkmoot.cli.common.exits import ExitCode
from folkmoot.cli.common.members import ask
from folkmoot.cli.local.processes import TLS_VARIABLE, LocalCluster, plan
from tests.support.cli.secure import run, running
from tests.support.servers import ready_cluster

LINES = [
    "set m k v; get m k; keys m; items m; watch m --initial --count 1; ls; inspect m; del m k",
    "counter c add 1; resource delete c; pub t hello; group g; registry r; latch l set 1",
    "lock x -- true; explain x; locks; semaphore s -n 1 -- true; elect e --once -- true",
    "queue put q job; queue work q --once -- true; bench --seconds 0.1 --tasks 1",
    "access ls; token ls; upgrade finish; limiter take mails rate=10",
    "set emptied k v; clear emptied; lease create --ttl 1; lease ls",
    "add tags red --kind set; codec tags; export tags; ids i next; value v set one",
    "counter bounded add 1; configure bounded bounds=0,9",
    "status --sessions; leader show; leader transfer; member ls; drain 3; drain 3 --undo",
]


@pytest.fixture(scope="module")
def cluster() -> Iterator[LocalCluster]:
    with ready_cluster(tls=True) as found:
        yield found


def first_line(process: subprocess.Popen[str]) -> str:
    assert process.stdout is not None
    return str(process.stdout.readline())


def test_every_network_command_has_a_test_with_tls() -> None:
    tried = {line.split()[0] for lines in LINES for line in lines.split(";")}
    below = {"sub", "cron", "unlock", "up", "server", "snapshot", "recover", "keyring", "session"}
    below |= {"import", "schedule"}
    below |= {"check"}  # in test_monitoring.py
    below |= {"doctor", "debug"}  # in test_doctor.py
    below |= {"gateway"}  # in tests/e2e/gateway/test_processes.py
    local = {"demo", "console", "log", "certs", "config", "completion", "version"}
    assert not app.COMMANDS.keys() - tried - below - local, "add it to LINES"


@pytest.mark.parametrize("lines", LINES, ids=lambda lines: lines.split()[0])
@pytest.mark.rotating
def test_short_commands_work_over_tls(cluster: LocalCluster, lines: str) -> None:
    for line in lines.split(";"):
        run(cluster.url, line)


@pytest.mark.rotating
def test_long_running_commands_work_over_tls(cluster: LocalCluster) -> None:
    url = cluster.url
    with running(url, "sub", "news", "--count", "1") as process:
        while process.poll() is None:
            run(url, "pub news hello")
        assert "hello" in first_line(process)
    with running(url, "lock", "held", "--", "sh", "-c", "echo in; exec sleep 30") as process:
        assert first_line(process) == "in\n"
        run(url, "unlock held")
    with running(url, "cron", "job", "* * * * * *", "--", "echo", "due") as process:
        assert first_line(process) == "due\n"
        run(url, "schedule pause job")
    with running(url, "up", "--add") as process:
        assert "is a member" in first_line(process)
        run(url, "member demote 4")
        run(url, "member promote 4")


def test_no_command_falls_back_to_plain_text(cluster: LocalCluster, tmp_path: Path) -> None:
    server, without = (
        f"server --data-dir {tmp_path} --member 1=192.0.2.1:1,192.0.2.1:2",
        {TLS_VARIABLE: ""},
    )
    for line, code, said in [
        ("status", ExitCode.USAGE, "needs a certificate"),
        (f"{server} --join {cluster.url}", ExitCode.USAGE, "pass --tls DIR"),
        (f"{server} --create", ExitCode.CANNOT_START, "tls.insecure = true"),
        (f"{server} --create --insecure", ExitCode.CANNOT_START, "WARNING TLS is not configured"),
    ]:
        assert said in run(cluster.url, line, code, **without)


async def certificates_are_known(cluster: LocalCluster) -> None:
    with anyio.fail_after(10):
        while True:
            found = (await ask(cluster.addresses[0], "status", timeout_s=5))["configuration"]
            if found["index"] and found["committed"]:
                return
            await anyio.sleep(0.05)


@pytest.mark.rotating
def test_restore_and_recover(tmp_path: Path) -> None:
    (place,) = plan(1, 0)
    address = f"--address {place.peer_address},{place.client_address}"
    url = f"folkmoots://{place.client_address}"
    with ready_cluster(tls=True) as old:
        anyio.run(certificates_are_known, old)
        run(old.url, "set m k kept")
        run(old.url, f"snapshot save {tmp_path}/backup")
        old.kill()
        restore = f"snapshot restore {tmp_path}/backup --no-successor --data-dir {tmp_path}/data"
        run(url, f"{restore} {address}")
        recover = (
            f"recover {old.directory}/node-1 --force-new-cluster --no-successor --yes {address}"
        )
        assert "a certificate is required" in run(
            url, recover, ExitCode.USAGE, FOLKMOOT_TLS_DIRECTORY=""
        )
        run(url, recover)
        for data in tmp_path / "data", old.directory / "node-1":
            server = f"server --data-dir {data} {address} --tls {old.directory}/certs/node-2"
            with running(url, *server.split()):
                assert "kept" in run(url, "get m k")


def test_keyring_status(cluster: LocalCluster, tmp_path: Path) -> None:
    run(cluster.url, f"keyring init {tmp_path}/keys")
    assert "plain" in run(cluster.url, f"keyring status {tmp_path}/keys", ExitCode.REFUSED)


def test_session(cluster: LocalCluster) -> None:
    for verb in "show", "end":
        assert "no session 999999999" in run(cluster.url, f"session {verb} 999999999", 1)


def test_import(cluster, tmp_path):
    (tmp_path / "flags.json").write_text('{"colour": "red"}')
    run(cluster.url, f"import {tmp_path}/flags.json --into flags")
    assert "red" in run(cluster.url, "get flags colour")
