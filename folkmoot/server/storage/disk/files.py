"""The `Files` protocol of synchronous file operations, and its implementation on a real disk.

Each durable step of the storage code is one call to `Files`. Tests can therefore inject a crash at
any step, by cutting the power of a simulated disk at the nth call, and production code needs no
failpoints.

Only one thread at a time may change a given file, but the log writer and the housekeeper may work
on different files concurrently. `read` is safe in any thread.

A name is relative to the data directory, with at most one `/`. Files get mode 0600, directories
0700. Under root, new ones get the owner of the locked directory.

Storage assumes only the following of the disk and file system:
- Once `sync(name)` returns, all earlier writes to that file survive a power cut.
- Once `sync_dir(subdir)` returns, so do all earlier creations, renames and deletions in that
  directory.
- Unsynced writes may survive in any subset, in part, and in any order. `rename` is atomic, but not
  durable by itself.
- A write does not damage durable bytes outside its range (SQLite's "powersafe overwrite").
"""

from __future__ import annotations

import contextlib
import errno
import os
import re
import shutil
from collections import deque
from collections.abc import Callable
from pathlib import Path
from typing import Protocol, TypeVar, cast
from weakref import WeakSet

from folkmoot.core.errors import StorageError, StorageFull
from folkmoot.runtime import data_layout, new_directory
from folkmoot.runtime.system import disk
from folkmoot.runtime.system.ownership import (
    inherit_owner,
    open_inheriting,
    permission_advice,
)
from folkmoot.runtime.system.processes import at_fork
from folkmoot.server.storage.disk.directory_lock import DirectoryLock
from folkmoot.server.storage.keyring import NO_KEYS, Keyring

_ZEROS = bytes(1 << 20)
SPARES = 8
"""The number of file descriptors that a locked directory holds in reserve.

They let the log open new files when the process has run out, which would otherwise stop the server.
"""

T = TypeVar("T")


class Files(Protocol):
    """The file operations that storage needs. Failures raise StorageError or StorageFull."""

    keyring: Keyring
    """This directory's encryption keys. Callers encrypt, and `Files` stores bytes unchanged."""

    def describe(self, name: str) -> str:
        """Return a file's location for use in messages."""

    def lock(self) -> None:
        """Lock the directory until `close`, or raise DirectoryLocked, which names the holder."""

    def create(self, name: str, size_bytes: int = 0) -> None:
        """Create a file of `size_bytes` zeros, allocated rather than sparse. It must not exist."""

    def extend(self, name: str, size_bytes: int) -> None:
        """Grow a file to at least `size_bytes` with zeros, allocated rather than sparse."""

    def write(self, name: str, offset: int, data: bytes) -> None:
        """Write all of `data`; a short write is continued. Not durable before `sync`."""

    def read(self, name: str, offset: int = 0, size_bytes: int | None = None) -> bytes:
        """Read up to `size_bytes` (None: all) from `offset`; shorter at the end of the file."""

    def size(self, name: str) -> int:
        """Return the file's size in bytes."""

    def truncate(self, name: str, size_bytes: int) -> None:
        """Cut a file to `size_bytes`. Never grows it."""

    def sync(self, name: str) -> None:
        """Make the file's bytes durable (fdatasync)."""

    def release(self, name: str) -> None:
        """Close the cached handle of a file that will no longer be written."""

    def rename(self, old: str, new: str) -> None:
        """Rename atomically, replacing `new`. Not durable before `sync_dir`."""

    def link(self, name: str, new: str) -> None:
        """Give a file a second name, which must not exist. Not durable before `sync_dir`."""

    def unlink(self, name: str) -> None:
        """Remove a file. Not durable before `sync_dir`."""

    def sync_dir(self, subdir: str = "") -> None:
        """Make the names in a directory durable."""

    def list(self, subdir: str = "") -> list[str]:
        """Return the names in a directory, sorted; none if there is no such directory."""

    def free_bytes(self) -> int:
        """Return how many more bytes the disk has room for. Safe in any thread."""

    def close(self) -> None:
        """Close all handles and release the lock."""


_OWN_NAME = re.compile(f"{data_layout.DATA_FILE_PATTERN}|{data_layout.INCOMING_FILE_PATTERN}")


def own_names(files: Files, subdir: str) -> list[str]:
    """List Folkmoot's data files in a subdirectory. Foreign files are never read or deleted."""
    return [name for name in files.list(subdir) if _OWN_NAME.fullmatch(name)]


