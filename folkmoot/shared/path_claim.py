"""Reserving a directory's path while it has clients, even if it is moved or deleted. Linux only.

A new directory at that path would grant the locks that those clients still hold. Each client
therefore read-locks one byte of the parent directory: the name selects a range, and the inode
selects the byte in it. Openers only test these locks, so a paused opener blocks nobody.
"""

from __future__ import annotations

import fcntl
import os
import struct
import sys
import zlib
from contextlib import suppress
from hashlib import sha256

from folkmoot.core.errors import DirectoryLocked
from folkmoot.shared.directory import has_data
from folkmoot.shared.layout import HELD_LOCKS

_F_OFD_GETLK, _F_OFD_SETLK = 36, 37  # `fcntl` lacks them if Python was built for an old libc
_FLOCK = struct.Struct("hhqqi4x")
_RANGE = 1 << 24


class PathClaim:
    """One client's reservation. It has no effect if the parent cannot be read or locked."""

    def __init__(self, root: str) -> None:
        self._root = root
        self._descriptors: list[int] = []
        self._pid = 0

    def acquire(self) -> None:
        """Reserve the path for the initialized directory that is there now. Idempotent."""
        if sys.platform == "linux" and not self._descriptors:
            parent, start = _range_of(self._root)
            self._pid = os.getpid()
            HELD_LOCKS.add(self)
            with suppress(OSError):
                for path in parent, self._root:  # an open inode's number is not reused
                    self._descriptors.append(os.open(path, os.O_RDONLY | os.O_DIRECTORY))
                byte = start + _offset_of(os.fstat(self._descriptors[1]))
                _call(self._descriptors[0], _F_OFD_SETLK, fcntl.F_RDLCK, byte, 1)

    def release(self) -> None:
        """Give up the reservation. A forked child only closes its copy."""
        descriptors, self._descriptors = self._descriptors, []
        HELD_LOCKS.discard(self)
        if sys.platform == "linux" and descriptors and self._pid == os.getpid():
            with suppress(OSError):
                _call(descriptors[0], _F_OFD_SETLK, fcntl.F_UNLCK, 0, 0)
        for descriptor in descriptors:
            os.close(descriptor)


def check_not_replaced(root: str) -> None:
    """Raise DirectoryLocked if clients still use data that is no longer at `root`."""
    claimed = _claimed_offset(root)  # first: a claim is made only after the data exists
    if claimed is not None and not (has_data(root) and claimed == _offset_of(os.stat(root))):
        raise DirectoryLocked(
            f"{root} was moved, deleted or replaced while processes had it open, and they may "
            "still hold locks: put it back, or stop all of them before opening it again"
        )


def _claimed_offset(root: str) -> int | None:
    if sys.platform == "linux":
        parent, start = _range_of(root)
        with suppress(OSError):
            descriptor = os.open(parent, os.O_RDONLY | os.O_DIRECTORY)
            try:
                found = _call(descriptor, _F_OFD_GETLK, fcntl.F_WRLCK, start, _RANGE)
            finally:
                os.close(descriptor)
            kind, _, byte, length, _ = found
            if kind == fcntl.F_RDLCK and length == 1:
                return byte - start
    return None


def _range_of(root: str) -> tuple[str, int]:
    parent, name = os.path.split(os.path.realpath(root))
    return parent, (int.from_bytes(sha256(os.fsencode(name)).digest()[:5]) >> 2) * _RANGE


def _offset_of(directory: os.stat_result) -> int:
    return zlib.crc32(b"%d" % directory.st_ino) % _RANGE


def _call(descriptor: int, command: int, kind: int, start: int, length: int) -> tuple[int, ...]:
    request = _FLOCK.pack(kind, os.SEEK_SET, start, length, 0)
    return _FLOCK.unpack(fcntl.fcntl(descriptor, command, request))
