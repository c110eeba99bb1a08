"""Machines that hang in the processes that Folkmoot owns."""

import os
import re
import signal
import time
from contextlib import suppress
from pathlib import Path

import anyio
import pytest

import folkmoot
import folkmoot.sync
from folkmoot.server.outcomes import check
from folkmoot.shared.layout import Layout
from tests import ROOT
from tests.support.cli.program import run
from tests.support.hanging import Hanging, set_hang
from tests.support.polling import wait_until
from tests.support.servers import ready_cluster

pytestmark = pytest.mark.slow
rotating = pytest.mark.rotating

MACHINE = "tests.support.hanging:Hanging"
LIMIT = "FOLKMOOT_MACHINE_TIMEOUT_S"
PATIENT = folkmoot.ClientConfig(session_timeout_s=60)


@pytest.fixture(autouse=True)
def _hangs(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("HANGS", str(tmp_path))
    monkeypatch.setenv("PYTHONPATH", str(ROOT))
    monkeypatch.setenv(LIMIT, "1")
    yield
    if Layout("data").has_server():
        with suppress(ProcessLookupError):
            os.kill(server_pid(), signal.SIGKILL)


def shared(config=PATIENT):
    return folkmoot.sync.open("shared://./data", machines=[Hanging], config=config)


def server_pid():
    return int(Path("data/LOCK").read_text().split()[1])


def server_log():
    return Path(Layout("data").log).read_text()


def add(cluster, count, timeout=40):
    return cluster.resource(Hanging, "total").command("add", count, timeout=timeout)


def get(cluster):
    return cluster.resource(Hanging, "total").query("get", timeout=40)[0]


def rescued(cluster, directory):
    """Run the command from the broken resource's error, and return the total that it saves."""
    with pytest.raises(folkmoot.ResourceBroken, match="MachineTimeout") as caught:
        get(cluster)
    save = re.search(r"snapshot save .* --before \d+", str(caught.value))[0]
    restore = "snapshot restore rescue.fm --no-successor --embedded --data-dir rescued"
    for line in save.replace("DIR", str(directory)), restore:
        done = run(*line.split(), "--machine", MACHINE)
        assert done.returncode == 0, done.stderr
    with folkmoot.sync.open("./rescued", machines=[Hanging]) as copy:
        return get(copy)


def test_a_background_server_loses_one_resource():
    with shared() as cluster, cluster.lock("bystander") as grant:
        add(cluster, 1)
        set_hang("add2", "regex")
        with pytest.raises(folkmoot.ResourceBroken):
            add(cluster, 2)
        cluster.map("reports").set("done", True, fence=grant)
    with shared() as cluster:  # the next start skips the call
        assert rescued(cluster, "data") == 1


@rotating
@pytest.mark.parametrize("lifetime", ["heartbeat", "process"])
@pytest.mark.parametrize("place", ["get", "constructor"])
def test_a_call_that_outlasts_its_connection_is_not_repeated_forever(monkeypatch, place, lifetime):
    monkeypatch.setenv(LIMIT, "5")
    with shared(folkmoot.ClientConfig(session_timeout_s=2, session_lifetime=lifetime)) as cluster:
        add(cluster, 1)
        set_hang(place, "sleep")
        other = cluster.resource(Hanging, "other")
        with pytest.raises(folkmoot.FolkmootError, match=r"MachineTimeout|session"):
            get(cluster) if place == "get" else other.command("add", 1, timeout=30)
        assert add(cluster, 1) == 2
    assert server_log().count("It will be interrupted after 5 s") == 1
    assert "time.sleep(1000)" in server_log()


@rotating
def test_a_pause_does_not_count(monkeypatch):
    monkeypatch.setenv(LIMIT, "3")
    with shared() as cluster:
        add(cluster, 1)
        set_hang("add2", "pauses")
        with pytest.raises(folkmoot.OutcomeUnknown):
            add(cluster, 2, timeout=6)
        os.kill(server_pid(), signal.SIGCONT)
        assert get(cluster) == 3


@rotating
@pytest.mark.timeout(240)
@pytest.mark.parametrize("how", ["native", "native_with_gil"])
def test_a_background_server_that_cannot_be_interrupted_exits(how):
    with shared(folkmoot.ClientConfig(session_lifetime="process")) as cluster:
        add(cluster, 1)
        first = server_pid()
        set_hang(f"add2-{first}", how)
        assert add(cluster, 2, timeout=200) == 3
        assert server_pid() != first
    assert f" in {how}\n" in server_log()


@rotating
def test_a_hung_snapshot_does_not_outlive_its_application():
    with shared(folkmoot.ClientConfig(session_timeout_s=2)) as cluster:
        add(cluster, 1)
        set_hang(f"snapshot-{server_pid()}", "sleep")
        run("--url", "shared://./data", "--timeout", "3", "snapshot", "save", "backup.fm")
        wait_until(lambda: "Hanging.snapshot has not returned" in server_log())
        time.sleep(4)
        assert "exits" not in server_log()
    wait_until(lambda: not Layout("data").has_server())
    with shared() as cluster:
        assert get(cluster) == 1


@rotating
def test_an_invalid_limit_is_an_error(monkeypatch):
    monkeypatch.setenv(LIMIT, "-1")
    with pytest.raises(folkmoot.ConfigError, match="machine_timeout_s"), shared() as cluster:
        get(cluster)


@rotating
def test_log_check_reports_a_hang(monkeypatch):
    real = check.fingerprint_of  # the store is written as if by other code
    monkeypatch.setattr(check, "fingerprint_of", lambda kind: dict.fromkeys(real(kind), b"other"))
    with folkmoot.sync.open("./data", machines=[Hanging]) as cluster:
        add(cluster, 2)
    set_hang("add2", "sleep")
    done = run("log", "check", "data", "--machine", MACHINE)
    assert done.returncode == 70
    assert "Hanging.add has not returned after 1 s" in " ".join((done.stdout + done.stderr).split())


@pytest.fixture
def members(tmp_path):
    """Yield a client of the leader, the leader and the two followers. The total is 1."""
    with ready_cluster(data=str(tmp_path / "cluster"), machines=[MACHINE]) as servers:
        leader = servers.server(anyio.run(servers.wait_ready, 30))
        with connect(leader) as cluster:
            add(cluster, 1)
            yield cluster, leader, *(one for one in servers.servers if one is not leader)


def connect(server):
    return folkmoot.sync.open(f"folkmoot://{server.member.client_address}", config=PATIENT)


def directory_of(server):
    return server.directory / f"node-{server.node_id}"


def wait_for_exit(server, text):
    assert server.process.wait(40) == 70
    assert text in " ".join(server.log_path.read_text().split())


@rotating
def test_a_hang_on_every_member(members):
    cluster, *servers = members
    set_hang("add2", "sleep")
    with pytest.raises(folkmoot.ResourceBroken):
        add(cluster, 2)
    wait_until(lambda: all("is broken" in one.log_path.read_text() for one in servers))
    assert cluster.counter("other").add() == 1
    assert rescued(cluster, directory_of(servers[0])) == 1
    assert all(one.running for one in servers)


@rotating
def test_a_hang_on_a_minority_stops_only_that_member(members):
    cluster, _, slow, other = members
    set_hang(f"add2-{slow.pid}", "sleep")
    assert add(cluster, 2) == 3
    wait_for_exit(slow, "took too long only here")
    slow.start()
    other.kill()
    assert add(cluster, 1) == 4


@rotating
def test_a_rescue_includes_what_an_outvoted_member_acknowledged(members):
    cluster, fast, *slow = members
    for server in slow:
        set_hang(f"add2-{server.pid}", "sleep")
    assert add(cluster, 2) == 3
    wait_for_exit(fast, "A rescue will include")
    fast.start()
    slow[1].kill()
    assert cluster.counter("other").add(timeout=40) == 1
    assert rescued(cluster, directory_of(slow[0])) == 3


@rotating
def test_a_rescue_includes_what_was_acknowledged_before_a_power_cut(members):
    cluster, *servers = members
    assert [add(cluster, 2), add(cluster, 4)] == [3, 7]
    for server in servers:
        server.kill()
        for unsynced in "outcomes", "applied":
            (directory_of(server) / unsynced).unlink(missing_ok=True)
    set_hang("add2", "sleep")
    for server in servers:
        server.start()
    wait_until(lambda: all("is broken" in one.log_path.read_text() for one in servers))
    for server in servers:  # a member forwards its report before its clients' commands
        with connect(server) as client:
            client.counter("other").add(timeout=40)
    set_hang("add2", None)
    assert rescued(cluster, directory_of(servers[-1])) == 7


@rotating
def test_a_killed_member_does_not_time_out_what_it_has_applied(members):
    cluster, leader, *_ = members
    assert add(cluster, 2) == 3
    leader.kill()
    leader.start()
    set_hang(f"add2-{leader.pid}", "slow")
    assert get(cluster) == 3
