"""File locks. The system releases each of them when its process ends.

- An ordinary lock belongs to an open file, so it also excludes other threads. A fork shares it.
- A visible lock is exclusive, and other processes can test it without obstructing its next holder.
- A byte lock is a shared lock on one byte, which can be tested too. Only Linux has these.
"""

from __future__ import annotations

import errno
import os
import struct
import sys
from collections.abc import Callable

HAS_BYTE_LOCKS = sys.platform == "linux"

if sys.platform == "win32":
    from folkmoot.runtime.system import _windows

    _SIGNS = range(1, 4)
    """The slots (lockable bytes) that show other processes that a file is locked.

    Windows can test a lock only by taking it, which could block the next holder. The holder
    therefore takes slot 0 for exclusion, and any one of these slots as a sign. Testers try only
    these slots, one at a time, so a paused tester blocks only one of them.
    """

    def try_lock(descriptor: int, *, shared: bool = False) -> bool:
        """Try to lock the file without waiting, and return whether that succeeded."""
        return _windows.lock(descriptor, shared=shared)

    def lock(descriptor: int) -> None:
        """Lock the file exclusively, waiting if necessary."""
        _windows.lock(descriptor, wait=True)

    def unlock(descriptor: int) -> None:
        """Release the lock from `lock` or `try_lock`, if it is held."""
        _windows.unlock(descriptor)

    def try_lock_visibly(descriptor: int) -> bool:
        """Try to take an exclusive lock that other processes can test with `is_locked_visibly`."""
        if try_lock(descriptor) and any(_windows.lock(descriptor, slot) for slot in _SIGNS):
            return True
        unlock(descriptor)
        return False

    def unlock_visibly(descriptor: int) -> None:
        """Release the lock from `try_lock_visibly`, if it is held."""
        for slot in 0, *_SIGNS:
            _windows.unlock(descriptor, slot)

    def is_locked_visibly(descriptor: int) -> bool:
        """Whether the file is locked through `try_lock_visibly`."""
        for slot in _SIGNS:
            if not _windows.lock(descriptor, slot, shared=True):
                return True
            _windows.unlock(descriptor, slot)
        return False

else:
    import fcntl

    def try_lock(descriptor: int, *, shared: bool = False) -> bool:
        """Try to lock the file without waiting, and return whether that succeeded."""
        kind = fcntl.LOCK_SH if shared else fcntl.LOCK_EX
        return _is_granted(fcntl.flock, descriptor, kind | fcntl.LOCK_NB)

    def lock(descriptor: int) -> None:
        """Lock the file exclusively, waiting if necessary."""
        fcntl.flock(descriptor, fcntl.LOCK_EX)

    def unlock(descriptor: int) -> None:
        """Release the lock from `lock` or `try_lock`, also for forked processes that share it."""
        fcntl.flock(descriptor, fcntl.LOCK_UN)

    def try_lock_visibly(descriptor: int) -> bool:
        """Try to take an exclusive lock that other processes can test with `is_locked_visibly`.

        Closing any of this process's descriptors for the file releases the lock.
        """
        return _is_granted(fcntl.lockf, descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)

    def unlock_visibly(descriptor: int) -> None:
        """Release the lock from `try_lock_visibly`, if it is held."""
        fcntl.lockf(descriptor, fcntl.LOCK_UN)

    def is_locked_visibly(descriptor: int) -> bool:
        """Whether another process has locked the file through `try_lock_visibly`."""
        return not _is_granted(os.lockf, descriptor, os.F_TEST, 0)

    def _is_granted(request: Callable[..., object], *arguments: int) -> bool:
        try:
            request(*arguments)
        except OSError as error:
            if error.errno not in (errno.EAGAIN, errno.EACCES):
                raise
            return False
        return True


def is_locked(descriptor: int) -> bool:
    """Whether another open file holds an exclusive lock from `lock` or `try_lock`.

    The test briefly takes a shared lock.
    """
    if is_free := try_lock(descriptor, shared=True):
        unlock(descriptor)
    return not is_free


_F_OFD_GETLK, _F_OFD_SETLK = 36, 37  # `fcntl` lacks them if Python was built for an old libc
_F_RDLCK, _F_WRLCK, _F_UNLCK = 0, 1, 2
_FLOCK = struct.Struct("hhqqi4x")


def open_for_byte_locks(directory: str) -> int:
    """Open a directory, whose bytes can be locked like those of a file."""
    if sys.platform == "linux":
        return os.open(directory, os.O_RDONLY | os.O_DIRECTORY)
    raise OSError(errno.ENOSYS, "byte locks need Linux")


def lock_byte(descriptor: int, byte: int) -> None:
    """Take a shared lock on one byte. It belongs to the open file description, not the process."""
    _byte_request(descriptor, _F_OFD_SETLK, _F_RDLCK, byte, 1)


def lock_bytes(descriptor: int, start: int, count: int) -> None:
    """Take a shared lock on a byte range. It merges with this open file's overlapping locks."""
    _byte_request(descriptor, _F_OFD_SETLK, _F_RDLCK, start, count)


def unlock_bytes(descriptor: int) -> None:
    """Release all byte locks of an open file."""
    _byte_request(descriptor, _F_OFD_SETLK, _F_UNLCK, 0, 0)


def locked_range(descriptor: int, start: int, count: int) -> range | None:
    """Return the range of one lock that overlaps the given bytes, or None if there is none.

    A lock that extends indefinitely is returned as an empty range.
    """
    reply = _byte_request(descriptor, _F_OFD_GETLK, _F_WRLCK, start, count)
    kind, _, byte, length, _ = _FLOCK.unpack(reply)
    return None if kind == _F_UNLCK else range(byte, byte + length)


def _byte_request(descriptor: int, command: int, kind: int, start: int, count: int) -> bytes:
    if sys.platform == "linux":
        return fcntl.fcntl(descriptor, command, _FLOCK.pack(kind, os.SEEK_SET, start, count, 0))
    raise OSError(errno.ENOSYS, "byte locks need Linux")
