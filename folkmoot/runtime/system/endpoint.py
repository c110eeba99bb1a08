"""Local endpoints: stream sockets that are named by a path, and that only its owner can use.

They are Unix sockets, or authenticated loopback TCP on Windows. All sockets are non-blocking.
"""

from __future__ import annotations

import asyncio
import socket
import sys
from collections.abc import Iterator
from contextlib import contextmanager

from anyio.abc import SocketStream, UNIXSocketStream

from folkmoot.runtime.system import unix_sockets

__all__ = ["Listener", "attach", "connect", "listening", "stream_of"]

if sys.platform == "win32":
    from folkmoot.runtime.system.loopback import Listener, connect, listening
else:

    class Listener:
        """A listening socket. Pass each connection to `admit` before using it."""

        def __init__(self, sock: socket.socket) -> None:
            self.socket = sock

        async def admit(self, sock: socket.socket) -> int:
            """Return the peer's process ID, or 0 if unknown.

            On Linux, raises OSError for another user. Elsewhere, only file permissions apply.
            """
            return unix_sockets.check_peer(sock)

    @contextmanager
    def listening(path: str) -> Iterator[Listener]:
        """Listen at `path`, which no live listener may be using."""
        with unix_sockets.listening(path) as sock:
            yield Listener(sock)

    async def connect(path: str) -> socket.socket:
        """Connect to a listener of the same user. Raises OSError."""
        return unix_sockets.connect(path)


async def stream_of(sock: socket.socket) -> SocketStream:
    """Hand a connection over to anyio."""
    kind = SocketStream if sock.family == socket.AF_INET else UNIXSocketStream
    return await kind.from_socket(sock)


async def attach(sock: socket.socket, protocol: asyncio.BaseProtocol) -> None:
    """Hand a client's connection over to asyncio."""
    loop = asyncio.get_running_loop()
    if sock.family == socket.AF_INET:
        await loop.create_connection(lambda: protocol, sock=sock)
    else:
        await loop.create_unix_connection(lambda: protocol, sock=sock)
