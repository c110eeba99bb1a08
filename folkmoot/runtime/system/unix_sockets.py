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
    sock = _new_socket()
    try:
        sock.setblocking(False)
        with _shortened(path) as address:
            sock.connect(address)
        check_peer(sock)
    except BaseException as error:
        sock.close()
        # MacOS reports this for a regular file, such as one that a server on Windows left.
        if isinstance(error, OSError) and error.errno == errno.ENOTSOCK:
            raise ConnectionRefusedError(errno.ECONNREFUSED, "not a socket", path) from None
        raise
    return sock


def send_descriptor(sock: socket.socket, descriptor: int) -> None:
    """Pass an open file to the process at the other end. Raises OSError."""
    if sys.platform == "win32":
        raise OSError(errno.ENOTSUP, "Windows cannot pass descriptors over a socket")
    socket.send_fds(sock, [b"?"], [descriptor])


def receive_descriptors(sock: socket.socket) -> list[int]:
    """Wait for one `send_descriptor`. The list is empty once the other end has closed."""
    if sys.platform == "win32":
        return []
    return socket.recv_fds(sock, 1, 1)[1]


@contextmanager
def listening(path: str) -> Iterator[socket.socket]:
    """Listen at `path`, replacing a dead server's socket.

    The caller must hold the data directory's lock, which ensures that no live server uses `path`.
    """
    with _new_socket() as sock:
        with suppress(FileNotFoundError):
            os.unlink(path)
        with _shortened(path) as address:
            sock.bind(address)
        try:
            os.chmod(path, 0o600)
        # virtiofs refuses chmod on a socket. That is harmless if the directory is private.
        except OSError:
            if os.stat(os.path.dirname(path)).st_mode & 0o077:
                raise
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
    """Return the peer's process ID, or 0 if unknown.

    On Linux, raises PermissionError if the peer runs as another user. Elsewhere, it returns 0
    without checking.
    """
    if sys.platform != "linux":
        return 0  # file permissions still apply
    packed = sock.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, _CREDENTIALS.size)
    pid, uid, _ = _CREDENTIALS.unpack(packed)
    if uid != os.geteuid():
        raise PermissionError(
            errno.EACCES,
            f"the peer runs as uid {uid}, not {os.geteuid()}: run both as one user (systemd units "
            "need the same User=, even with DynamicUser=yes)",
        )
    return int(pid)


def _new_socket() -> socket.socket:
    if sys.platform == "win32":
        raise OSError(errno.ENOSYS, "Python has no Unix sockets on Windows")
    return socket.socket(socket.AF_UNIX)


@contextmanager
def _shortened(path: str) -> Iterator[str]:
    """Yield `path` if it fits into a socket address, or else a shorter path to the same file."""
    directory, name = os.path.split(path)
    if len(os.fsencode(path)) <= _PATH_BYTES_MAX:
        yield path
    elif sys.platform == "linux" and os.path.isdir("/proc/self/fd"):
        descriptor = os.open(directory, os.O_RDONLY | os.O_DIRECTORY)
        try:
            yield f"/proc/self/fd/{descriptor}/{name}"
        finally:
            os.close(descriptor)
    else:
        import tempfile

        parent = tempfile.gettempdir()
        if len(os.fsencode(f"{parent}/random-name/d/{name}")) > _PATH_BYTES_MAX:
            parent = "/tmp"  # noqa: S108 - the link is in a new, private directory
        with tempfile.TemporaryDirectory(dir=parent) as short:
            os.symlink(os.path.abspath(directory), f"{short}/d")
            yield f"{short}/d/{name}"
