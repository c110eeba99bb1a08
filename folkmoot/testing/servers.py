"""A local cluster of real server processes, for testing applications."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import contextmanager

import attrs

import folkmoot.sync
from folkmoot.api.surroundings import REDIRECTION
from folkmoot.cli.local.processes import LocalCluster, local_cluster
from folkmoot.core.public_names import publish

READY_S = 30.0


class Servers:
    """A local cluster of real server processes, started by `three_servers()`."""

    def __init__(self, cluster: LocalCluster) -> None:
        self._cluster = cluster
        self._killed: set[int] = set()

    @property
    def url(self) -> str:
        """The URL to pass to `folkmoot.open()`."""
        return self._cluster.url

    def kill_leader(self) -> int:
        """Kill the leader with SIGKILL. Use `restart()` to start it again.

        Returns:
            Its node ID.
        """
        number = self._ready()
        self._cluster.server(number).kill()
        self._killed.add(number)
        return number

    def restart(self) -> None:
        """Start any stopped servers and wait until the cluster is available."""
        self._cluster.start()
        self._killed.clear()
        self._ready()

    def clean(self) -> None:
        """Start any stopped servers and delete all resources."""

        async def delete_all() -> None:
            async with folkmoot.open(self.url) as cluster:
                for resource in await cluster.resources():
                    await cluster.delete(resource.name)

        self.restart()
        folkmoot.sync.runtime.thread.run(delete_all)

    def _ready(self) -> int:
        """Wait for a leader among the servers that the test has not killed, and return its ID."""
        others = [one for one in self._cluster.servers if one.node_id not in self._killed]
        cluster = attrs.evolve(self._cluster, servers=others)
        return folkmoot.sync.runtime.thread.run(lambda: cluster.wait_ready(READY_S))


@contextmanager
def three_servers(count: int = 3, *, machines: Sequence[str] = ()) -> Iterator[Servers]:
    """Run a temporary cluster on free ports for the duration of a `with` block.

    Args:
        count: Number of servers.
        machines: Custom state machines, each as `"module:Class"`.

    Yields:
        The running servers.
    """
    with local_cluster(nodes=count, port=0, machines=machines) as cluster:
        REDIRECTION.test_stores.update(cluster.addresses)
        cluster.start()
        servers = Servers(cluster)
        servers.restart()
        try:
            yield servers
        finally:
            folkmoot.sync.runtime.thread.run(cluster.stop, is_interruptible=False)


publish(globals(), "folkmoot.testing")
