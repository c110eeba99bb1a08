"""The `client.cluster` setting."""

import pytest

import folkmoot
from folkmoot.client.session.own_cluster import OwnCluster
from folkmoot.core.errors import OtherCluster
from folkmoot.testing import simulate


@pytest.mark.heavy
def test_only_the_expected_cluster_is_used(monkeypatch):
    monkeypatch.setenv("FOLKMOOT_CLIENT_CLUSTER", "orders")

    async def main(simulation):
        with pytest.raises(OtherCluster, match=r"'default', but client\.cluster is 'orders'"):
            async with folkmoot.open() as cluster:
                await cluster.map("m").set("k", 1, timeout=5)
        async with folkmoot.open(config=folkmoot.ClientConfig(cluster="default")) as cluster:
            assert await cluster.map("m").get("k") is None

    simulate(main)


def test_client_waits_for_its_cluster_if_only_another_one_responds():
    cluster = OwnCluster(["ours", "theirs"], "orders")
    with pytest.raises(OtherCluster):
        cluster.check_name("theirs", "billing", is_check=False)
    assert cluster.fatal_error() is None
