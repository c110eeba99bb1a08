"""Non-blocking Unix sockets that only their owner can use, at paths of any length."""

from __future__ import annotations

import errno
import os
import socket
import struct
import sys
from collections.abc import Iterator
from contextlib import contextmanager, suppress

_PATH_BYTES_MAX = 100
_CREDENTIALS = struct.Struct("iII")


def connect(path: str) -> socket.socket:
    """Connect without waiting. Raises BlockingIOError if the backlog is full, or OSError."""
    sock = socket.socket(socket.AF_UNIX)
    try:
        sock.setblocking(False)
        with _shortened(path) as address:
            sock.connect(address)
        check_peer(sock)
    except BaseException:
        sock.close()
        raise
    return sock


@contextmanager
def listening(path: str) -> Iterator[socket.socket]:
    """Listen at `path`, replacing a dead server's socket. The caller must hold the data's lock."""
    with socket.socket(socket.AF_UNIX) as sock:
        with suppress(FileNotFoundError):
            os.unlink(path)
        with _shortened(path) as address:
            sock.bind(address)
        os.chmod(path, 0o600)
        bound = os.stat(path)
        sock.setblocking(False)
        sock.listen(socket.SOMAXCONN)
        try:
            yield sock
        finally:
            with suppress(OSError):
                if os.path.samestat(bound, os.stat(path)):
                    os.unlink(path)


def check_peer(sock: socket.socket) -> int:
    """Return the peer's process ID, or 0 if unknown. Raises PermissionError for another user."""
    if sys.platform != "linux":
        return 0  # file permissions still apply
    packed = sock.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, _CREDENTIALS.size)
    pid, uid, _ = _CREDENTIALS.unpack(packed)
    if uid != os.geteuid():
        raise PermissionError(errno.EACCES, f"the peer runs as uid {uid}, not {os.geteuid()}")
    return int(pid)


@contextmanager
def _shortened(path: str) -> Iterator[str]:
    if len(os.fsencode(path)) <= _PATH_BYTES_MAX or sys.platform != "linux":
        yield path
        return
    directory, name = os.path.split(path)
    descriptor = os.open(directory, os.O_RDONLY | os.O_DIRECTORY)
    try:
        yield f"/proc/self/fd/{descriptor}/{name}"
    finally:
        os.close(descriptor)
