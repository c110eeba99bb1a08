"""Reserving a directory's path while it has clients, even if it is moved or deleted. Linux only.

A new directory at that path would grant the locks that those clients still hold. Each client
therefore read-locks one byte of the parent directory: the name selects a range, and the inode
selects the byte in it. Openers only test these locks, so a paused opener blocks nobody.
"""

from __future__ import annotations

import os
import zlib
from contextlib import suppress
from hashlib import sha256

from folkmoot.core.errors import DirectoryLocked
from folkmoot.shared.directory import has_data
from folkmoot.shared.layout import HELD_LOCKS
from folkmoot.system import locks

_RANGE = 1 << 24


class PathClaim:
    """One client's reservation. It has no effect if the parent cannot be read or locked."""

    def __init__(self, root: str) -> None:
        self._root = root
        self._descriptors: list[int] = []
        self._pid = 0

    def acquire(self) -> None:
        """Reserve the path for the initialized directory that is there now. Idempotent."""
        if locks.HAS_BYTE_LOCKS and not self._descriptors:
            parent, start = _range_of(self._root)
            self._pid = os.getpid()
            HELD_LOCKS.add(self)
            with suppress(OSError):
                for path in parent, self._root:  # an open inode's number is not reused
                    self._descriptors.append(locks.open_for_byte_locks(path))
                byte = start + _offset_of(os.fstat(self._descriptors[1]))
                locks.lock_byte(self._descriptors[0], byte)

    def release(self) -> None:
        """Give up the reservation. A forked child only closes its copy."""
        descriptors, self._descriptors = self._descriptors, []
        HELD_LOCKS.discard(self)
        if descriptors and self._pid == os.getpid():
            with suppress(OSError):
                locks.unlock_bytes(descriptors[0])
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
    if locks.HAS_BYTE_LOCKS:
        parent, start = _range_of(root)
        with suppress(OSError):
            descriptor = locks.open_for_byte_locks(parent)
            try:
                found = locks.locked_range(descriptor, start, _RANGE)
            finally:
                os.close(descriptor)
            if found is not None and len(found) == 1:
                return found.start - start
    return None


def _range_of(root: str) -> tuple[str, int]:
    parent, name = os.path.split(os.path.realpath(root))
    return parent, (int.from_bytes(sha256(os.fsencode(name)).digest()[:5]) >> 2) * _RANGE


def _offset_of(directory: os.stat_result) -> int:
    return zlib.crc32(b"%d" % directory.st_ino) % _RANGE
