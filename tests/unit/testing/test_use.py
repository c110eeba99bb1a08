"""How the plugin tells that a test has used a cluster of an earlier one."""

import gc

import folkmoot.sync
from folkmoot.testing.plugin import _use_of


def test_closing_a_dropped_resource_does_not_count_as_using_the_cluster() -> None:
    """Reproduces a warning for a resource that was dropped before a test, and closed during it."""
    with folkmoot.sync.open("memory://") as cluster:
        client = cluster.session().cluster.client
        unused = _use_of(cluster)
        cluster.run(lambda: client.resource("n", "counter").command("add", 1))
        gc.collect()
        before = _use_of(cluster)
        cluster.status()  # a turn of the client, which closes it
        assert cluster.stats().commands == 2
        assert _use_of(cluster) == before > unused
        cluster.counter("n").get()
        assert _use_of(cluster) > before
