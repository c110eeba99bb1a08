"""The in-memory servers that replace real stores in an isolated process and its children.

A forked child asks its parent for each server, so it does not matter which of them is the first to
use a store. A spawned worker of `multiprocessing` gets the servers that are in use when it starts.
A pool can outlive a test, so each pickled cluster also names its current server.

Isolation sets `FOLKMOOT_URL=memory://` in place of a URL that several processes could have shared.
A blocking in-memory cluster is therefore treated as a store too, and its server opens a port once
another process needs it.
"""

# ruff: noqa: SLF001 - moving clusters is deliberately not public

from __future__ import annotations

import asyncio
import copyreg
import multiprocessing
import os
import sys
from contextvars import Context
from functools import partial
from itertools import count
from pkgutil import resolve_name
from typing import Any
from weakref import WeakKeyDictionary, WeakValueDictionary

from folkmoot.api.cluster import Cluster, _described
from folkmoot.api.surroundings import REDIRECTION, SURROUNDINGS
from folkmoot.core.errors import UsageError
from folkmoot.core.state.machine import Machine
from folkmoot.primitives.grants.drain import wait_while
from folkmoot.runtime.system.processes import at_fork
from folkmoot.sync.cluster import _CLUSTERS, ClusterBase
from folkmoot.sync.runtime import thread
from folkmoot.testing.fork_link import ForkLink
from folkmoot.testing.redirection import _Server, open_port

Store = frozenset[str]
Machines = tuple[type[Machine], ...]

_DJANGO: Store = frozenset(["memory:// of Django"])
"""The key of the in-memory store behind Django's `cluster()`.

The key is fixed, so that processes share the store even if each opens its own cluster.
"""
_START_S = 10.0


def location_of(cluster: Cluster) -> Store:
    """Return a cluster's addresses or its directory. `memory://` has neither."""
    return frozenset(filter(None, cluster._addresses or [cluster._data_dir or ""]))


