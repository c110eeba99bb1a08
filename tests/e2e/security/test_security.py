"""A cluster with certificates: who comes in, and who does not."""

from __future__ import annotations

import os
import socket
from collections.abc import Iterator
from pathlib import Path

import anyio
import pytest

import folkmoot
import folkmoot.sync
from folkmoot.cli.common.exits import ExitCode
from folkmoot.cli.local.processes import LocalCluster
from folkmoot.settings import certificates
from tests.support.processes import run_python
from tests.support.servers import ready_cluster


@pytest.fixture(scope="module")
def cluster() -> Iterator[LocalCluster]:
    with ready_cluster(nodes=3, tls=True) as found:
        yield found
        anyio.run(found.stop)


def folkmoot_says(*words: str) -> str:
    done = run_python("-m", "folkmoot", *words, check=True)
    return done.stdout


@pytest.mark.rotating
def test_programs_and_the_command_line(cluster: LocalCluster) -> None:
    assert cluster.url.startswith("folkmoots://")
    with folkmoot.sync.open(cluster.url, tls=cluster.certificate or "") as client:
        client.map("greetings").set("me", "hello")
    assert folkmoot_says("--url", cluster.url, "get", "greetings", "me") == "hello\n"
    assert "leader" in folkmoot_says("--url", cluster.url, "status")


async def test_a_client_without_a_certificate_of_the_cluster_cannot_connect(
    cluster: LocalCluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.delenv("FOLKMOOT_TLS_DIRECTORY")
    own = cluster.directory / "certs"
    name = certificates.show(own).cluster
    for authority, named in (("stranger", name), ("other", "another")):
        certificates.make_authority(tmp_path / authority, named)
        certificates.issue(tmp_path / authority, "client", "me")
        (tmp_path / authority / "client-me" / "ca.crt").write_bytes((own / "ca.crt").read_bytes())
    plain = cluster.url.replace("folkmoots", "folkmoot")
    config = folkmoot.ClientConfig(connect_timeout_s=1)
    async with folkmoot.open(plain, config=config) as client:
        with pytest.raises(folkmoot.OperationTimeout):
            await client.wait_ready(timeout=1)
    for authority in ("stranger", "other"):
        with pytest.raises(folkmoot.ConfigError, match="cannot be used"):
            async with folkmoot.open(cluster.url, tls=tmp_path / authority / "client-me"):
                pass
    with pytest.raises(folkmoot.UsageError, match="needs a certificate"):
        folkmoot.open(cluster.url)


def test_a_server_needs_a_servers_certificate(cluster: LocalCluster) -> None:
    environment = {**os.environ, "FOLKMOOT_TLS_DIRECTORY": str(cluster.certificate)}
    done = run_python("-m", "folkmoot", *cluster.servers[0].arguments, env=environment, timeout=30)
    assert done.returncode == ExitCode.CANNOT_START, done.stderr
    assert "a server needs a node certificate" in done.stderr


async def test_half_a_handshake_keeps_nobody_out(cluster: LocalCluster) -> None:
    host, _, port = cluster.addresses[0].rpartition(":")
    idle = [socket.create_connection((host, int(port))) for _ in range(1100)]
    try:
        with anyio.fail_after(20):
            async with folkmoot.open(f"folkmoots://{cluster.addresses[0]}") as client:
                await client.counter("visits").add(1)
    finally:
        for one in idle:
            one.close()


async def test_certificates_are_renewed_while_all_runs(cluster: LocalCluster) -> None:
    own = cluster.directory / "certs"
    for number in (1, 2, 3):
        certificates.issue(own, "node", str(number), days=100)
    async with folkmoot.open(cluster.url) as client:
        await client.counter("visits").add(1)
    (own / "node-2" / "tls.key").write_text("nothing")
    async with folkmoot.open(f"folkmoots://{cluster.addresses[1]}") as client:
        await client.counter("visits").add(1)
    assert "the previous certificates stay in use" in cluster.servers[1].log_path.read_text()
