"""Reserving a directory's path while it has clients, even if it is moved or deleted. Linux only.

A new directory at that path would grant the locks that those clients still hold. Each client
therefore read-locks one byte of the parent directory: the data directory's name selects a range,
and its inode selects the byte in that range. A process that opens the path checks these locks
without taking an exclusive one, so it blocks nobody if it is paused.

Replacing the files inside the directory has the same effect. Each client therefore also locks a
byte of the directory itself, which the inode of the file `hard_state` selects. A server that finds
any file of its log replaced leaves a marker as well (`lost_log.py`).
"""

from __future__ import annotations

import os
import zlib
from contextlib import suppress
from hashlib import sha256

from folkmoot.core.errors import DirectoryLocked
from folkmoot.runtime.data_layout import HARD_STATE
from folkmoot.runtime.system import locks
from folkmoot.shared.directory import has_data
from folkmoot.shared.layout import HELD_LOCKS, Layout

_RANGE = 1 << 24
_FILES_START = 1 << 62
"""The start of the byte range that clients lock in the data directory itself. The other locks on
that directory, from `runtime/system/mapped_proof.py` and from the `PathClaim` of a subdirectory,
use only lower offsets.
"""


class PathClaim:
    """One client's file locks that keep a different data directory from being opened at its path.

    They need Linux. The path is not reserved if its parent directory cannot be locked.
    """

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
            # The directory stays open, so its inode's number is not reused.
            self._lock(self._root, _FILES_START, os.path.join(self._root, HARD_STATE))
            self._lock(parent, start, self._root)

    def _lock(self, directory: str, start: int, claimed: str) -> None:
        with suppress(OSError):
            self._descriptors.append(locks.open_for_byte_locks(directory))
            locks.lock_byte(self._descriptors[-1], start + _offset_of(claimed))

    def release(self) -> None:
        """Give up the reservation. A forked child only closes its copy."""
        descriptors, self._descriptors = self._descriptors, []
        HELD_LOCKS.discard(self)
        for descriptor in descriptors:
            if self._pid == os.getpid():
                with suppress(OSError):
                    locks.unlock_bytes(descriptor)
            os.close(descriptor)


def check_not_replaced(root: str, *, may_connect: bool = False) -> None:
    """Raise DirectoryLocked if clients still use data that is no longer at `root`.

    With `may_connect`, replaced files are no error while the directory's server is running. That
    server still knows the locks, and a client needs it to save the data.
    """
    # Read the clients' byte locks before checking the data. Clients take them only once data
    # exists, so in this order a directory that is just being created cannot appear to have lost its
    # data.
    path, files = _claimed_offset(*_range_of(root)), _claimed_offset(root, _FILES_START)
    if path is None and files is None:
        return
    if path not in (None, _offset_of(root)):
        raise DirectoryLocked(
            f"{root} was moved, deleted or replaced while processes had it open, and they may "
            "still hold locks: put it back, or stop all of them before opening it again"
        )
    layout = Layout(root)
    is_same = has_data(root) and files in (None, _offset_of(os.path.join(root, HARD_STATE)))
    is_lost = not is_same or layout.has_lost_log()
    if is_lost and not (may_connect and layout.has_server()):
        raise DirectoryLocked(
            f"files in {root} were moved, deleted or replaced while processes had it open, and "
            "they may still hold locks: stop all of them before opening it again. If its server "
            f"still runs, first save the data with `folkmoot --url shared://{root} "
            "snapshot save FILE`"
        )


def has_clients(root: str) -> bool:
    """Whether any client has reserved the directory. Always False except on Linux."""
    ranges = _range_of(root), (root, _FILES_START)
    return any(_claimed_offset(*one) is not None for one in ranges)


def _claimed_offset(directory: str, start: int) -> int | None:
    if locks.HAS_BYTE_LOCKS:
        with suppress(OSError):
            descriptor = locks.open_for_byte_locks(directory)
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


def _offset_of(path: str) -> int:
    """Return a lock offset derived from the inode now at `path`, or 0 if there is no such file."""
    try:
        return zlib.crc32(b"%d" % os.stat(path).st_ino) % _RANGE
    except (FileNotFoundError, NotADirectoryError):
        return 0
