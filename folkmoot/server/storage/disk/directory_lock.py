"""Restricts a data directory to one process at a time, even if its LOCK file is deleted.

There are two locks, which the operating system releases however the process ends:
- One is on the directory itself, so deleting a file cannot defeat it.
- The other is on the LOCK file, which also names the holder. Some file systems (NFS) cannot lock
  a directory. Neither can Windows, but there an open LOCK file cannot be deleted.

The locks do not protect against processes on other hosts. `check` is safe in any thread.
"""

from __future__ import annotations

import contextlib
import errno
import os
import socket
import threading
import time
from pathlib import Path

from folkmoot.core.errors import DirectoryLocked, StorageError
from folkmoot.runtime import data_layout
from folkmoot.runtime.system import disk, locks
from folkmoot.runtime.system.ownership import open_inheriting

_UNWRITABLE = errno.EROFS, errno.ENOSPC, errno.EDQUOT, errno.EIO, errno.EACCES


class DirectoryLock:
    """An exclusive lock on a data directory, held from construction until `close`."""

    def __init__(self, root: Path) -> None:
        """Acquire the lock. Raises DirectoryLocked, which names the holder, or OSError."""
        self._root = root
        self._process = os.getpid()
        self._mutex = threading.Lock()
        self._file: int | None = None
        self._is_directory_locked = False
        self._directory = disk.open_directory(root)
        try:
            if self._directory is not None:
                self._lock_directory(self._directory)
            self._lock_file()
        except BaseException:
            self.close()
            raise

    def check(self) -> None:
        """Check that the path still leads to the locked directory, and recreate a deleted LOCK.

        Raises StorageError if the directory was moved or replaced, because writes by path would go
        elsewhere. Raises DirectoryLocked if another process has locked a new LOCK file.
        """
        with self._mutex:
            if self._directory is not None and not disk.is_at(self._directory, self._root):
                raise StorageError(
                    f"{self._root} was moved, removed or replaced while process {os.getpid()} used "
                    "it: put the directory back, and start again"
                )
            if self._file is None or not disk.is_at(self._file, self._root / data_layout.LOCK):
                self._close_file()
                self._lock_file()

    def close(self) -> None:
        """Release both locks."""
        self._close_file()
        if self._directory is not None:
            self._unlock(self._directory)
            self._directory = None

    def _lock_directory(self, handle: int) -> None:
        with contextlib.suppress(OSError):  # this file system locks only files
            if not locks.try_lock(handle):
                raise self._held()
            self._is_directory_locked = True

    def _lock_file(self) -> None:
        path = self._root / data_layout.LOCK
        try:
            self._file = open_inheriting(path, os.O_RDWR | os.O_CREAT)
        except OSError as error:
            # The data on a full or failing disk must still be recoverable.
            is_file_optional = self._is_directory_locked or error.errno == errno.EROFS
            if error.errno not in _UNWRITABLE or not (is_file_optional or path.exists()):
                raise
            if not path.exists():
                return
            self._file = disk.open_file(path, os.O_RDONLY)
        if not locks.try_lock(self._file):
            raise self._held()
        since = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime())
        holder = f"pid {os.getpid()} on {socket.gethostname()} since {since}\n"
        # Only messages need the text. Truncating first would give up the file's disk block.
        with contextlib.suppress(OSError):
            os.ftruncate(self._file, disk.write_at(self._file, holder.encode(), 0))

    def _close_file(self) -> None:
        if self._file is not None:
            self._unlock(self._file)
            self._file = None

    def _unlock(self, handle: int) -> None:
        """Close a descriptor, and unlock it first unless this process is a forked child.

        Closing alone would keep the lock while a child has a copy of the descriptor. Unlocking in a
        child would release the parent's lock.
        """
        if os.getpid() == self._process:
            with contextlib.suppress(OSError):
                locks.unlock(handle)
        os.close(handle)

    def _held(self) -> DirectoryLocked:
        holder = ""
        with contextlib.suppress(OSError):
            holder = (self._root / data_layout.LOCK).read_text("utf-8", "replace").strip()
        return DirectoryLocked(
            f"{self._root} is held by {holder or 'another process'}: stop that process. If it is a "
            "`folkmoot server`, you can connect to its folkmoot:// address instead. Unless it "
            "belongs to a cluster of several servers, programs can share the directory if all of "
            f"them, including that one, open shared://{self._root}"
        )
