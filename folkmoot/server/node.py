"""A member of a cluster, to embed in an application or to run as a process.

    async with Node(NodeConfig(node_id=1, members=(...), data_dir="data-1")) as node:
        await node.wait_stopped()

Without `members`, the node is a cluster of one, which clients in the same process reach through the
in-memory `node.transport`. Without `data_dir`, the node keeps its data in memory.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Iterable
from contextlib import AbstractContextManager, nullcontext
from random import Random
from types import TracebackType
from typing import Any, Self

import anyio
from anyio.abc import TaskGroup, TaskStatus

from folkmoot.core.config import NodeConfig
from folkmoot.core.errors import ConfigError, FolkmootError, UsageError
from folkmoot.core.protocol.link import Transport
from folkmoot.core.public_names import publish
from folkmoot.core.state.machine import Machine, Registry, is_built_in
from folkmoot.primitives import BUILTIN_MACHINES
from folkmoot.runtime import loggers, new_directory
from folkmoot.runtime.backend import running_task
from folkmoot.runtime.cancellation.shelter import SHELTER, ProtectedTasks, protect_task
from folkmoot.runtime.data_directory import require_working_locks
from folkmoot.runtime.system.local_users import LocalUsers
from folkmoot.server.message_log import encrypt_earlier
from folkmoot.server.progress_report import Progress
from folkmoot.server.server import Server, boot_clock
from folkmoot.server.storage.disk.files import DirectoryFiles, Files
from folkmoot.server.storage.disk.memory import MemoryFiles
from folkmoot.server.storage.keyring import Keyring
from folkmoot.transport.credentials import Credentials, credentials_in
from folkmoot.transport.memory import MemoryNetwork, MemoryTransport
from folkmoot.transport.tcp import TcpTransport, is_loopback

log = loggers.server


class Node:
    """A server that runs in this process for the duration of an `async with` block.

    Leaving the block transfers leadership, finishes requests in flight and flushes the log. If a
    failure such as `StorageError` stops the server, the block raises it, with `applied == "maybe"`.

    Args:
        config: The server's settings.
        machines: Custom state machines to serve in addition to the built-in ones.
        transport: A replacement for the network, for tests.
        files: A replacement for the file system, for tests.
        clock: The monotonic clock.
        rng: The source of randomness.
    """

    _server_type = Server

    def __init__(
        self,
        config: NodeConfig | None = None,
        *,
        machines: Iterable[type[Machine]] = (),
        transport: Transport | None = None,
        files: Files | None = None,
        clock: Callable[[], float] = boot_clock,
        rng: Random | None = None,
    ) -> None:
        self.config = config if config is not None else NodeConfig()
        self.failed: BaseException | None = None
        self.admin_url = ""
        """The URL of the admin port, once it is listening."""
        self._is_started = False
        self._registry = Registry.of([*BUILTIN_MACHINES, *machines], loggers.warn_of_machine)
        self._given_transport = transport
        self._files = files
        self._clock = clock
        self._rng = rng
        self._tasks: TaskGroup | None = None
        self._stopped: anyio.Event | None = None

    async def __aenter__(self) -> Self:
        if self._tasks is not None:
            raise UsageError(
                f"node {self.config.node_id} was already started: create a new Node to restart it"
            )
        self._server_scope = anyio.CancelScope()  # shielded once the server has started: see _run
        # `ProtectedTasks` keeps the server running while asyncio cancels all tasks. A node that is
        # embedded in a `Cluster` uses that cluster's, so that the client stops before the server.
        self._own_protected_tasks = (
            None if SHELTER.get() else ProtectedTasks(self._server_scope.cancel)
        )
        inherited = SHELTER.set(SHELTER.get() or self._own_protected_tasks)
        try:
            await self._start()
        finally:
            SHELTER.reset(inherited)
        return self

    async def _start(self) -> None:
        config = self.config
        transport = self._given_transport
        if transport is None:
            transport = (
                MemoryTransport(MemoryNetwork())
                if config.is_embedded
                else TcpTransport(
                    send_buffer_bytes_max=config.limits.send_buffer_bytes_max,
                    credentials=credentials_in(config.tls, of_server=True),
                    users=admitted_users(config),
                )
            )
        credentials = transport.credentials if isinstance(transport, TcpTransport) else None
        if credentials is None:
            await check_plain_text(config, has_ports=isinstance(transport, TcpTransport))
        self.transport = transport
        new_directory.check_path(config.audit.directory)
        files = self._files
        if files is None and config.data_dir is not None:
            new_directory.check_path(config.data_dir)
            require_working_locks(config.data_dir, is_exclusive=config.storage.exclusive_volume)
            files = DirectoryFiles(config.data_dir, Keyring.load(config.storage.keyring))
        elif files is None:
            files = MemoryFiles()
        self.server = self._server_type(
            *(config, self._registry, files, transport),
            clock=self._clock,
            # A custom clock indicates a simulation, whose output must not depend on the real time.
            unix_clock=time.time if self._clock is boot_clock else None,  # noqa: TID251
            rng=self._rng,
        )
        self._stopped = anyio.Event()
        self._admin_scope = anyio.CancelScope()
        if self._given_transport is None:
            await transport.__aenter__()
        self._tasks = anyio.create_task_group()
        await self._tasks.__aenter__()
        try:
            # Start the admin port first, so that it answers liveness probes during a long recovery.
            if config.admin.listen:
                self.admin_url = await self._tasks.start(self._run_admin, credentials)
            await self._tasks.start(self._run)
            self._server_scope.shield = self._is_started = True
            self.server.replica.report.admin_url = self.admin_url
            if isinstance(files, DirectoryFiles) and files.keyring.keys:
                encrypt_earlier(files.root, files.keyring)
            if credentials is not None:
                self.server.replica.report.certificate = lambda: (
                    credentials.current().ends_at,
                    credentials.has_reload_failed,
                )
        except BaseException as error:
            self._server_scope.cancel()
            await self._leave(type(error), error, error.__traceback__)
            raise

    async def _run(self, *, task_status: TaskStatus[None] = anyio.TASK_STATUS_IGNORED) -> None:
        assert self._stopped is not None
        protect_task()
        if self._own_protected_tasks is not None:
            self._own_protected_tasks.add(running_task(), is_main=True)
        try:
            # After startup this scope is shielded, so a cancelled block can still close its clients
            # before it stops the server. During startup it is not, because a cancelled caller waits
            # for this task to end.
            with self._server_scope, self._logging_hangs():
                await self.server.run(task_status=task_status)
        except Exception as error:
            if self._is_started and isinstance(error, FolkmootError):
                # Closing raises this in place of the error of any call that it has interrupted.
                error.applied = "maybe"
            self.failed = error
            raise
        finally:
            self._admin_scope.cancel()
            self._stopped.set()

    def _logging_hangs(self) -> AbstractContextManager[None]:
        custom = [kind for kind in self._registry.machines.values() if not is_built_in(kind)]
        if not custom:
            return nullcontext()
        from folkmoot.server.hangs.watch import logging_hangs

        return logging_hangs(custom)

    async def _run_admin(
        self, credentials: Credentials | None, *, task_status: TaskStatus[str]
    ) -> None:
        from folkmoot.server.admin.app import AdminApp
        from folkmoot.server.admin.http import HttpServer

        protect_task()
        admin = self.config.admin
        server = HttpServer(
            AdminApp(self),
            admin.listen,
            credentials,
            allowed_hosts=admin.allowed_hosts,
            users=admitted_users(self.config),
        )
        with self._admin_scope:
            await server.run(task_status=task_status)

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> bool | None:
        with anyio.CancelScope(shield=True):
            if self.failed is None:
                await self.stop()
        return await self._leave(kind, error, trace)

    async def _leave(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> bool | None:
        assert self._tasks is not None
        try:
            return await self._tasks.__aexit__(kind, error, trace)
        except BaseExceptionGroup as group:
            if self.failed is not None:
                raise self.failed from self.failed.__cause__
            if group.exceptions == (error,):
                return False  # the body's own exception passes through as it is
            raise
        finally:
            if self._given_transport is None:
                await self.transport.__aexit__(None, None, None)

    async def stop(self) -> None:
        """Stop the server gracefully. Idempotent."""
        if self._stopped is not None and not self._stopped.is_set():
            await self.server.stop()
            await self._stopped.wait()

    async def wait_stopped(self) -> None:
        """Wait until the server has stopped. If it failed, `failed` holds the error.

        Raises:
            UsageError: The node has not been started.
        """
        if self._stopped is None:
            raise UsageError(f"node {self.config.node_id} has not been started")
        await self._stopped.wait()

    @property
    def is_serving(self) -> bool:
        """Whether the server has started and is not stopping."""
        return self._is_started and self.failed is None and not self.server.incoming.is_closing

    @property
    def client_address(self) -> str:
        """The address that clients connect to."""
        return self.server.client_address

    @property
    def peer_address(self) -> str:
        """The address that other members connect to."""
        return self.server.peer_address

    @property
    def progress(self) -> Progress | None:
        """The progress of a state restore or snapshot transfer, including during startup."""
        return None if self._tasks is None else self.server.progress.present

    def status(self) -> dict[str, Any]:
        """Return this member's view of itself and the cluster."""
        return self.server.status()

    def __repr__(self) -> str:
        where = self.config.data_dir or "memory"
        return f"<Node {self.config.node_id} of cluster {self.config.cluster!r} in {where}>"


