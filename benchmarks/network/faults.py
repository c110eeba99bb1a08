"""The faults. Each lasts until its block ends, unless it has a duration of its own."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager
from functools import partial

from benchmarks.network.hosts import ip
from benchmarks.network.systems import MEMBERS, Cluster

_SPARE_HOST = 10


@contextmanager
def outage(cluster: Cluster, seconds: float) -> Iterator[None]:
    """Drop all IP packets, including DNS queries."""
    with cluster.network.dropping("ether type ip"):
        time.sleep(seconds)
    yield


def forgotten(cluster: Cluster) -> AbstractContextManager[None]:
    """Drop the packets of all existing connections, as a restarted firewall does."""
    return cluster.network.dropping(cluster.network.existing_connections())


@contextmanager
def silent_proxies(cluster: Cluster) -> Iterator[None]:
    """Stop forwarding the existing connections between members."""
    cluster.proxies.silence()
    yield


@contextmanager
def _powered_off(cluster: Cluster, member: int) -> Iterator[None]:
    with cluster.network.dropping(f"ip saddr {ip(member)}", f"ip daddr {ip(member)}"):
        cluster.processes.kill(member)
        yield


def power_off(cluster: Cluster) -> AbstractContextManager[None]:
    """Stop the leader without closing its connections."""
    return _powered_off(cluster, cluster.leader())


@contextmanager
def new_address(cluster: Cluster) -> Iterator[None]:
    """Move a follower to another host, and kill the leader as soon as the cluster is healthy."""
    follower = min({*MEMBERS} - {cluster.leader()})
    with _powered_off(cluster, follower):
        cluster.restart_on(follower, _SPARE_HOST)
        cluster.processes.kill(cluster.leader())
        yield


FAULTS: dict[str, Callable[[Cluster], AbstractContextManager[None]]] = {
    **{f"outage-{seconds}": partial(outage, seconds=seconds) for seconds in (2, 3, 5)},
    "forgotten": forgotten,
    "silent-proxies": silent_proxies,
    "power-off": power_off,
    "new-address": new_address,
}
