"""Serving a directory's sockets, in a background server or in `folkmoot server`. asyncio only."""

from __future__ import annotations

import asyncio
import os
import socket
from collections.abc import Awaitable, Callable, Coroutine
from contextlib import ExitStack, closing, suppress
from functools import cached_property, partial
from typing import TYPE_CHECKING
from weakref import WeakKeyDictionary, WeakSet

import anyio
import attrs
from anyio.abc import TaskGroup, TaskStatus

from folkmoot.core.errors import DirectoryLocked
from folkmoot.core.protocol.levels import PROGRAM, level_of
from folkmoot.core.state.access.policy import LOCAL
from folkmoot.runtime import loggers
from folkmoot.runtime.data_layout import HARD_STATE
from folkmoot.runtime.system import endpoint, event_loop, volumes
from folkmoot.runtime.system.descriptors import room_for_links
from folkmoot.runtime.system.receipts import ReceiptIssuer
from folkmoot.server.node import Node
from folkmoot.server.unsynced_tail import UnsyncedTail
from folkmoot.shared import directory
from folkmoot.shared.control import ServerInfo, query
from folkmoot.shared.dead_sessions import close_dead_sessions
from folkmoot.shared.installation import Installation
from folkmoot.shared.layout import POLL_S, Layout
from folkmoot.shared.lost_log import LostLogKeeper
from folkmoot.shared.path_claim import check_not_replaced
from folkmoot.shared.releases import check_no_old_workers
from folkmoot.shared.termination import Termination
from folkmoot.transport.base import BaseTransport
from folkmoot.transport.protocol_link import PlainLink, ProtocolLink

if TYPE_CHECKING:
    from folkmoot.server.admin.owner import OwnerConsole

log = loggers.server
_Acceptor = Callable[[], Coroutine[None, None, None]]

CHECK_INTERVAL_S = 0.2
TAKEOVER_TIMEOUT_S = 30.0


async def take_over(layout: Layout) -> None:
    """Take the STARTING and SERVING file locks, asking any running background server to exit.

    Raises DirectoryLocked if `folkmoot server` has the directory, if the locks are not free within
    `TAKEOVER_TIMEOUT_S`, or if clients still use data that was moved or replaced. Raises
    ConfigError if the running server has clients that this release cannot serve.
    """
    with anyio.move_on_after(TAKEOVER_TIMEOUT_S) as waiting:
        while not layout.starting.try_acquire():  # noqa: ASYNC110 - another process
            await anyio.sleep(POLL_S)
        while not layout.serving.try_acquire():
            server = await query(layout)
            if server is not None and not server.background:
                raise DirectoryLocked(
                    f"{layout.root} is held by `folkmoot server`, pid {server.pid}: stop that "
                    f"server, or connect to it with shared://{layout.root}"
                )
            if server is not None:
                check_no_old_workers(layout, server.data_needs)
            layout.takeover.try_acquire()
            await anyio.sleep(POLL_S)
    layout.takeover.release()
    if waiting.cancelled_caught:
        raise DirectoryLocked(
            f"the server for {layout.root} did not exit within {TAKEOVER_TIMEOUT_S:g} s: stop the "
            f"process named in {layout.root}/LOCK"
        )
    check_not_replaced(layout.root)
    with suppress(FileNotFoundError):
        os.unlink(layout.log_lost)
    if not directory.has_data(layout.root):
        directory.sync_parents(layout.root)


