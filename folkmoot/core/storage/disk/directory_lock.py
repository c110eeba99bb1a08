"""The lock of a data directory: one process at a time, also where the file LOCK is removed.

Two locks, which end with the process however it ends:

- on the DIRECTORY itself: it cannot be removed and made anew without being another one;
- on LOCK in it, which says who holds the directory. Earlier releases look at nothing else, and some
  file systems (NFS) cannot lock a directory. Neither can Windows, where nobody can remove LOCK
  while it is open.

What it is not: it guards against no process on another machine.

Who drives it: `files.DirectoryFiles`. `check` may be called from any thread.
"""

from __future__ import annotations

import contextlib
import os
import socket
import threading
import time
from pathlib import Path

from folkmoot.core.errors import DirectoryLocked, StorageError
from folkmoot.core.storage import layout
from folkmoot.core.storage.opening import warn_if_doubtful as warn_if_doubtful
from folkmoot.system import disk, locks, volumes
from folkmoot.system.ownership import open_inheriting


class DirectoryLock:
    """Held from its making until `close`."""

    def __init__(self, root: Path) -> None:
        """Take it. Raises DirectoryLocked naming who has it, or OSError."""
        self._root = root
        self._process = os.getpid()
        self._mutex = threading.Lock()
        self._file: int | None = None
        self._directory = disk.open_directory(root)
        try:
            if self._directory is not None:
                self._lock_directory(self._directory)
            self._lock_file()
        except BaseException:
            self.close()
            raise

    def check(self) -> None:
        """Make sure that the directory is still the one that is locked, and put LOCK back.

        Raises StorageError where it was replaced: what is written by name would go into another
        one; DirectoryLocked where another process has made a LOCK of its own.
        """
        with self._mutex:
            if self._directory is not None and not disk.is_at(self._directory, self._root):
                raise StorageError(
                    f"{self._root} was moved, removed or replaced while process {os.getpid()} used "
                    "it: put the directory back, and start again"
                )
            if self._file is None or not disk.is_at(self._file, self._root / layout.LOCK):
                self._close_file()
                self._lock_file()

    def close(self) -> None:
        """Give it up."""
        self._close_file()
        if self._directory is not None:
            self._unlock(self._directory)
            self._directory = None

    def _lock_directory(self, handle: int) -> None:
        with contextlib.suppress(OSError):  # this file system locks only files
            if not locks.try_lock(handle):
                raise self._held()

    def _lock_file(self) -> None:
        # The system makes a failing disk read-only, and that is when its data is to be saved.
        is_writable = not volumes.is_read_only(self._root)
        if not is_writable and not (self._root / layout.LOCK).exists():
            return
        flags = os.O_RDWR | os.O_CREAT if is_writable else os.O_RDONLY
        self._file = handle = open_inheriting(self._root / layout.LOCK, flags)
        if not locks.try_lock(handle):
            raise self._held()
        if is_writable:
            since = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime())
            holder = f"pid {os.getpid()} on {socket.gethostname()} since {since}\n"
            os.ftruncate(handle, 0)
            disk.write_at(handle, holder.encode(), 0)

    def _close_file(self) -> None:
        if self._file is not None:
            self._unlock(self._file)
            self._file = None

    def _unlock(self, handle: int) -> None:
        """Closing alone leaves it locked while a fork has a copy; and a fork must not unlock."""
        if os.getpid() == self._process:
            with contextlib.suppress(OSError):
                locks.unlock(handle)
        os.close(handle)

    def _held(self) -> DirectoryLocked:
        holder = ""
        with contextlib.suppress(OSError):
            holder = (self._root / layout.LOCK).read_text("utf-8", "replace").strip()
        return DirectoryLocked(
            f"{self._root} is held by {holder or 'another process'}: stop that process. If it is a "
            "`folkmoot server`, you can connect to its folkmoot:// address instead. Unless it "
            "belongs to a cluster of several servers, programs can share the directory if all of "
            f"them, including that one, open shared://{self._root}"
        )