def admitted_users(config: NodeConfig) -> LocalUsers | None:
    """Return the users that a server's ports admit, or None if the user does not matter."""
    if config.tls.directory or config.tls.insecure:
        return None
    try:
        return LocalUsers(config.allowed_users.replace(",", " ").split())
    except LookupError as error:
        raise ConfigError(f"{error}: correct allowed_users (--allow-user)") from None


async def check_plain_text(config: NodeConfig, *, has_ports: bool = True) -> None:
    """Raise ConfigError if a server without TLS would listen on a non-loopback address.

    With `tls.insecure`, log a warning instead. If `has_ports` is false, the server has no client or
    peer port, so only the admin port is checked.
    """
    addresses = [config.client_listen or config.member().client_address] if has_ports else []
    if has_ports and not config.is_embedded:
        addresses.append(config.peer_listen or config.member().peer_address)
    exposed = " or ".join([one for one in addresses if not await is_loopback(one)])
    if exposed:
        risk = f"anyone who can reach {exposed} can read and change all data"
    elif config.admin.listen and not await is_loopback(config.admin.listen):
        access = "read and change all data" if config.admin.anonymous_actions else "read all data"
        access = access if config.admin.browse_data else "see lock names and holders"
        risk = f"anyone who can reach {config.admin.listen} can {access}"
    else:
        return
    risk = f"TLS is not configured: {risk}"
    if not config.tls.insecure:
        raise ConfigError(
            f"{risk}. Set tls.directory (--tls DIR; see `folkmoot certs --help`), or, on a network "
            "that you trust, tls.insecure = true (--insecure)"
        )
    log.warning("%s (tls.insecure)", risk)


publish(globals())