def replace_file(files: Files, name: str, data: bytes, temporary: str, size_bytes: int = 0) -> None:
    """Create or replace a file atomically and durably, padded with zeros to `size_bytes`.

    `temporary` is a name in the same directory. A file that a crash has left there is replaced.
    """
    remove_if_present(files, temporary)
    write_and_rename(files, name, data, temporary, size_bytes)


def write_and_rename(
    files: Files,
    name: str,
    data: bytes,
    temporary: str,
    size_bytes: int = 0,
    *,
    remove_if_full: bool = False,
) -> None:
    """Do the work of `replace_file`, given that `temporary` does not exist.

    A crash at any point leaves either the old file or the new one under `name`. With
    `remove_if_full`, the temporary file is removed if the disk has no space for its data.
    """
    files.create(temporary, size_bytes)
    try:
        files.write(temporary, 0, data)
        files.sync(temporary)
    except StorageFull:
        if remove_if_full:
            remove_if_present(files, temporary)
        raise
    files.rename(temporary, name)
    files.sync_dir(temporary.rpartition("/")[0])


def remove_if_present(files: Files, name: str) -> None:
    """Remove a file if it exists. The removal is not durable before `sync_dir`."""
    subdir, _, base = name.rpartition("/")
    if base in files.list(subdir):
        files.unlink(name)


