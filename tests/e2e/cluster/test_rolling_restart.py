"""The steps of a rolling restart: `server --check`, `drain --if-safe`, systemd, `member wait`."""

import os
import socket
import subprocess
import sys
import tempfile
from functools import partial
from pathlib import Path

import anyio
import pytest

from folkmoot.cli import app
from folkmoot.cli.local.processes import local_cluster
from folkmoot.cli.operate import member
from folkmoot.settings import certificates
from tests.support.cli.runner import cli
from tests.support.cli.secure import PROGRAM, run

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="needs Linux")


def check(line, code=0):
    return cli(["server", "--check", *line.split()], code).text


@pytest.mark.parametrize("starts", [True, False])
def test_systemd_is_notified_without_a_leader_but_not_before_the_server_listens(starts):
    with (
        local_cluster(port=0) as cluster,
        socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as manager,
        socket.socket() as port,
    ):
        name = f"{'@' * starts}{cluster.directory}/notify"
        manager.bind(name.replace("@", "\0"))
        manager.settimeout(60)
        address = "127.0.0.1", int(cluster.addresses[0].rpartition(":")[2])
        if not starts:
            port.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            port.bind(address)
            port.listen()
        command = [*PROGRAM, *cluster.server(1).arguments]
        with subprocess.Popen(command, env=os.environ | {"NOTIFY_SOCKET": name}) as server:
            try:
                assert manager.recv(4096).startswith(b"STATUS=recovering")
                message = manager.recv(4096).decode()
                assert message.startswith("READY=1\n") == starts
                if starts:
                    port.connect(address)
                    server.terminate()
                else:
                    assert cluster.addresses[0] in message
                assert server.wait(60) == (0 if starts else 73)
            finally:
                server.kill()


