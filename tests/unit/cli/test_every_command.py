"""Every command, against a cluster of an unexpected name and against a server that is joining."""

import os
from pathlib import Path

import click
import pytest
from anyio.from_thread import start_blocking_portal

from folkmoot import Node, NodeConfig
from folkmoot.cli import app
from folkmoot.cli.common import members
from folkmoot.cli.common.options import Options
from folkmoot.cli.local.processes import free_ports
from folkmoot.core.config import JoinConfig
from folkmoot.server.reports.members import merge
from tests.support.cli.fakes import MEMBERS, answer, view
from tests.support.cli.runner import cli

CHANGES_WITHOUT_A_SESSION = [
    "drain 1",
    "drain 1 --if-safe",
    "drain 1 --undo",
    "leader transfer",
    "leader transfer 1",
    "member add 127.0.0.1:1,127.0.0.1:2",
    "member demote 1",
    "member promote 1",
    "member remove 1",
    "member replace 1 2",
    "upgrade finish --yes",
]
READS_WITHOUT_A_SESSION = {  # with the exit code at a server that is joining
    "check": 2,
    "check --warning queue_ready=1": 2,
    "debug report.json": 0,
    "doctor": 0,
    "keyring status cluster.keys": 1,
    "leader show": 69,
    "lease show 1": 69,
    "member ls": 69,
    "member wait 1": 69,
    "session show 1": 69,
    "snapshot save backup": 69,
    "status": 69,
    "status --sessions": 69,
}
OPENS_A_SESSION = [
    *(
        "access allow a m read",
        "access deny a m --for-later",
        "access ls",
        "access off",
        "access on",
    ),
    *("access quota a", "access remove a m", "access test a m read", "add s a", "bench"),
    *("clear m", "codec m", "configure m", "counter n add", "cron c @daily true", "del m k"),
    *("elect e true", "explain m", "export --all", "get m k", "group g", "ids i next"),
    *("import data.env --into m", "inspect m", "items m", "keys m", "latch l down"),
    *("lease create --ttl 5", "lease list", "lease ls", "lease renew lease-id"),
    *("lease revoke 1", "lock l true", "locks", "ls", "pub t a", "queue cancel q 1"),
    *("queue dead q", "queue delayed q", "queue next q", "queue put q a"),
    *("limiter take r rate=1", "queue pause q", "queue result q 1", "queue resume q"),
    *("schedule pause s", "schedule resume s", "schedule run s", "schedule status s"),
    *("queue revoke q 1 --fail", "queue running q", "queue status q", "queue work q -- true"),
    *("registry r", "resource delete m", "resource list", "semaphore s --permits 1 true"),
    *("session end 1", "set m k v", "sub t", "token ls", "token revoke a", "unlock l"),
    *("value v set a", "watch m"),
]
USES_ONLY_FILES = [
    *("certs init", "certs issue", "certs show", "completion", "config show"),
    *("config validate", "keyring init", "keyring rotate", "keyring show", "log check"),
    *("log inspect", "log messages", "log quarantine", "log replay", "log verify", "recover"),
    *("snapshot inspect", "snapshot restore", "version"),
]
OTHERS = [
    *("demo", "server", "up"),  # they run servers
    *("gateway", "token issue"),  # they open sessions, but need an HTTP caller or TLS
    "console",  # see e2e/shared/test_console.py
]


def commands(group, path=()):
    for name in group.list_commands(None):
        command = group.get_command(None, name)
        if isinstance(command, click.Group):
            yield from commands(command, (*path, name))
        else:
            yield " ".join((*path, name))


@pytest.fixture(autouse=True)
def _files(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "data.env").write_text("K=v\n")
    cli("keyring init cluster.keys")


@pytest.fixture
def requests(server_url, monkeypatch):
    """Expect another cluster name than the server's, and list the admin requests that are sent."""
    sent, ask = [], members.ask

    def recording(address, operation, *arguments, **options):
        sent.append(operation)
        return ask(address, operation, *arguments, **options)

    monkeypatch.setattr(members, "ask", recording)
    monkeypatch.setenv("FOLKMOOT_CLIENT_CLUSTER", "staging")
    return sent


