"""Sends admin requests to one server, on one connection and without a session."""

from __future__ import annotations

import os
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, aclosing, asynccontextmanager
from functools import cache
from typing import TYPE_CHECKING, Any, NamedTuple

import anyio
import attrs
import click

from folkmoot.cli.common.options import Options
from folkmoot.client.url import shared_path
from folkmoot.core.config import TlsConfig
from folkmoot.core.diagnostics.obstacles import obstacle_of, with_obstacle
from folkmoot.core.errors import ConnectionLost, FolkmootError
from folkmoot.core.protocol.address import cause_of
from folkmoot.core.protocol.client_frames import DIRECTORY, FrameType, hello_frame
from folkmoot.core.protocol.link import Link
from folkmoot.server import conversation as server_conversation
from folkmoot.settings.config_sources import client_from_environment
from folkmoot.transport.client_token import ClientToken
from folkmoot.transport.credentials import Credentials, credentials_in
from folkmoot.transport.tcp import TcpTransport

if TYPE_CHECKING:
    from folkmoot.cli.common.shared_directory import SocketTransport

_BYTES_MAX = 16 << 20
"""The size limit of a response."""
_NAME = "folkmoot command line"


class Expected(NamedTuple):
    """The identity that a server must have.

    It is checked because an address may lead to another cluster, or to a load balancer.
    """

    cluster_id: str = ""
    """The cluster ID in hexadecimal. An empty string accepts any cluster."""
    node_id: int = 0
    """The member's ID. Zero accepts any member."""


ANYONE = Expected()


class Conversation(server_conversation.Conversation):
    """The command line's connection to one server.

    A connection error names the address. A late response raises ConnectionLost, and a peer that is
    not a Folkmoot server causes RemoteProtocolError.
    """

    def __init__(self, address: str, timeout_s: float) -> None:
        super().__init__(timeout_s)
        self.address = address

    async def index_now(self) -> int:
        """Return an index at or above everything that was acknowledged before this call.

        It is a linearizable read, so it waits for a leader (§6.4).
        """
        _, index, _, _ = await self._read([DIRECTORY, "count", []], "linearizable")
        return int(index)

    async def greet(self, link: Link, who: Expected) -> None:
        """Send HELLO. If `who` names a member, wait for WELCOME and verify the server's node ID."""
        self.write, link.farewell = link.send, self._end_silently
        link.send(hello_frame(bytes.fromhex(who.cluster_id), _NAME, ClientToken(_tls()).current()))
        if who.node_id:
            _, (_, _, node_id, *_) = await self._next(FrameType.WELCOME)
            if node_id != who.node_id:
                raise ConnectionLost(
                    f"{self.address} reached member {node_id}, not {who.node_id}: put that "
                    "member's direct address in --url"
                )

    def _end_silently(self, violation: FolkmootError) -> bytes:
        self.end(violation)
        return b""

    async def _next(self, *wanted: int, timeout_s: float | None = None) -> tuple[int, list[Any]]:
        try:
            return await super()._next(*wanted, timeout_s=timeout_s)
        except TimeoutError:
            raise no_answer(self.address, timeout_s or self._timeout_s) from None
        except FolkmootError as error:
            named = type(error)(f"{self.address}: {Exception.__str__(error)}")
            raise with_obstacle(named, obstacle_of(error)) from None


def no_answer(address: str, timeout_s: float) -> ConnectionLost:
    """Return the error for a server that has not responded in time."""
    return ConnectionLost(f"{address} did not answer within {timeout_s:g} s")


def _tls() -> TlsConfig:
    """Return the current command's TLS settings, or the environment's if no command is running."""
    context = click.get_current_context(silent=True)
    options = None if context is None else context.find_object(Options)
    client = client_from_environment(os.environ) if options is None else options.load().client
    return client.tls


def _credentials() -> Credentials | None:
    """Return the certificates, cached by absolute path because the working directory can change."""
    config = _tls()
    directory = config.directory and os.path.abspath(config.directory)
    return _read_once(attrs.evolve(config, directory=directory))


@cache
def _read_once(config: TlsConfig) -> Credentials | None:
    return credentials_in(config)


def _transport(address: str) -> TcpTransport | SocketTransport:
    if (root := shared_path(address)) is not None:
        from folkmoot.cli.common.shared_directory import SocketTransport

        return SocketTransport(root)
    return TcpTransport(credentials=_credentials())


@asynccontextmanager
async def conversation(
    address: str, *, timeout_s: float, who: Expected = ANYONE
) -> AsyncIterator[Conversation]:
    """Connect to the server at `address`.

    A server that does not match `who` causes OtherCluster or ConnectionLost.
    """
    connection = Conversation(address, timeout_s)
    # `aclosing` keeps errors out of the transport's task group, which would wrap them in a group.
    async with aclosing(AsyncExitStack()) as stack:
        transport = _transport(address)
        await stack.enter_async_context(transport)
        try:
            with anyio.fail_after(timeout_s):
                link = await transport.connect(address, connection, frame_bytes_max=_BYTES_MAX)
        except TimeoutError:
            raise no_answer(address, timeout_s) from None
        except (ConnectionLost, OSError) as error:
            lost = ConnectionLost(f"{address}: {cause_of(error.__cause__ or error)}")
            raise with_obstacle(lost, obstacle_of(error)) from None
        stack.callback(link.abort, "answered")
        await connection.greet(link, who)
        yield connection
