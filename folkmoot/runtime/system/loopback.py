"""Loopback TCP in place of a Unix socket. Any local user can reach the port, or take it later.

The file at the socket's path holds the port and a secret that is new for each listener. Only its
owner can read it. The listener keeps it locked, so clients do not dial the port of a dead one.
Before any other byte is processed, both sides prove that they know the secret:

    client -> server   hello = random bytes, process ID
    server -> client   challenge = random bytes; HMAC(secret, "server" + hello + challenge)
    client -> server   HMAC(secret, "client" + hello + challenge)

Releases may share a directory, so the file and these messages must stay compatible.
"""

from __future__ import annotations

import errno
import hmac
import os
import socket
import struct
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress

import anyio

from folkmoot.runtime.system import disk, event_loop, locks, ownership
from folkmoot.runtime.system.socket_options import forbid_rebinding

HANDSHAKE_TIMEOUT_S = 10.0
HANDSHAKES_MAX = 128
"""The maximum number of pending handshakes. At the limit, the oldest is dropped, so that idle
connections cannot lock the owner out.
"""

_HOST = "127.0.0.1"
_BYTES = 32
"""The size of a secret, a challenge and an HMAC."""
_ADDRESS = struct.Struct(f">H{_BYTES}s")
_HELLO = struct.Struct(f">{_BYTES}sI")


class Listener:
    """A listening socket and its secret."""

    def __init__(self, sock: socket.socket, secret: bytes) -> None:
        self.socket = sock
        self._secret = secret
        self._handshakes: list[anyio.CancelScope] = []

    async def admit(self, sock: socket.socket) -> int:
        """Authenticate an accepted connection, and return its process ID. Raises OSError."""
        if len(self._handshakes) >= HANDSHAKES_MAX:
            self._handshakes.pop(0).cancel()
        with anyio.move_on_after(HANDSHAKE_TIMEOUT_S) as scope:
            self._handshakes.append(scope)
            try:
                sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                hello, challenge = await _receive(sock, _HELLO.size), os.urandom(_BYTES)
                sock.sendall(challenge + _proof(self._secret, b"server" + hello + challenge))
                await _verify(sock, self._secret, b"client" + hello + challenge)
                return int(_HELLO.unpack(hello)[1])
            finally:
                with suppress(ValueError):
                    self._handshakes.remove(scope)
        raise TimeoutError(errno.ETIMEDOUT, "the peer did not prove the directory's secret in time")


@contextmanager
def listening(path: str) -> Iterator[Listener]:
    """Listen on a free port and publish it at `path`, replacing a dead listener's file."""
    with socket.socket() as sock:
        forbid_rebinding(sock)
        sock.bind((_HOST, 0))
        sock.setblocking(False)
        sock.listen(socket.SOMAXCONN)
        with suppress(FileNotFoundError):
            # Do not reuse an existing file: it may be a copy that other users can read.
            disk.remove(path)
        file, secret = disk.open_file(path, os.O_RDWR | os.O_CREAT | os.O_EXCL), os.urandom(_BYTES)
        try:
            # No client can block this, because clients test the lock only once the file has data.
            locks.lock(file)
            os.write(file, _ADDRESS.pack(sock.getsockname()[1], secret))
            yield Listener(sock, secret)
        finally:
            is_ours = disk.is_at(file, path)
            locks.unlock(file)
            os.close(file)
            if is_ours:
                with suppress(OSError):
                    disk.remove(path)


async def connect(path: str) -> socket.socket:
    """Connect and authenticate. This waits for a listener that is paused. Raises OSError."""
    port, secret = _published(path)
    with ExitStack() as on_failure:
        sock = on_failure.enter_context(socket.socket())
        sock.setblocking(False)
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        await event_loop.connect(sock, (_HOST, port))
        sock.sendall(hello := _HELLO.pack(os.urandom(_BYTES), os.getpid()))
        challenge = await _receive(sock, _BYTES)
        await _verify(sock, secret, b"server" + hello + challenge)
        sock.sendall(_proof(secret, b"client" + hello + challenge))
        on_failure.pop_all()
    return sock


def _published(path: str) -> tuple[int, bytes]:
    with open(path, "rb", buffering=0, opener=disk.open_file) as file:
        if owner := ownership.other_owner(path):
            raise PermissionError(errno.EACCES, f"it belongs to {owner}", path)
        data = file.read(_ADDRESS.size)
        if len(data) < _ADDRESS.size or not locks.is_locked(file.fileno()):
            raise ConnectionRefusedError(errno.ECONNREFUSED, "no server is listening", path)
    port, secret = _ADDRESS.unpack(data)
    return port, secret


def _proof(secret: bytes, message: bytes) -> bytes:
    return hmac.digest(secret, message, "sha256")


async def _verify(sock: socket.socket, secret: bytes, message: bytes) -> None:
    if not hmac.compare_digest(await _receive(sock, _BYTES), _proof(secret, message)):
        raise ConnectionAbortedError("the peer does not know the directory's secret")


async def _receive(sock: socket.socket, size_bytes: int) -> bytes:
    data = b""
    while len(data) < size_bytes:
        if not (more := await event_loop.receive(sock, size_bytes - len(data))):
            raise ConnectionResetError(errno.ECONNRESET, "the peer closed the connection")
        data += more
    return data