class Host:
    """Connects the sockets to a running node, and stops a background node that is not needed."""

    def __init__(self, layout: Layout, node: Node, info: ServerInfo) -> None:
        self._layout = layout
        self._origin = layout.origin()
        self._node = node
        self._info = info
        assert node.server.disk.guard is not None, "a shared directory is on a real disk"
        self._lost_log = LostLogKeeper(layout, node.server.disk.guard)
        self._installation = Installation()
        self._stopping = anyio.Event()
        self._links = BaseTransport(send_buffer_bytes_max=node.config.limits.send_buffer_bytes_max)
        self._buffer = memoryview(bytearray(256 << 10))
        self._with_receipt = WeakSet[ProtocolLink]()
        self._client_pids = WeakKeyDictionary[ProtocolLink, int]()
        self._termination = Termination()

    async def run(self, *, task_status: TaskStatus[None] = anyio.TASK_STATUS_IGNORED) -> None:
        """Serve the sockets until cancelled, or until `stop()`, which also stops the node.

        The caller must first call `take_over`, and then start the node.
        """
        layout, replica = self._layout, self._node.server.replica
        replica.table.limit = min(replica.table.limit, room_for_links())
        close_dead_sessions(replica, layout)
        with suppress(FileNotFoundError):
            # Remove a killed server's socket, since this server might not listen there itself.
            os.unlink(layout.receipts)
        with ExitStack() as stack:
            acceptors = self._listen(stack)
            async with self._links, anyio.create_task_group() as tasks:
                _start_all(tasks, acceptors)
                tasks.start_soon(self._installation.load_later)
                if self._info.background:
                    self._issue_receipts(stack, tasks)
                layout.starting.release()
                log.info("serving shared://%s", layout.root)
                task_status.started()
                while not self._stopping.is_set():
                    self._lost_log.poll(lambda: _start_all(tasks, self._listen(stack)))
                    self._stop_if_unneeded()
                    with anyio.move_on_after(CHECK_INTERVAL_S):
                        await self._stopping.wait()
                await self._node.stop()

    def _listen(self, stack: ExitStack) -> list[_Acceptor]:
        """Create the sockets, and return the functions that accept their connections."""
        layout = self._layout
        return [
            partial(_accept, stack.enter_context(endpoint.listening(path)), serve)
            for path, serve in (
                (layout.socket, self._serve_client),
                (layout.control, self._describe),
                (layout.console, self._serve_console),
            )
        ]

    def stop(self, reason: str) -> None:
        """Begin to stop the node. Idempotent."""
        if not self._stopping.is_set():
            log.info("stopping: %s", reason)
            self._stopping.set()

    def terminate(self, signal_name: str) -> None:
        """Stop a background server after SIGTERM or SIGINT.

        In a systemd service, the server first gives that service's clients time to close.
        """
        self._termination.signalled(signal_name, anyio.current_time())
        self._stop_if_unneeded()

    def _issue_receipts(self, stack: ExitStack, tasks: TaskGroup) -> None:
        """Let the server grant locks without an fsync, if the system's file locks support that.

        Each client on the `receipts` socket gets a receipt: a descriptor whose file lock records
        the last acknowledged log index. See docs/internals/unsynced.md.
        """
        layout, server = self._layout, self._node.server
        try:
            kind = volumes.file_system(layout.root)
            if volumes.is_doubtful(kind) or kind.startswith("fuse"):
                raise OSError(f"file locks on {kind} are not reliable")
            issuer = stack.enter_context(closing(ReceiptIssuer(f"{layout.root}/{HARD_STATE}")))
            listener = stack.enter_context(endpoint.listening(layout.receipts))
        except OSError as error:
            log.info("every lock is synced to the disk: %s", error)
            return
        server.disk.tail = UnsyncedTail(
            server.replica,
            server.disk.store,
            has_receipt=self._with_receipt.__contains__,
            raise_receipts=issuer.raise_to,
            sync=server.disk.sync_tail,
        )
        tasks.start_soon(_accept, listener, partial(self._serve_client, issuer=issuer))

    def _stop_if_unneeded(self) -> None:
        layout = self._layout
        if not self._info.background or self._stopping.is_set():
            return
        has_sockets = os.path.exists(layout.socket) and os.path.exists(layout.control)
        clients = (pid for link, pid in self._client_pids.items() if not link.closed)
        if not has_sockets or not layout.serving.is_intact():
            reason = f"files in {layout.path} were moved or deleted"
        elif layout.takeover.is_held():
            reason = "another server is taking over"
        # The server keeps this lock until it exits, so a new client waits for the exit.
        elif layout.users.try_acquire():
            reason = "no process has the directory open"
        else:
            reason = ""
        if reason and self._lost_log.must_stay():
            # The Raft log was removed or replaced and clients remain, so keep serving. If USERS was
            # acquired above, that was only because the file that they locked was replaced too.
            layout.users.release()
            reason = ""
        if reason := reason or self._termination.reason_to_stop(clients, anyio.current_time()):
            self.stop(reason)

    async def _describe(self, sock: socket.socket, pid: int) -> None:
        self._stop_if_unneeded()
        info = attrs.evolve(
            self._info,
            stopping=self._stopping.is_set() or self._node.server.incoming.is_closing,
            data_needs=self._data_needs(),
            incomplete=self._installation.is_lost,
        )
        with sock, suppress(ConnectionError):
            sock.sendall(info.encode())

    async def _serve_console(self, sock: socket.socket, pid: int) -> None:
        try:
            await self._installation.load()
            await self._console.answer(sock)
        except Exception:  # the import can fail if the package was upgraded on disk
            log.exception("the console failed")
            sock.close()

    @cached_property
    def _console(self) -> OwnerConsole:
        from folkmoot.server.admin.owner import OwnerConsole  # would slow down every start

        return OwnerConsole(self._node)

    def _data_needs(self) -> dict[str, int]:
        replica = self._node.server.replica
        resources = replica.multiplexer.directory.resources.values()
        unseen = set(self._info.machines)
        for resource in resources:
            if not unseen:
                break
            unseen.discard(resource.type_name)
        needed = [PROGRAM, *sorted(self._info.machines.keys() - unseen)]
        return {name: level_of(replica.raft.configuration.levels, name) for name in needed}

    async def _serve_client(
        self, sock: socket.socket, pid: int, issuer: ReceiptIssuer | None = None
    ) -> None:
        def connected(link: ProtocolLink) -> None:
            link.remote, link.identity = f"{self._origin}:{pid}", LOCAL
            self._links.accept(link, self._node.server.incoming.accept_client, self._layout.socket)

        limit = self._node.config.limits.hello_bytes_max
        link = PlainLink(self._links, self._buffer, limit, None, connected)
        self._client_pids[link] = pid
        if issuer is not None:
            issuer.send(sock)
            self._with_receipt.add(link)
        # Defer cancellation until asyncio owns the socket, which could otherwise leak.
        with anyio.CancelScope(shield=True):
            await asyncio.get_running_loop().connect_accepted_socket(lambda: link, sock)


def _start_all(tasks: TaskGroup, functions: list[_Acceptor]) -> None:
    for function in functions:
        tasks.start_soon(function)


async def _accept(
    listener: endpoint.Listener, serve: Callable[[socket.socket, int], Awaitable[None]]
) -> None:
    """Pass each authenticated connection to `serve`, which takes over the socket."""

    async def admit(sock: socket.socket) -> None:
        try:
            with ExitStack() as on_failure:
                on_failure.callback(sock.close)
                pid = await listener.admit(sock)
                on_failure.pop_all()
            await serve(sock, pid)
        except OSError as error:
            sock.close()
            log.warning("rejected a connection to the directory's socket: %s", error)

    async with anyio.create_task_group() as tasks:
        while True:
            try:
                tasks.start_soon(admit, await event_loop.accept(listener.socket))
            except OSError as error:
                log.warning("cannot accept a connection to the directory's socket: %s", error)
                await anyio.sleep(POLL_S)
