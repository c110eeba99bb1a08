"""Hundreds of clients lose their leader, and come to the other servers at once (bug K3)."""

from __future__ import annotations

from benchmarks.cluster.fleet_client import hold_locks
from benchmarks.harness.herd import Herd
from folkmoot.cli.local.processes import local_cluster
from folkmoot.core.config import ClientConfig
from tests.support.asyncio_only import anyio_backend  # noqa: F401

CLIENTS = 400
TIMEOUT_S = 5.0


async def test_no_client_loses_its_session_when_the_leader_is_killed() -> None:
    with local_cluster(nodes=3, port=0) as cluster:
        cluster.start()
        await cluster.wait_ready(20)
        addresses = cluster.url.removeprefix("folkmoot://").split(",")
        with Herd(addresses, ClientConfig(session_timeout_s=TIMEOUT_S)) as herd:
            hold_locks(herd, CLIENTS)
            herd.run(TIMEOUT_S / 3)  # some keep-alives are now about to be due
            leader = await cluster.wait_ready(20)
            cluster.server(leader).kill()
            dead = addresses[leader - 1]
            herd.until(lambda: dead not in herd.servers(), 5)
            herd.until(lambda: herd.connected == CLIENTS, 2 * TIMEOUT_S)
            assert herd.lost == {}
        await cluster.stop()
