"""Gateways and servers of different releases."""

import os
import signal
import time
from unittest import mock

import anyio
import pytest

import folkmoot.sync
from folkmoot.cli.local.processes import local_cluster
from tests.releases.old_processes import old_environment  # noqa: F401 - a fixture
from tests.support.gateway.harness import problem, process
from tests.support.servers import ready_cluster

pytestmark = [pytest.mark.rotating, pytest.mark.timeout(180)]


@pytest.fixture(scope="module")
def release():
    """The last release whose gateway kept grants in its session."""
    return "581bcc88"


@pytest.fixture
def as_old(old_environment, tmp_path, monkeypatch):  # noqa: F811
    monkeypatch.chdir(tmp_path)  # `python -m` would find the checkout first
    return lambda: mock.patch.dict(os.environ, old_environment)


def test_old_gateway_keeps_its_promises_with_new_servers(as_old):
    with ready_cluster(nodes=1) as servers:
        with as_old(), process(servers.url, "--max-ttl", "3") as (child, http):
            assert http.post("/v1/leases").status_code == 404, "it is the old gateway"
            grant = http.post("/v1/locks/l/acquire").json()
            http.post(f"/v1/grants/{grant['id']}/renew").raise_for_status()
            http.delete(f"/v1/grants/{grant['id']}").raise_for_status()
            sent = time.monotonic()
            grant = http.post("/v1/locks/l/acquire").json()
            child.kill()
        with folkmoot.sync.open(servers.url) as cluster, cluster.lock("l").hold(timeout=20):
            assert time.monotonic() >= sent + grant["valid_for"]


def test_new_gateway_says_that_the_servers_need_an_upgrade(as_old):
    with local_cluster(nodes=1, port=0) as servers:
        with as_old():
            servers.start()
        anyio.run(servers.wait_ready, 60)
        with process(servers.url) as (_, http):
            lease = "lease-5-" + "0" * 32
            for path in ("locks/l/acquire", "leases", f"leases/{lease}/renew"):
                assert problem(http.post(f"/v1/{path}")) == (501, "needs_upgrade", "no")
            assert http.put(f"/v1/values/v?lease={lease}", content="1").status_code == 501
            http.put("/v1/values/v", content="1").raise_for_status()

            [server] = servers.servers
            server.signal(signal.SIGTERM)
            assert server.process.wait(30) == 0
            server.start()
            deadline = time.monotonic() + 30
            while (status := http.post("/v1/locks/l/acquire").status_code) != 200:
                assert status in (501, 503)
                assert time.monotonic() < deadline
                time.sleep(0.1)
