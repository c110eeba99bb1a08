"""Receipts: a number that the kernel keeps for as long as any process has a certain descriptor.

A server uses a receipt to record the last log index that it acknowledged without an fsync. The
number is the offset of the last byte of a lock that belongs to an open file. Passing the descriptor
over a Unix socket lets the lock outlive its issuer. Only Linux has such locks.
"""

from __future__ import annotations

import errno
import os
import socket
import sys

from folkmoot.runtime.system import disk, locks

_DESCRIPTOR_BYTES = 4


class ReceiptIssuer:
    """Records a number in the kernel as a receipt: a lock on a file's bytes 0 to that number."""

    def __init__(self, path: str) -> None:
        """Raises OSError unless the system and the file system support the byte-range lock."""
        self._descriptor = disk.open_file(path, os.O_RDONLY)
        try:
            self.raise_to(1)
            if not reaches_beyond(path, 0):
                raise OSError(errno.ENOLCK, "a lock is not visible to other descriptors")
        except BaseException:
            self.close()
            raise

    def raise_to(self, number: int) -> None:
        """Extend the lock to byte `number`, for all holders of the descriptor. Raises OSError."""
        if self._descriptor < 0:
            raise OSError(errno.EBADF, "the issuer is closed")
        locks.lock_bytes(self._descriptor, 0, number + 1)

    def send(self, sock: socket.socket) -> None:
        """Send the locked descriptor with the first byte of a new connection. Raises OSError."""
        if sys.platform == "linux":
            socket.send_fds(sock, [b"\0"], [self._descriptor])

    def close(self) -> None:
        """Close the descriptor without unlocking, so that the clients' copies keep the lock."""
        descriptor, self._descriptor = self._descriptor, -1
        os.close(descriptor)


def receive(sock: socket.socket) -> int:
    """Return the descriptor that has arrived on a readable socket. Raises OSError if none has."""
    if sys.platform == "linux":
        space = socket.CMSG_LEN(_DESCRIPTOR_BYTES)
        for _, kind, data in sock.recvmsg(1, space, socket.MSG_CMSG_CLOEXEC)[1]:
            if kind == socket.SCM_RIGHTS and len(data) == _DESCRIPTOR_BYTES:
                return int.from_bytes(data, sys.byteorder)
    raise OSError(errno.EBADMSG, "no descriptor was received")


def reaches_beyond(path: str, number: int) -> bool | None:
    """Whether a lock from `ReceiptIssuer` on `path` extends beyond byte `number`.

    Returns False if the system has no such locks, and None if the answer is unknown.
    """
    if not locks.HAS_BYTE_LOCKS:
        return False
    try:
        with open(path, "rb", buffering=0) as file:
            found = locks.locked_range(file.fileno(), number + 1, 1)
    except OSError as error:
        is_unsupported = error.errno in (errno.ENOSYS, errno.EINVAL, errno.ENOTSUP)
        return False if is_unsupported else None
    if found is None:
        return False
    # An empty range is another program's lock on the whole file. That may hide our byte-range lock
    # (the receipt), so the answer is unknown.
    return True if found else None
