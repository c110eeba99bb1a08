"""What `check`, `doctor` and `debug` say as a limit fills, and whether their remedy works."""

import json
import re
from contextlib import ExitStack

import pytest
from anyio.from_thread import start_blocking_portal

import folkmoot.sync
from folkmoot.cli.local.processes import free_ports
from folkmoot.core.config import LimitsConfig
from folkmoot.core.replica.membership import lifecycle
from folkmoot.core.state.leases import table as lease_table
from folkmoot.core.state.sessions import session_limit
from tests.support.cli.runner import cli

CHECK = "check --warning sync=none --warning slowest_sync=none"


@pytest.fixture
def server_url(monkeypatch):
    monkeypatch.setattr(lifecycle, "ALONE_S", 0)
    monkeypatch.setattr(session_limit, "MANY", 2)
    client, peer = (f"127.0.0.1:{port}" for port in free_ports(2))
    limits = LimitsConfig(resources_max=10, sessions_max=8, connections_max=20)
    node = folkmoot.Node(
        folkmoot.NodeConfig(client_address=client, peer_address=peer, limits=limits)
    )
    with start_blocking_portal() as portal, portal.wrap_async_context_manager(node):
        yield f"folkmoot://{client}"


@pytest.fixture
def run(server_url, capsys):
    return lambda line, code=0: cli(line, code, url=server_url, capture=capsys).out


@pytest.mark.heavy
def test_resources_from_the_first_warning_to_the_remedy(run, application, tmp_path):
    for number in range(8):
        application.counter(f"page|visits/{number}").add()
    line = run(CHECK)
    assert "OK - the cluster serves; note: resources: 8 of 10 used (80%), top prefix" in line
    assert line.count("|") == 1
    assert "WARNING - the fullest limit is 80% used" in run(f"{CHECK} --warning limits=80", 1)
    (finding,) = [one for one in json.loads(run("doctor --json")) if one["topic"] == "limits"]
    assert finding["state"] == "WARNING"

    for number in 8, 9:
        application.counter(f"page|visits/{number}").add()
    with pytest.raises(folkmoot.LimitExceeded):
        application.lock("nightly").acquire()
    assert "CRITICAL - resources: 10 of 10 used" in run(CHECK, 2)
    assert "top prefix 'page|visits/'" in run("doctor", 1)
    run(["debug", str(tmp_path / "report")])
    report = (tmp_path / "report").read_text()
    assert "10 of 10 used" in report
    assert "visits" not in report

    application.close()
    run(re.search("`folkmoot (.*?)`", finding["advice"])[1].replace("--dry-run", "--yes"))
    assert "resources" not in run(CHECK)


@pytest.fixture
def application(server_url):
    with folkmoot.sync.open(server_url, config=folkmoot.ClientConfig(name="shop")) as cluster:
        yield cluster


def test_a_leak_is_named_before_its_address_is_refused(run, server_url):
    config = folkmoot.ClientConfig(name="leaky")
    with ExitStack() as stack:

        def leak():
            stack.enter_context(folkmoot.sync.open(server_url, config=config)).counter("c").add()

        for _ in range(5):
            leak()
        assert "sessions: 5 of 6 used (83%), top client 'leaky'" in run(CHECK)
        leak()
        assert "new sessions are refused" in run(CHECK, 2)


def test_the_owner_of_most_leases_is_named(run, application, monkeypatch):
    monkeypatch.setattr(lease_table, "LEASES_MAX", 5)
    for _ in range(4):
        application.lease(ttl=60)
    (warning,) = json.loads(run(f"{CHECK} --json"))["limits"]
    assert (warning["limit"], warning["state"], warning["client"]) == ("leases", "near", "shop")