class _StandIns:
    """One in-memory server for each store, started on first use."""

    def __init__(self) -> None:
        self._starts: dict[Store, asyncio.Task[str]] = {}
        self.addresses: dict[Store, str] = {}
        """The address of each store's running replacement server, in this process or its parent."""
        self.is_spawned = False
        self._numbers = count()
        self._in_memory = WeakKeyDictionary[ClusterBase, Store]()
        self._inherited: set[Store] = set()
        """The keys of the in-memory stores inherited in a fork. The parent serves them."""
        self._embedded = WeakValueDictionary[Store, Cluster]()
        """The in-memory clusters that run their own embedded server in this process, by store."""

    def install(self) -> None:
        """Redirect this process's clusters from real stores to in-memory servers. Idempotent.

        The redirection also applies to clusters that it pickles, and to its forked children and
        `multiprocessing` workers.
        """
        if REDIRECTION.stand_in is None:
            self._link = ForkLink(self._answer_child)
            at_fork(before=self._name_stores, after_in_child=self._forked)
        REDIRECTION.stand_in = self.address_for
        copyreg.pickle(Cluster, self._reduce_cluster)
        # `multiprocessing` sends `_config` to each spawned worker, which unpickles it before it
        # imports its target. Unlike an environment variable, this is up to date under a fork
        # server, and does not leak to other programs.
        vars(multiprocessing.current_process())["_config"]["folkmoot_isolate"] = self

    def _name_stores(self) -> None:
        """Give each blocking in-memory cluster a key by which other processes can refer to it."""
        for blocking in _CLUSTERS.copy():
            if not location_of(blocking._session.cluster) and blocking not in self._in_memory:
                own = frozenset([f"memory:// {os.getpid()}.{next(self._numbers)}"])
                self._in_memory.setdefault(blocking, own)
        if (of_django := _django_cluster()) is not None and of_django in self._in_memory:
            self._in_memory[of_django] = _DJANGO

    def _forked(self) -> None:
        self._inherited = {_DJANGO, *self._in_memory.values()}
        self._starts, self._embedded = {}, WeakValueDictionary()

    def _store_of(self, cluster: Cluster) -> Store:
        if location := location_of(cluster):
            return location
        self._name_stores()
        named = self._in_memory.copy().items()
        return next((store for one, store in named if one._session.cluster is cluster), location)

    def __reduce__(self) -> tuple[Any, ...]:
        of_django = _django_cluster()
        for blocking in _CLUSTERS.copy():
            session = blocking._session
            is_private = session.cluster.is_embedded and blocking is not of_django
            if not (self.is_spawned or session.is_closed or is_private):
                # Start the replacement server now, because a spawned worker cannot request one.
                self._destination(session.cluster)
        return _isolate_worker, (REDIRECTION.address, REDIRECTION.test_stores, {**self.addresses})

    def _reduce_cluster(self, cluster: Cluster) -> tuple[Any, ...]:
        # In a simulation, pickle normally, so that its URL is not recorded as a test store.
        if SURROUNDINGS.get() is not None:
            return cluster.__reduce__()
        if not location_of(cluster) and (server := self._destination(cluster)):
            return _connect_to, (server, cluster.client.config)
        _, description = cluster.__reduce__()
        return _receive_cluster, (os.getpid(), self._destination(cluster), *description)

    def _destination(self, cluster: Cluster) -> str | None:
        """Return the server that replaces a cluster's own, if any, and start it if necessary."""
        if (addresses := tuple(cluster._addresses or ())) in REDIRECTION.received:
            return REDIRECTION.received[addresses]
        if (address := self.running_for(cluster)) or not self._needs_stand_in(cluster):
            return address
        return thread.run(partial(self._start_for, cluster))

    def running_for(self, cluster: Cluster) -> str | None:
        """Return the address of the running test server that replaces a cluster's own, or None.

        That is the current test's server if there is one, and otherwise the in-memory server for
        the cluster's URL.
        """
        return REDIRECTION.address or self.addresses.get(self._store_of(cluster))

    async def address_for(self, cluster: Cluster) -> str | None:
        if not self._needs_stand_in(cluster):
            return None
        store = self._store_of(cluster)
        if not (
            location_of(cluster) or store in {*self._inherited, *self._starts, *self.addresses}
        ):
            self._embedded[store] = cluster
            return None
        start = partial(self._start_for, cluster)
        return await start() if thread.is_in_loop() else thread.run(start)

    def _needs_stand_in(self, cluster: Cluster) -> bool:
        if self._store_of(cluster) <= REDIRECTION.test_stores:
            return False
        is_simulated = SURROUNDINGS.get() is not None
        if is_simulated and cluster.is_embedded:
            raise UsageError(f"folkmoot_isolate forbids {cluster!r}: open the simulation's URL")
        return not is_simulated

    async def _start_for(self, cluster: Cluster) -> str:
        store = self._store_of(cluster)
        if self.is_spawned and not (cluster.is_embedded or store in self.addresses):
            raise UsageError(  # a server started here would be private to this worker
                f"folkmoot_isolate has no server for {cluster!r} in this worker process: pass the "
                "cluster as an argument, or start the worker in a test with folkmoot_app_cluster"
            )
        return await self._start(store, cluster._machines)

    async def _start(self, store: Store, machines: Machines) -> str:
        if store not in self.addresses:
            if store not in self._starts:
                finding = self._find_server(store, machines)
                self._starts[store] = asyncio.create_task(finding, context=Context())
            self.addresses[store] = await asyncio.shield(self._starts[store])
        return self.addresses[store]

    async def _find_server(self, store: Store, machines: Machines) -> str:
        if (embedded := self._embedded.get(store)) is not None:
            await wait_while(lambda: not (embedded._node or embedded.client.has_ended), _START_S)
            if embedded._node is not None:
                return await open_port(embedded._node)
        names = [f"{machine.__module__}:{machine.__qualname__}" for machine in machines]
        can_import = not any("<locals>" in name for name in names)
        if can_import and (address := self._link.ask(sorted(store), names)):
            return address
        return await _Server(machines).start()

    def _answer_child(self, store: list[str], machines: list[str]) -> str:
        return thread.run(partial(self._start, Store(store), tuple(map(resolve_name, machines))))


STAND_INS = _StandIns()


def _django_cluster() -> ClusterBase | None:
    """Return the Django integration's cluster for `memory://`, the URL that isolated tests use.

    Returns None if the integration is not loaded, or inside a simulation.
    """
    opener = getattr(sys.modules.get("folkmoot.integrations.django"), "_open", None)
    return None if opener is None or SURROUNDINGS.get() is not None else opener("memory://")


def _isolate_worker(
    address: str | None, test_stores: set[str], stand_ins: dict[Store, str]
) -> _StandIns:
    REDIRECTION.address, REDIRECTION.test_stores = address, test_stores
    STAND_INS.addresses, STAND_INS.is_spawned = stand_ins, True
    STAND_INS.install()
    return STAND_INS


def _receive_cluster(
    sender: int, server: str | None, addresses: tuple[str, ...], *settings: Any
) -> Cluster:
    """Unpickle a cluster so that it connects to the same server as in the sending process."""
    cluster = _described(addresses, *settings)
    if sender == os.getpid() or (server and server == STAND_INS.running_for(cluster)):
        return cluster
    if server is not None:
        return _connect_to(server, *settings)
    if REDIRECTION.address is None:
        REDIRECTION.test_stores.update(addresses)
    else:
        REDIRECTION.received[addresses] = None
    return cluster


def _connect_to(server: str, *settings: Any) -> Cluster:
    """Return a cluster whose address is that of the test server itself.

    The distinct address keeps a pool's worker from reusing a session from an earlier test.
    """
    REDIRECTION.received[server,] = server
    return _described((server,), *settings)
