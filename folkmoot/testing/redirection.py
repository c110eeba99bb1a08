"""Connects every cluster of this process to one in-memory server for the duration of a test.

The server runs in the event loop of `folkmoot.sync` and listens on loopback, so clients in any
thread and event loop can reach it. Cluster objects that outlive the test, such as those opened at
import time, get a session that lasts only for the test.
"""

# ruff: noqa: SLF001 - replacing a cluster's session is deliberately not public

from __future__ import annotations

import os
import socket
import warnings
from collections.abc import Callable, Iterable, Iterator
from contextlib import ExitStack, contextmanager
from weakref import WeakSet

from folkmoot.api.background_task import BackgroundTask
from folkmoot.api.cluster import Cluster
from folkmoot.api.surroundings import REDIRECTION
from folkmoot.core.config import NodeConfig
from folkmoot.core.state.machine import Machine
from folkmoot.runtime.system.processes import at_fork
from folkmoot.server.node import Node
from folkmoot.sync import views
from folkmoot.sync.cluster import _CLUSTERS, _OPEN
from folkmoot.sync.mutex import _HELD
from folkmoot.sync.runtime import thread
from folkmoot.sync.workers import sharing
from folkmoot.transport.tcp import TcpTransport, _TcpListener

_TRANSPORTS: WeakSet[TcpTransport] = WeakSet()
"""The transports of this process's test servers, whose ports a forked child must release."""


@contextmanager
def redirect_to_new_server(machines: Iterable[type[Machine]]) -> Iterator[None]:
    """Run an empty server, and connect to it all sync clusters and any async one that starts."""
    _warn_of_running_clusters()
    server = _Server(machines)
    with ExitStack() as stack:
        REDIRECTION.address = thread.run(server.start)
        stack.callback(thread.run, server.stop, is_interruptible=False)
        stack.callback(setattr, REDIRECTION, "address", None)
        stack.enter_context(_restartable_async_clusters())
        stack.enter_context(_temporary_sync_sessions())
        yield


class _Server:
    def __init__(self, machines: Iterable[type[Machine]]) -> None:
        self._machines = machines

    async def start(self) -> str:
        """Start the server and return its address."""
        self._task = BackgroundTask(self._run)
        await self._task.start()
        return self._node.client_address

    async def stop(self) -> None:
        await self._node.stop()
        await self._task.wait_ended()
        if self._task.error is not None:
            raise self._task.error

    async def _run(self, started: Callable[[], None]) -> None:
        config = NodeConfig(client_listen="127.0.0.1:0")
        async with TcpTransport() as transport:
            _TRANSPORTS.add(transport)
            self._node = Node(config, machines=self._machines, transport=transport)
            async with self._node:
                started()
                await self._node.wait_stopped()


async def open_port(node: Node) -> str:
    """Let other processes reach an embedded server until it stops, and return the address."""
    addresses: list[str] = []

    async def listen(started: Callable[[], None]) -> None:
        async with TcpTransport() as transport:
            _TRANSPORTS.add(transport)
            listener = await transport.listen(
                "127.0.0.1:0",
                node.server.incoming.accept_client,
                frame_bytes_max=node.config.limits.hello_bytes_max,
                anonymous=True,
            )
            addresses.append(listener.address)
            started()
            await node.wait_stopped()

    await BackgroundTask(listen).start()
    return addresses[0]


def _drop_inherited_ports() -> None:
    """In a forked child, release the listening sockets of the parent's test servers.

    Otherwise a port would still accept connections after its server had stopped.
    """
    while _TRANSPORTS:
        for listener in _TRANSPORTS.pop()._listeners:
            if isinstance(listener, _TcpListener) and (descriptor := listener._raw.fileno()) >= 0:
                # Replace the descriptor instead of closing it, because the listener object may
                # later close that number itself.
                with socket.socket() as unused:
                    os.dup2(unused.fileno(), descriptor, inheritable=False)


at_fork(after_in_child=_drop_inherited_ports)


@contextmanager
def _temporary_sync_sessions() -> Iterator[None]:
    """Give each open sync cluster a new session for the block, then restore its original one.

    Existing proxies switch to the new session, as they do after a fork.
    """
    original = {cluster: cluster._session for cluster in _CLUSTERS.copy()}
    held_before = _HELD.copy()
    thread.run(sharing.retire_all)
    for cluster, session in original.items():
        if not session.is_closed:
            cluster._adopt(session.cluster.again())
    thread.run(views._unload_all)
    try:
        yield
    finally:
        for cluster in _CLUSTERS.copy():
            cluster.close()
            if cluster in original:
                cluster._session = original[cluster]
            # Keep a cluster that was opened during the test usable. It may be a global of a module
            # that the test imported, which later tests also use.
            else:
                cluster._adopt(cluster._session.cluster.again())
        # Reset the mutexes that the test left locked. Closing the cluster ends their grants, but
        # does not release their in-process locks.
        for mutex in _HELD - held_before:
            if (hold := mutex._gate().hold) is not None:
                mutex._unwind(hold, 0)
        thread.run(sharing.retire_all)
        thread.run(views._unload_all)


@contextmanager
def _restartable_async_clusters() -> Iterator[None]:
    """After the block, reset the async clusters that were started and closed in it.

    A module-level cluster can then be started again by the next test's startup hook.
    """
    earlier = set(REDIRECTION.started.copy())
    try:
        yield
    finally:
        for cluster in set(REDIRECTION.started.copy()) - earlier:
            if not cluster.client.is_running:
                REDIRECTION.started.discard(cluster)
                vars(cluster).update(vars(cluster.again()))


def _warn_of_running_clusters() -> None:
    running: set[Cluster] = set(REDIRECTION.started.copy())
    for cluster in running - {session.cluster for session in _OPEN.copy()}:
        if cluster.client.is_running:
            text = (
                f"{cluster!r} was started before this test, so it does not use "
                "folkmoot_app_cluster. Start the application in a function-scoped fixture"
            )
            warnings.warn(text, RuntimeWarning, stacklevel=2)