@pytest.mark.heavy
def test_every_command_is_in_a_table():
    """A new command that changes a cluster without a session must call `check_cluster_name`."""
    lines = [*CHANGES_WITHOUT_A_SESSION, *READS_WITHOUT_A_SESSION, *OPENS_A_SESSION]
    lines += [*USES_ONLY_FILES, *OTHERS]
    listed = {" ".join(line.split()[:length]) for line in lines for length in (1, 2)}
    assert [name for name in commands(app.program) if name not in listed] == []


@pytest.mark.heavy
@pytest.mark.parametrize("line", [*CHANGES_WITHOUT_A_SESSION, *OPENS_A_SESSION])
def test_a_cluster_of_another_name_is_refused(line, server_url, requests):
    error = cli(line, 76, url=server_url).err
    assert "belongs to cluster 'default', but client.cluster is 'staging'" in error
    assert {*requests} <= {"status"}


@pytest.mark.heavy
@pytest.mark.parametrize("line", sorted({*READS_WITHOUT_A_SESSION} - {"member wait 1"}))
def test_a_read_without_a_session_ignores_the_name(line, server_url, requests):
    done = cli(line, None, url=server_url)
    assert done.code in (0, 1, 2)  # `check` reports a slow disk
    assert "client.cluster" not in done.text


@pytest.mark.skipif(not Path("/dev/fd").is_dir(), reason="needs /dev/fd")
def test_the_name_can_come_from_a_pipe(server_url):
    reader, writer = os.pipe()
    with open(reader, "rb"):
        with open(writer, "w") as pipe:
            pipe.write('[client]\ncluster = "staging"\n')
        cli(f"--config /dev/fd/{reader} drain 1 --undo", 76, url=server_url)


@pytest.mark.parametrize("expected", ["", "default"])
@pytest.mark.parametrize("line", ["drain 1 --undo", "leader transfer 1", "upgrade finish --yes"])
def test_the_expected_cluster_can_be_changed(line, expected, server_url, monkeypatch):
    monkeypatch.setenv("FOLKMOOT_CLIENT_CLUSTER", expected)
    cli(line, url=server_url)


@pytest.mark.parametrize("names", [["default", "orders"], ["", "orders"], [None, None]])
def test_members_that_report_no_name_or_different_names_are_accepted(names, monkeypatch):
    """An early release did not store the name, so a member may have it only in its settings."""
    monkeypatch.setenv("FOLKMOOT_CLIENT_CLUSTER", "orders")
    answers = [answer(1, "leader", 2), answer(2, "follower", 2)]
    for status, name in zip(answers, names, strict=True):
        del status["cluster"]
        status.update({} if name is None else {"cluster": name})
    assert members.check_cluster_name(Options(), view(*answers)) is None


@pytest.fixture(scope="module")
def joining_url(server_url):
    """A server that was admitted, but that gets no data because the leader cannot reach it."""
    client, peer, elsewhere = (f"127.0.0.1:{port}" for port in free_ports(3))
    join = JoinConfig(addresses=server_url.removeprefix("folkmoot://"))
    config = NodeConfig(client_address=client, peer_address=peer, peer_listen=elsewhere, join=join)
    with start_blocking_portal() as portal, portal.wrap_async_context_manager(Node(config)):
        yield f"folkmoot://{client}"


@pytest.mark.heavy
@pytest.mark.parametrize("line", [*READS_WITHOUT_A_SESSION, *CHANGES_WITHOUT_A_SESSION])
def test_a_joining_server_says_that_it_is_joining(line, joining_url):
    code = READS_WITHOUT_A_SESSION.get(line, 69)
    done = cli(f"{line} --timeout 0.01", code, url=joining_url)
    text = Path("report.json").read_text() if line.startswith("debug") else done.text
    assert "member 2 is still joining" in text
    assert "no leader" not in text


@pytest.mark.parametrize(
    ("status", "joining"),
    [({"members": []}, 2), ({"members": [], "cluster_id": ""}, 0), ({"members": MEMBERS}, 0)],
)
def test_only_an_admitted_server_without_members_is_joining(status, joining):
    status = answer(2, "follower", 0) | status
    assert merge(status["members"], [("c:2", status)]).joining == joining
