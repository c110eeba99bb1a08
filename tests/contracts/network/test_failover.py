"""Locks survive failovers behind a balancer and under unreliable DNS, in virtual time."""

import anyio
import pytest

from folkmoot.testing import simulate
from tests.support.network.virtual import BALANCER, Site, holders
from tests.support.polling import until

pytestmark = pytest.mark.slow


@pytest.fixture
def site(monkeypatch):
    return Site(monkeypatch)


@pytest.mark.parametrize(
    "dead_backend", ["closes", pytest.param("refuses", marks=pytest.mark.slow)]
)
@pytest.mark.rotating
def test_no_lock_is_lost_in_20_leader_kills_behind_a_balancer(site, dead_backend):
    site.is_firewalled, site.dead_backend = True, dead_backend

    async def main(simulation):
        site.choose = lambda: f"node-{simulation.random.randint(1, 3)}"
        async with holders(f"folkmoot://{BALANCER}", 4) as lost:
            for _ in range(20):
                assert simulation.kill_leader(back_after=4)
                await anyio.sleep(6)
                assert lost() == 0

    simulate(main)


@pytest.mark.parametrize(
    ("url", "lag_s", "lookup_s"),
    [
        (None, 6, 0.001),
        pytest.param(None, 30, 0.001, marks=pytest.mark.slow),
        pytest.param(None, 30, 3, marks=pytest.mark.slow),
        pytest.param("folkmoot://node-1", 6, 0.001, marks=pytest.mark.slow),
    ],
)
@pytest.mark.rotating
def test_no_lock_is_lost_in_a_rolling_restart_to_new_addresses(site, url, lag_s, lookup_s):
    """Each server stops as soon as the previous one is ready, as with minReadySeconds: 0."""

    async def main(simulation):
        async with holders(url or simulation.url, 4) as lost:
            site.lag_s, site.lookup_s = lag_s, lookup_s
            for node_id in (3, 2, 1):
                process, node = simulation._nodes[node_id]
                await node.stop()
                await process
                simulation._kill(process)
                simulation.restart(node_id)
                await anyio.sleep(1)
                _, node = simulation._nodes[node_id]
                await until(
                    lambda node=node: node.status()["leader"], lag_s + lookup_s + 3, interval_s=0.5
                )
            await anyio.sleep(5)
            assert lost() == 0

    simulate(main)


def test_failover_during_a_dns_outage_reaches_a_server_never_used_before(site):
    async def main(simulation):
        async with holders(f"folkmoot://node-{simulation.leader}", 2) as lost:
            site.is_dns_down = True
            assert simulation.kill_leader(back_after=None)
            await anyio.sleep(6)
            assert lost() == 0

    simulate(main)


def test_servers_reconnect_during_a_dns_outage(site):
    async def main(simulation):
        async with holders(simulation.url, 2) as lost:
            site.is_dns_down = True
            for host in site.hosts.values():
                simulation._network.drop(host)
            await anyio.sleep(6)
            assert lost() == 0

    simulate(main)


def test_lock_survives_a_leader_that_stalls_beyond_the_session_timeout(site):
    async def main(simulation):
        async with holders(simulation.url, 2) as lost:
            simulation.pause(simulation._nodes[simulation.leader][0], 7)
            await anyio.sleep(9)
            assert lost() == 0

    simulate(main)
