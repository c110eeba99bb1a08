"""Sends admin requests to one server, on one connection and without a session."""

from __future__ import annotations

import os
from collections import deque
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from functools import cache
from typing import Any, NamedTuple

import anyio
import attrs
import click
from anyio.abc import ByteStream

from folkmoot.api.url import shared_path
from folkmoot.cli.common.options import Options
from folkmoot.core.config import TlsConfig
from folkmoot.core.errors import ConnectionLost, RemoteProtocolError, from_wire
from folkmoot.core.protocol.client_frames import DIRECTORY, FrameType, decode, encode, hello_frame
from folkmoot.settings.config_sources import client_from_environment
from folkmoot.transport.address import cause_of, parse_address
from folkmoot.transport.client_token import ClientToken
from folkmoot.transport.credentials import Credentials, credentials_in
from folkmoot.transport.frame import FrameReader
from folkmoot.transport.secure_stream import SecureStream
from folkmoot.transport.tls import Tls
from folkmoot.transport.tls_hint import with_tls_hint

_FRAME_BYTES_MAX = 16 << 20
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


class Dropped(ConnectionLost):
    """The server accepted the connection, and then closed it."""


class Conversation:
    """A connection for admin requests, whose responses arrive in request order.

    Methods raise any error that the server sends. They raise ConnectionLost with the address if the
    connection fails, and RemoteProtocolError if the peer is not a Folkmoot server.
    """

    def __init__(self, address: str, stream: ByteStream, timeout_s: float) -> None:
        self.address = address
        self._stream = stream
        self._has_reply = False
        self._timeout_s = timeout_s
        self._reader = FrameReader(_FRAME_BYTES_MAX)
        self._responses: deque[tuple[int, bytes]] = deque()
        self._skipped_types = {FrameType.WELCOME, FrameType.LEADER, FrameType.MEMBERS}

    async def ask(self, operation: str, *arguments: object) -> Any:
        """Send one request and return its result. No earlier request may be outstanding."""
        await self.send(operation, *arguments)
        return await self.answer()

    async def send(self, operation: str, *arguments: object) -> None:
        """Send a request without waiting. Call `answer` to get its result."""
        await self._send(encode(FrameType.ADMIN, 1, operation, list(arguments)))

    async def answer(self, timeout_s: float | None = None) -> object:
        """Wait for and return the result of the oldest outstanding request."""
        _, code, result = await self._next(FrameType.ADMIN_RESULT, timeout_s or self._timeout_s)
        if code is not None:
            raise from_wire(code, str(result))
        return result

    async def index_now(self) -> int:
        """Return an index at or above everything that was acknowledged before this call.

        It is a linearizable read, so it waits for a leader (§6.4).
        """
        operation = [DIRECTORY, "count", []]
        await self._send(encode(FrameType.READ, 1, "linearizable", 0, 0, [operation]))
        _, index, _, _ = await self._next(FrameType.READ_RESULTS, self._timeout_s)
        return int(index)

    async def greet(self, who: Expected) -> None:
        """Send HELLO. If `who` names a member, wait for WELCOME and verify the server's node ID."""
        token = ClientToken(_tls()).current()
        await self._send(hello_frame(bytes.fromhex(who.cluster_id), _NAME, token))
        if who.node_id:
            self._skipped_types.remove(FrameType.WELCOME)
            _, _, node_id, *_ = await self._next(FrameType.WELCOME, self._timeout_s)
            if node_id != who.node_id:
                raise ConnectionLost(
                    f"{self.address} reached member {node_id}, not {who.node_id}: put that "
                    "member's direct address in --url"
                )

    async def _send(self, data: bytes) -> None:
        try:
            with anyio.fail_after(self._timeout_s):
                await self._stream.send(data)
        except TimeoutError:
            raise self._timeout_error(self._timeout_s) from None
        except (OSError, anyio.BrokenResourceError) as error:
            raise self._lost(cause_of(error)) from None

    async def _next(self, wanted: FrameType, timeout_s: float) -> list[Any]:
        try:
            with anyio.fail_after(timeout_s):
                while not self._responses:
                    self._take(await self._stream.receive())
        except TimeoutError:
            raise self._timeout_error(timeout_s) from None
        except anyio.EndOfStream:
            raise self._lost("closed by the other side") from None
        except (OSError, anyio.BrokenResourceError) as error:
            raise self._lost(cause_of(error)) from None
        frame_type, body = self._responses.popleft()
        if frame_type != wanted:
            raise RemoteProtocolError(f"{self.address} sent a frame of type {frame_type}")
        return decode(frame_type, body)

    def _take(self, data: bytes) -> None:
        for frame_type, _, body in self._reader.feed(data):
            self._has_reply = True
            if frame_type == FrameType.REFUSED:
                code, message = decode(frame_type, body)
                raise from_wire(code, f"{self.address}: {message}")
            if frame_type not in self._skipped_types:
                self._responses.append((frame_type, body))

    def _lost(self, reason: str) -> ConnectionLost:
        is_plaintext = not (isinstance(self._stream, SecureStream) or shared_path(self.address))
        reason = with_tls_hint(reason, is_plaintext=is_plaintext, has_reply=self._has_reply)
        return Dropped(f"{self.address}: {reason}")

    def _timeout_error(self, timeout_s: float) -> ConnectionLost:
        return ConnectionLost(f"{self.address} did not answer within {timeout_s:g} s")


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


async def _connect(address: str) -> ByteStream:
    if (root := shared_path(address)) is not None:
        from folkmoot.cli.common import shared_directory

        return await shared_directory.connect(root)
    host, port = parse_address(address)
    credentials = _credentials()
    stream = await anyio.connect_tcp(host, port)
    if credentials is None:
        return stream
    secured = SecureStream(stream, Tls(credentials, accepts=False))
    await secured.shake_hands()
    return secured


@asynccontextmanager
async def conversation(
    address: str, *, timeout_s: float, who: Expected = ANYONE
) -> AsyncIterator[Conversation]:
    """Connect to the server at `address`.

    A server that does not match `who` causes OtherCluster or ConnectionLost.
    """
    try:
        with anyio.fail_after(timeout_s):
            stream = await _connect(address)
    except TimeoutError:
        raise ConnectionLost(f"{address} did not answer within {timeout_s:g} s") from None
    except UnicodeError as error:
        raise ConnectionLost(f"{address} has no valid host name: {error}") from None
    except (OSError, anyio.BrokenResourceError) as error:
        raise ConnectionLost(f"{address}: {cause_of(error)}") from None
    async with stream:
        connection = Conversation(address, stream, timeout_s)
        await connection.greet(who)
        yield connection
