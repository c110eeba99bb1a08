"""The pytest setting `folkmoot_isolate`, which keeps the whole process away from real stores.

Outside `folkmoot_app_cluster`, as during imports, an in-memory server stands in for each URL. That
lasts until the process exits, because threads and exit handlers outlive the tests.

Workers of `multiprocessing` inherit the servers that are in use when they start. A pool can outlive
a test, so each pickled cluster also names its current server.
"""

# ruff: noqa: SLF001 - moving clusters and background work is deliberately not public

from __future__ import annotations

import asyncio
import copyreg
import multiprocessing
import os
import warnings
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from contextvars import Context
from functools import cache, partial
from typing import Any

from folkmoot.api.cluster import Cluster, _described
from folkmoot.api.opening import open as open_cluster
from folkmoot.api.surroundings import REDIRECTION, SURROUNDINGS
from folkmoot.core.errors import UsageError
from folkmoot.core.state.machine import Machine
from folkmoot.sync import background, thread
from folkmoot.sync.cluster import _CLUSTERS
from folkmoot.testing.redirection import _Server, redirect_to_new_server

STOP_S = 5.0
"""How long a job or callback has to return, before and after a test."""


@cache
def isolate() -> BackgroundWork:
    """Isolate this process, and return the record of its background work. Starts no thread."""
    if url := os.environ.get("FOLKMOOT_TEST_URL"):
        REDIRECTION.test_stores.update(_store_of(open_cluster(url)))
    _STAND_INS.install()
    return BackgroundWork()


def _store_of(cluster: Cluster) -> frozenset[str]:
    """Return a cluster's addresses or its directory. `memory://` has neither."""
    return frozenset(filter(None, cluster._addresses or [cluster._data_dir or ""]))


class _StandIns:
    """One in-memory server for each store, started on first use."""

    def __init__(self) -> None:
        self._starts: dict[frozenset[str], asyncio.Task[str]] = {}
        self.addresses: dict[frozenset[str], str] = {}
        """The servers that have started, in this process or its parent."""
        self.is_spawned = False

    def install(self) -> None:
        """Isolate this process, its pickles and its workers."""
        REDIRECTION.stand_in = self.address_for
        copyreg.pickle(Cluster, self._reduce_cluster)
        # A spawned worker unpickles this before it imports its target. Unlike an environment
        # variable, it is current under a fork server, and does not reach other programs.
        vars(multiprocessing.current_process())["_config"]["folkmoot_isolate"] = self

    def __reduce__(self) -> tuple[Any, ...]:
        for session in [cluster._session for cluster in _CLUSTERS.copy()]:
            if not (self.is_spawned or session.is_closed or session.cluster.is_embedded):
                self._destination(session.cluster)  # the worker may be the first to use it
        return _isolate_worker, (REDIRECTION.address, REDIRECTION.test_stores, {**self.addresses})

    def _reduce_cluster(self, cluster: Cluster) -> tuple[Any, ...]:
        function, description = cluster.__reduce__()
        if SURROUNDINGS.get() is not None:  # its URL must not be taken for that of a test store
            return function, description
        return _receive_cluster, (os.getpid(), self._destination(cluster), *description)

    def _destination(self, cluster: Cluster) -> str | None:
        """Return the server that replaces a cluster's own, if any, and start it if necessary."""
        if (addresses := tuple(cluster._addresses or ())) in REDIRECTION.received:
            return REDIRECTION.received[addresses]
        if (address := self.running_for(cluster)) or not _needs_stand_in(cluster):
            return address
        return thread.run(partial(self._start, cluster))

    def running_for(self, cluster: Cluster) -> str | None:
        """Return the test's server, or else the cluster's stand-in if that has started."""
        return REDIRECTION.address or self.addresses.get(_store_of(cluster))

    async def address_for(self, cluster: Cluster) -> str | None:
        if not _needs_stand_in(cluster):
            return None
        start = partial(self._start, cluster)
        return await start() if thread.is_in_loop() else thread.run(start)

    async def _start(self, cluster: Cluster) -> str:
        store = _store_of(cluster)
        if store in self.addresses:
            return self.addresses[store]
        if self.is_spawned and not cluster.is_embedded:  # the other workers would not share it
            raise UsageError(
                f"folkmoot_isolate has no server for {cluster!r} in this worker process: pass the "
                "cluster as an argument, or start the worker in a test with folkmoot_app_cluster"
            )
        if store not in self._starts:
            server = _Server(cluster._machines)
            self._starts[store] = asyncio.create_task(server.start(), context=Context())
        self.addresses[store] = await asyncio.shield(self._starts[store])
        return self.addresses[store]


_STAND_INS = _StandIns()


def _needs_stand_in(cluster: Cluster) -> bool:
    if _store_of(cluster) <= REDIRECTION.test_stores:
        return False
    is_simulated = SURROUNDINGS.get() is not None
    if is_simulated and cluster.is_embedded:
        raise UsageError(f"folkmoot_isolate forbids {cluster!r}: open the simulation's URL")
    return not is_simulated


def _isolate_worker(
    address: str | None, test_stores: set[str], stand_ins: dict[frozenset[str], str]
) -> _StandIns:
    REDIRECTION.address, REDIRECTION.test_stores = address, test_stores
    _STAND_INS.addresses, _STAND_INS.is_spawned = stand_ins, True
    _STAND_INS.install()
    return _STAND_INS


def _receive_cluster(
    sender: int, server: str | None, addresses: tuple[str, ...], *settings: Any
) -> Cluster:
    """Unpickle a cluster so that it connects to the same server as in the sending process."""
    cluster = _described(addresses, *settings)
    if sender == os.getpid() or (server and server == _STAND_INS.running_for(cluster)):
        return cluster
    if server is None and REDIRECTION.address is None:
        REDIRECTION.test_stores.update(addresses)
        return cluster
    if server is not None:
        addresses = (server,)  # or it would share a session with the copies of an earlier test
    REDIRECTION.received[addresses] = server
    return _described(addresses, *settings)


class BackgroundWork:
    """The campaigns, callbacks and schedulers that outlive a test.

    They stay stopped between two tests of `folkmoot_app_cluster`, and each such test finds them as
    the first one did, even if another has closed them.
    """

    def __init__(self) -> None:
        self._stopped: dict[background.Background[Any], Callable[[], None]] = {}
        """The function that restores each."""

    @contextmanager
    def on_new_server(self, machines: Iterable[type[Machine]]) -> Iterator[None]:
        """Redirect all clusters to an empty server, and run the work there."""
        self.stop()
        with redirect_to_new_server(machines):
            try:
                self._restore()
                yield
            finally:
                self.stop()

    def resume(self) -> None:
        """Run the work on the stand-in servers again, for a test without the fixture."""
        self._restore()
        self._stopped.clear()

    def _restore(self) -> None:
        for work, restore in self._stopped.items():
            if not work._cluster._session.is_closed:
                restore()

    def stop(self) -> None:
        """Stop the work, and wait for its threads."""
        lasting = [work for work in background.registered() if work._outlives_test]
        stopping = [(work, *work._suspend()) for work in lasting]
        for work, _, restore in stopping:
            self._stopped.setdefault(work, restore)
        for work, run, _ in stopping:
            if run is not None and not run.finished.wait(STOP_S):
                run.finished.set()  # wait for each thread only once
                text = (
                    f"{work!r} did not stop within {STOP_S:g} s, and may disturb later tests: "
                    "a callback must return, and a job must return when term.lost is set"
                )
                warnings.warn(text, RuntimeWarning, stacklevel=2)
