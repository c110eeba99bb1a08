"""Accepts HTTPS connections, so that the gateway's limits also cover their TLS handshakes.

An event loop's own server reports a connection only after its handshake. Until then, the gateway
could neither count nor close it.
"""

import asyncio
import socket
from collections.abc import Callable
from contextlib import suppress

from uvicorn.protocols.http.httptools_impl import HttpToolsProtocol

from folkmoot.gateway.connection import Connection
from folkmoot.runtime import loggers
from folkmoot.runtime.system.event_loop import accept
from folkmoot.transport.credentials import HttpsCertificate

logger = loggers.gateway

_ACCEPTS_AT_ONCE = 4
"""Waiting for the listener takes several turns of the event loop, so one at a time would be slow on
a busy gateway. With many at a time, their handshakes would stall the loop, and time out together.
"""
_RETRY_S = 1.0


class _Handshake(asyncio.Transport):
    """A connection's transport until its handshake has ended. Closing it cancels the handshake."""

    def __init__(self, task: asyncio.Task[None], sock: socket.socket) -> None:
        super().__init__({"socket": sock})
        self._task = task

    def write(self, data: object) -> None:
        """Drop an error response, which cannot be encrypted yet."""

    def is_closing(self) -> bool:
        return bool(self._task.cancelling())

    def close(self) -> None:
        self._task.cancel()

    abort = close


class HttpsConnection(Connection):
    """A connection that counts towards the limits from the start of its handshake."""

    def start(self, sock: socket.socket, certificate: HttpsCertificate) -> None:
        """Take over an accepted socket, and start its handshake."""
        self._handshake = self.loop.create_task(self._shake_hands(sock, certificate))

    async def _shake_hands(self, sock: socket.socket, certificate: HttpsCertificate) -> None:
        handshake = _Handshake(self._handshake, sock)
        super().connection_made(handshake)
        try:
            with suppress(OSError):  # anyone can fail a handshake, so that is not logged
                await self.loop.connect_accepted_socket(lambda: self, sock, ssl=certificate.context)
        finally:
            if self.transport is handshake:  # the event loop does not report such a loss
                self.connection_lost(ConnectionAbortedError())
            del self._handshake

    def connection_made(self, transport: asyncio.Transport) -> None:  # type: ignore[override]
        """Switch to the encrypted transport. The connection has already been counted."""
        HttpToolsProtocol.connection_made(self, transport)


async def accept_https(
    listener: socket.socket,
    certificate: HttpsCertificate,
    connection: Callable[[], HttpsConnection],
) -> None:
    """Accept connections on a non-blocking listener until cancelled."""
    while True:
        try:
            sock = await accept(listener)
            connection().start(sock, certificate)
            for _ in range(_ACCEPTS_AT_ONCE - 1):
                sock, _address = listener.accept()
                connection().start(sock, certificate)
        except (BlockingIOError, ConnectionError):
            continue
        except OSError as error:  # for example, no file descriptor is left
            logger.warning("cannot accept a connection, retrying in %g s: %s", _RETRY_S, error)
            await asyncio.sleep(_RETRY_S)
