"""Real servers on this machine, each a process of its own, for the tests of applications."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import contextmanager

import attrs

import folkmoot.sync
from folkmoot.cli.processes import LocalCluster, local_cluster

READY_S = 30.0


class Servers:
    """Three servers (or as many as were asked for)."""

    def __init__(self, cluster: LocalCluster) -> None:
        self._cluster = cluster
        self._killed: set[int] = set()

    @property
    def url(self) -> str:
        """What `folkmoot.open` takes."""
        return self._cluster.url

    def kill_leader(self) -> int:
        """End the server that leads with SIGKILL; return its number. `restart` starts it again."""
        number = self._ready()
        self._cluster.server(number).kill()
        self._killed.add(number)
        return number

    def restart(self) -> None:
        """Start those that do not run, and wait until the cluster serves."""
        self._cluster.start()
        self._killed.clear()
        self._ready()

    def clean(self) -> None:
        """Make it as if it were new: all run, and there are no resources."""

        async def delete_all() -> None:
            async with folkmoot.open(self.url) as cluster:
                for resource in await cluster.resources():
                    await cluster.delete(resource.name)

        self.restart()
        folkmoot.sync.thread.run(delete_all)

    def _ready(self) -> int:
        """Wait for a leader among those that were not killed on purpose."""
        others = [one for one in self._cluster.servers if one.node_id not in self._killed]
        cluster = attrs.evolve(self._cluster, servers=others)
        return folkmoot.sync.thread.run(lambda: cluster.wait_ready(READY_S))


@contextmanager
def three_servers(count: int = 3, *, machines: Sequence[str] = ()) -> Iterator[Servers]:
    """Start servers on free ports, with their data in a temporary directory, and end them.

    `machines`: of your own, each as "module:Class".
    """
    with local_cluster(nodes=count, port=0, machines=machines) as cluster:
        cluster.start()
        servers = Servers(cluster)
        servers.restart()
        try:
            yield servers
        finally:
            folkmoot.sync.thread.run(cluster.stop, is_interruptible=False)