class DirectoryFiles:
    """`Files` on a real directory.

    Invariants:
    - A handle stays open from a write until it is synced and released. Closing it earlier could
      lose the kernel's only report of a failed write-back.
    - `read` opens its own handle, so another thread cannot close it during the read.
    - The lock and the spare descriptors are held from `lock` until `close`.
    - If another directory replaces the locked one, no file in it is created, renamed or deleted.
    - In a forked child, a locked instance closes its handles and refuses file access. If the child
      kept the lock, the parent could not be restarted.
    """

    def __init__(self, root: str | os.PathLike[str], keyring: Keyring = NO_KEYS) -> None:
        """Create the directory and its parents if they are missing. This does not lock it."""
        self.keyring = keyring
        self._root = Path(root).absolute()  # the program may change its working directory
        self._process = 0
        """The ID of the process that locked the directory."""
        self._is_fork = False
        self._handles: dict[str, int] = {}
        self._spares: deque[int] = deque()
        """Reserve descriptors, which are closed when the process has none left to open a file."""
        self._lock: DirectoryLock | None = None
        try:
            if not self.root.is_dir():
                self.root.mkdir(mode=0o700, parents=True, exist_ok=True)
                self._sync_path(self.root.parent)
        except OSError as error:
            raise self._failed(f"cannot make the data directory {self.root}", error) from error

    @property
    def root(self) -> Path:
        """The directory. Raises StorageError in a fork of the process that has locked it."""
        if self._is_fork:
            raise StorageError(
                f"{self._root} belongs to process {self._process}, and this is its fork "
                f"{os.getpid()}: open a cluster in each process, after the fork"
            )
        return self._root

    def forked(self) -> None:
        """In a forked child, close the inherited handles of a locked directory and disable it."""
        if self._lock is not None:
            for handle in (*self._handles.values(), *self._spares):
                os.close(handle)
            self._handles.clear()
            self._spares.clear()
            self._lock.close()
            self._lock = None
            self._is_fork = True

    def describe(self, name: str) -> str:
        """Return the full path."""
        return str(self.root / name)

    def lock(self) -> None:
        """Lock the directory with a `DirectoryLock`."""
        assert self._lock is None, f"{self.root} is already locked by this object"
        new_directory.claim_if_empty(self.root)
        try:
            self._lock, self._process = DirectoryLock(self.root), os.getpid()
        except OSError as error:
            raise self._failed(f"cannot lock {self.root}", error) from error
        self._refill_spares()
        _LOCKED.add(self)

    def create(self, name: str, size_bytes: int = 0) -> None:
        """Create a file. If its directory is missing, create that durably first."""
        path = self.root / name
        assert name not in self._handles, f"{name} is already open"
        self._check_lock()
        try:
            self._make_directory(path.parent)
            flags = os.O_RDWR | os.O_CREAT | os.O_EXCL
            self._handles[name] = self._open(path, flags)
        except OSError as error:
            raise self._failed(f"cannot create {path}", error) from error
        self.extend(name, size_bytes)

    def extend(self, name: str, size_bytes: int) -> None:
        """Grow a file by writing zeros. Merely allocating the space would slow down later syncs."""
        offset = self.size(name)
        while offset < size_bytes:
            zeros = _ZEROS[: size_bytes - offset]
            self.write(name, offset, zeros)
            offset += len(zeros)

    def write(self, name: str, offset: int, data: bytes) -> None:
        """Write all of `data` at `offset`."""
        handle = self._handles.get(name) or self._handle(name)  # saves a call in the hot path
        try:
            done = disk.write_at(handle, data, offset)
            while done < len(data):
                more = disk.write_at(handle, memoryview(data)[done:], offset + done)
                if more == 0:
                    raise OSError(errno.EIO, "the disk accepted no more bytes")
                done += more
        except OSError as error:
            what = f"cannot write {len(data)} bytes at offset {offset} of {self.root / name}"
            raise self._failed(what, error) from error

    def read(self, name: str, offset: int = 0, size_bytes: int | None = None) -> bytes:
        """Read through a separate handle. Safe in any thread."""
        path = self.root / name
        try:
            handle = self._open(path, os.O_RDONLY)
            try:
                wanted = os.fstat(handle).st_size - offset
                if size_bytes is not None:
                    wanted = min(wanted, size_bytes)
                parts: list[bytes] = []
                while wanted > 0:
                    part = disk.read_at(handle, wanted, offset)
                    if not part:
                        break
                    parts.append(part)
                    offset += len(part)
                    wanted -= len(part)
                return parts[0] if len(parts) == 1 else b"".join(parts)
            finally:
                self._close(handle)
        except OSError as error:
            raise self._failed(f"cannot read {path} at offset {offset}", error) from error

    def size(self, name: str) -> int:
        """Return the file's size in bytes."""
        path = self.root / name
        try:
            return path.stat().st_size
        except OSError as error:
            raise self._failed(f"cannot get the size of {path}", error) from error

    def open_for_writing(self, name: str) -> os.stat_result:
        """Return the identity of the file that writes to `name` will reach, until `release`."""
        try:
            return os.fstat(self._handle(name))
        except OSError as error:
            raise self._failed(f"cannot examine {self.root / name}", error) from error

    def truncate(self, name: str, size_bytes: int) -> None:
        """Shorten a file to at most `size_bytes`."""
        if self.size(name) <= size_bytes:
            return
        try:
            os.ftruncate(self._handle(name), size_bytes)
        except OSError as error:
            raise self._failed(
                f"cannot truncate {self.root / name} to {size_bytes} bytes", error
            ) from error

    def sync(self, name: str) -> None:
        """Sync a file. Never retry after an error: the kernel may have dropped the data."""
        try:
            disk.sync_data(self._handle(name))
        except OSError as error:
            raise self._failed(f"cannot sync {self.root / name}", error) from error

    def release(self, name: str) -> None:
        """Close the handle."""
        handle = self._handles.pop(name, None)
        if handle is not None:
            try:
                self._close(handle)
            except OSError as error:
                raise self._failed(f"cannot close {self.root / name}", error) from error

    def rename(self, old: str, new: str) -> None:
        """Rename a file, closing cached handles and creating the target directory if needed."""
        self._check_lock()
        self.release(old)
        self.release(new)
        try:
            self._make_directory((self.root / new).parent)
            disk.replace(self.root / old, self.root / new)
        except OSError as error:
            raise self._failed(f"cannot rename {self.root / old} to {new}", error) from error

    def link(self, name: str, new: str) -> None:
        """Create a hard link, and its directory if that is missing."""
        self._check_lock()
        try:
            self._make_directory((self.root / new).parent)
            os.link(self.root / name, self.root / new)
        except OSError as error:
            raise self._failed(f"cannot link {self.root / name} to {new}", error) from error

    def unlink(self, name: str) -> None:
        """Remove the file."""
        self._check_lock()
        self.release(name)
        try:
            disk.remove(self.root / name)
        except OSError as error:
            raise self._failed(f"cannot remove {self.root / name}", error) from error

    def sync_dir(self, subdir: str = "") -> None:
        """Make the directory's names durable."""
        try:
            self._sync_path(self.root / subdir)
        except OSError as error:
            raise self._failed(f"cannot sync the directory {self.root / subdir}", error) from error

    def list(self, subdir: str = "") -> list[str]:
        """Return the names, sorted."""
        path = self.root / subdir
        try:
            return sorted(self._retry_with_spares(lambda: os.listdir(path)))
        except FileNotFoundError:
            return []
        except OSError as error:
            raise self._failed(f"cannot list {path}", error) from error

    def free_bytes(self) -> int:
        """Return the free space available to this user. A quota may allow less."""
        # A server calls this about once a second, so the lock is checked regularly.
        self._check_lock()
        try:
            return shutil.disk_usage(self.root).free
        except OSError as error:
            raise self._failed(f"cannot measure the free space at {self.root}", error) from error

    def close(self) -> None:
        """Close all files, and then release the lock."""
        for name in list(self._handles):
            self.release(name)
        if self._lock is not None:
            self._lock.close()
            self._lock = None
        while self._spares:
            os.close(self._spares.pop())

    def _failed(self, what: str, error: OSError) -> StorageError:
        """Translate an error of the operating system, and add the remedy."""
        if error.errno in (errno.ENOSPC, errno.EDQUOT):
            return StorageFull(f"{what}: {error.strerror}; free space on this disk and start again")
        advice = "check the disk and the system log"
        if error.errno == errno.EACCES:
            advice = permission_advice(Path(error.filename or self._root), self._root)
        return StorageError(f"{what}: {error.strerror} (errno {error.errno}); {advice}")

    def _handle(self, name: str) -> int:
        handle = self._handles.get(name)
        if handle is None:
            self._check_lock()
            path = self.root / name
            try:
                handle = self._open(path, os.O_RDWR)
            except OSError as error:
                raise self._failed(f"cannot open {path}", error) from error
            self._handles[name] = handle
        return handle

    def _check_lock(self) -> None:
        if self._lock is not None:
            try:
                self._lock.check()
            except OSError as error:
                raise self._failed(f"cannot check the lock of {self.root}", error) from error

    def _make_directory(self, path: Path) -> None:
        """Durably create a subdirectory if it is missing."""
        if not path.is_dir():
            path.mkdir(mode=0o700, exist_ok=True)
            if self._lock is not None:
                handle = self._retry_with_spares(lambda: disk.open_directory(path, disk.NO_FOLLOW))
                if handle is not None:
                    inherit_owner(handle, self.root)
                    self._close(handle)
            self._sync_path(self.root)

    def _sync_path(self, path: Path) -> None:
        try:
            self._retry_with_spares(lambda: disk.sync_directory(path))
        finally:
            self._refill_spares()

    def _open(self, path: Path, flags: int) -> int:
        # Outside a data directory, a file such as a backup belongs to its creator.
        if self._lock is None:
            return self._retry_with_spares(lambda: disk.open_file(path, flags))
        return self._retry_with_spares(lambda: open_inheriting(path, flags))

    def _close(self, handle: int) -> None:
        os.close(handle)
        if len(self._spares) < SPARES:
            self._refill_spares()

    def _retry_with_spares(self, act: Callable[[], T]) -> T:
        """Call `act`. If the process is out of descriptors, close a spare one and retry."""
        while True:
            try:
                return act()
            except OSError as error:
                if error.errno not in (errno.EMFILE, errno.ENFILE):
                    raise
                try:
                    spare = self._spares.pop()
                except IndexError:
                    raise error from None
                os.close(spare)

    def _refill_spares(self) -> None:
        """Refill the reserve of descriptors as far as possible."""
        with contextlib.suppress(OSError):
            while self._lock is not None and len(self._spares) < SPARES:
                if (spare := disk.open_directory(self.root)) is None:
                    return
                self._spares.append(spare)


_LOCKED: WeakSet[DirectoryFiles] = WeakSet()


def _after_fork() -> None:
    for files in list(_LOCKED):
        files.forked()


at_fork(after_in_child=_after_fork)


class _WithoutSync:
    def __init__(self, files: Files) -> None:
        self._files = files

    def sync(self, name: str) -> None:
        """Do nothing."""

    def sync_dir(self, subdir: str = "") -> None:
        """Do nothing."""

    def __getattr__(self, name: str) -> object:
        return getattr(self._files, name)


def without_sync(files: Files) -> Files:
    """Return the same files, never synced: for tests and measurements (`StorageConfig.fsync`)."""
    return cast("Files", _WithoutSync(files))