@pytest.mark.rotating
def test_each_mistake_stops_the_restart_and_names_its_cause(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(member, "HEALTHY_FOR_S", 0)
    certificates.make_authority(Path("other"), "test")
    certificates.issue(Path("other"), "node", "1")
    with local_cluster(port=0, tls=True) as cluster:
        do, certs = partial(run, cluster.url), cluster.directory / "certs"
        config = f"--config {cluster.server(1).config_path} --tls {certs}/node-1 --timeout 30"
        do("keyring init right.keys")
        do("keyring init wrong.keys")
        monkeypatch.setenv("FOLKMOOT_STORAGE_KEYRING", str(tmp_path / "right.keys"))
        assert "no other member responded" in check(config)
        assert not (cluster.directory / "node-1").exists()
        cluster.start()
        anyio.run(cluster.wait_ready, 60)
        for node in 1, 2, 3:
            do(f"member wait {node}")
        for options, code, cause in [
            ("", 0, "is valid\n"),
            ("--set raft.election_timout_s=1", 2, "election_timout_s"),
            ("--machine missing:Machine", 2, "missing"),
            ("--set storage.keyring=wrong.keys", 73, "wrong.keys has only"),
            ("--set storage.keyring=absent.keys", 73, "absent.keys cannot be read"),
            ("--tls absent", 73, "missing file"),
            ("--tls other/node-1", 73, "not signed by an authority"),
            ("--data-dir new", 73, "the cluster already exists"),
            ("--node-id 2", 73, "belongs to member 1"),
            ("--cluster other", 73, "not 'other'"),
            (f"--set admin.listen={cluster.addresses[0]}", 73, "given twice"),
        ]:
            assert cause in check(f"{config} {options}", code)

        do("drain 3 --if-safe", 77, FOLKMOOT_TLS_DIRECTORY=f"{certs}/node-1")
        assert "is drained" in do("drain 3 --if-safe --timeout 30")
        assert "drained" in do("member wait 3 --timeout 0.1", 69)
        assert "member 3 is drained" in do("drain 1 --if-safe --timeout 30", 69)
        cluster.server(3).kill()
        assert "member 3 is down" in do("drain 1 --if-safe --timeout 30", 69)
        assert "down" in do("member wait 3 --timeout 0.1", 69)
        check(config)
        do("member wait 1")
        assert "is down: it may be stopped" in do("drain 3 --if-safe --timeout 30")
        do("member wait 9", 2)
        cluster.server(2).kill()
        assert "start it without draining" in do("drain 3 --if-safe --timeout 30", 69)


@pytest.mark.skipif(sys.platform != "linux" or os.geteuid() != 0, reason="needs root")
def test_the_advised_command_repairs_a_wrong_owner(monkeypatch):
    def as_server(code):
        os.setresgid(7400, 7400, 0)
        os.setresuid(7400, 7400, 0)
        try:
            return check(line, code)
        finally:
            os.setresuid(0, 0, 0)
            os.setresgid(0, 0, 0)

    line = "--data-dir data --tls certs/node-1 --set storage.keyring=keys"
    line += " --set client_listen=127.0.0.1:1025 --set peer_listen=127.0.0.1:1026"
    with tempfile.TemporaryDirectory() as folder, monkeypatch.context() as patch:
        patch.chdir(folder)
        certificates.make_authority(Path("certs"), "test")
        certificates.issue(Path("certs"), "node", "1")
        app.run(["keyring", "init", "keys"])
        Path("data").mkdir(0o700)
        Path("data/LOCK").touch(0o600)
        check(line)  # as root, which may import everything
        subprocess.run(["chown", "-R", "7400:7400", "."], check=True)
        for name in "keys", "certs/node-1/tls.key", "data", "data/LOCK":
            os.chown(name, 0, 0)
            error = as_server(73)
            assert f"{name} belongs to uid 0" in error
            subprocess.run(["sh", "-c", error.split("`")[1]], check=True)
            as_server(0)


@pytest.fixture(scope="module")
def sole_server():
    with local_cluster(nodes=1, port=0, tls=True) as cluster:
        certificates.issue(cluster.directory / "certs", "node", "2")
        certificates.make_authority(cluster.directory / "other", "test")
        certificates.issue(cluster.directory / "other", "node", "1")
        cluster.start()
        anyio.run(cluster.wait_ready, 60)
        yield cluster


@pytest.mark.parametrize(
    ("options", "code", "cause"),
    [
        ("", 0, "is valid\n"),
        ("--set admin.listen=127.0.0.2:{port}", 0, "is valid\n"),
        ("--set admin.listen=127.0.0.1:{taken}", 73, "already in use"),
        ("--set admin.listen=0.0.0.0:{port}", 73, "given twice"),
        ("--node-id 2 --member 2=127.0.0.2:{port},127.0.0.1:{port}", 73, "belongs to member 1"),
        ("--data-dir new --reader", 73, "need --join"),
        ("--tls certs/node-2", 73, "Use the certificate of node/1"),
        ("--tls other/node-1", 73, "not signed by an authority"),
    ],
)
def test_check_of_a_running_sole_server(sole_server, options, code, cause, monkeypatch):
    monkeypatch.chdir(sole_server.directory)
    port = sole_server.addresses[0].rpartition(":")[2]
    with socket.create_server(("127.0.0.1", 0)) as other:
        options = options.format(port=port, taken=other.getsockname()[1])
        line = f"--config node-1.toml --tls certs/node-1 --timeout 30 {options}"
        assert cause in check(line, code)


def test_a_relative_tls_directory_follows_the_working_directory(sole_server, tmp_path, monkeypatch):
    certificates.make_authority(tmp_path / "certs", "test")
    certificates.issue(tmp_path / "certs", "node", "1")
    line = f"--config {sole_server.server(1).config_path} --tls certs/node-1 --timeout 30"
    for directory, code in (sole_server.directory, 0), (tmp_path, 73):
        monkeypatch.chdir(directory)
        check(line, code)


def test_a_sole_server_is_not_told_to_restore_others(sole_server):
    assert "needs downtime" in run(sole_server.url, "drain 1 --if-safe --timeout 30", 69)
