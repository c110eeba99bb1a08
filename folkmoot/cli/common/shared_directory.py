"""How commands use a `shared://` URL."""

from __future__ import annotations

import os
from collections.abc import Awaitable, Callable, Mapping
from contextlib import suppress
from typing import Any, TypeVar

import anyio
import click
from anyio.abc import SocketStream

from folkmoot.core.errors import ConnectionLost
from folkmoot.core.protocol.link import Link, Receiver
from folkmoot.core.state.access.policy import LOCAL
from folkmoot.runtime.system import endpoint, locks
from folkmoot.shared import directory
from folkmoot.shared.attachment import KEEPS_KEY, KEEPS_LEVEL, Attachment
from folkmoot.shared.control import query
from folkmoot.shared.layout import Layout
from folkmoot.transport.base import BaseTransport
from folkmoot.transport.stream_link import StreamLink

_T = TypeVar("_T")
_REPEATS_MAX = 4
"""Limits retries, in case the request itself crashes each server, as by exhausting its memory."""
_ADDING = frozenset(
    {"set", "pub", "lock", "semaphore", "elect", "cron", "bench", "put", "work", "add", "down"}
    | {"import", "advance", "ids next", "limiter take", "create"}
)
"""The commands, and the actions of commands like `counter`, that create a missing directory."""


def command_adds_data() -> bool:
    """Whether the current command is useful on an empty directory."""
    context = click.get_current_context()
    action = context.params.get("action", context.command.name)
    is_adding = action in _ADDING or f"{context.command.name} {action}" in _ADDING
    return is_adding and not context.params.get("dry_run")


def protect_directory() -> None:
    """Keep the current task from changing a directory's encryption or its feature level.

    Commands that add data may do both, as an application does. `keyring status --wait` and
    `upgrade finish` may each make the change that they wait for, which would otherwise never come
    on a directory that no other process has open.
    """
    context, adds_data = click.get_current_context(), command_adds_data()
    awaits_key = context.command_path.endswith("keyring status") and context.params["wait"]
    KEEPS_KEY.set(not (adds_data or awaits_key))
    KEEPS_LEVEL.set(not (adds_data or context.command_path.endswith("upgrade finish")))


def check_exists(root: str) -> None:
    """Raise StorageError unless the directory has data, or a server is creating it."""
    directory.validate(root)
    if not Layout(root).exists():
        directory.require_data(root)


async def keep_serving(root: str) -> None:
    """Keep a server running until the current command ends."""
    context, key = click.get_current_context(), _key(root)
    if key not in context.meta:
        check_exists(root)
        protect_directory()
        attachment = context.meta[key] = Attachment(root)
        context.call_on_close(lambda: anyio.run(attachment.detach))
    with anyio.CancelScope() as waiting:
        await context.meta[key].ensure_server(on_silence=waiting.cancel)


def _key(root: str) -> str:
    return f"folkmoot.shared:{root}"


async def repeat_on_next_server(root: str, attempt: Callable[[], Awaitable[_T]]) -> _T:
    """Run `attempt`, and run it again if it lost its connection because the server changed."""
    for _ in range(_REPEATS_MAX):
        server = _server_identity(root)
        try:
            return await attempt()
        except ConnectionLost as error:
            if isinstance(error.__context__, TimeoutError):  # the command's time is used up
                raise
            await keep_serving(root)
            if _server_identity(root) == server:
                raise
    return await attempt()


def _server_identity(root: str) -> tuple[int, int] | None:
    """Identify the latest server by its socket. Process IDs can repeat in other containers."""
    with suppress(OSError):
        status = os.stat(Layout(root).control)
        return status.st_ino, status.st_mtime_ns
    return None


class SocketTransport(BaseTransport):
    """Connects to a directory's running server. Unlike a client's transport, it starts none."""

    def __init__(self, root: str) -> None:
        super().__init__()
        self._socket = Layout(root).socket

    async def connect(self, address: str, receiver: Receiver, *, frame_bytes_max: int) -> Link:
        """Connect to the server. Raises OSError."""
        stream = await endpoint.stream_of(await endpoint.connect(self._socket))
        link = StreamLink(self, stream, address, frame_bytes_max)
        link.identity = LOCAL
        link.hand_out(receiver)
        self._running().start_soon(link.run)
        return link


async def connect_to_console(root: str) -> SocketStream:
    """Connect to the running server's web console. Raises ConnectionLost."""
    try:
        return await endpoint.stream_of(await endpoint.connect(Layout(root).console))
    except OSError as error:
        raise ConnectionLost(
            f"the server for shared://{root} offers no console ({error.strerror}): restart the "
            f"process named in {root}/LOCK with this release of Folkmoot"
        ) from error


def with_address(status: Mapping[str, Any], url: str) -> Mapping[str, Any]:
    """List the server under the URL that reached it. A background server has no other address."""
    members = [
        {**one, "client_address": url} if one["node_id"] == status["node_id"] else one
        for one in status["members"]
    ]
    return {**status, "members": members}


async def describe_server(root: str, timeout_s: float) -> dict[str, object]:
    """Return which process serves the directory, without starting one."""
    check_exists(root)
    layout = Layout(root)
    with anyio.move_on_after(timeout_s):
        while layout.has_server() or _has_clients(layout):  # a client starts the next server
            if (server := await query(layout)) is not None and not server.stopping:
                return {"pid": server.pid, "background": server.background}
            # This command may be the only client, so it must start the server itself.
            if _key(root) in click.get_current_context().meta:
                await keep_serving(root)
            await anyio.sleep(0.05)
        raise ConnectionLost(f"no process has shared://{root} open, so no server is running")
    if not layout.has_server():
        raise ConnectionLost(
            f"the processes that have shared://{root} open have not started a server within "
            f"{timeout_s:g} s: check that they are not paused, and read {layout.log}"
        )
    raise ConnectionLost(
        f"the server for shared://{root} did not answer within {timeout_s:g} s: check the process "
        f"named in {root}/LOCK"
    )


def _has_clients(layout: Layout) -> bool:
    with suppress(OSError), open(layout.users.path, "r+b", buffering=0) as users:
        return not locks.try_lock(users.fileno())
    return False
