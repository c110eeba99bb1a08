"""A server's data directory, guarded against programs that remove or replace its files.

The log is *lost* once a segment, the manifest or the hard state is no longer the one that the
server wrote. The next start would not find any further write, so those files are never changed
again. A member of a cluster then stops, because the others have its data. A sole server has the
only copy, so it continues with its files in memory: clients can still open sessions, read and save
a backup, while `core/replica/lost_log.py` refuses their writes. When it stops, it copies the files
into a new subdirectory, in case nobody has saved them.

A missing or changed snapshot file is reported, but writes continue, because the log still stores
them. The next start would fail, so a sole server that stops makes the same copy.
"""

from __future__ import annotations

import errno
import math
import os
import shutil
import time
from collections.abc import Callable
from contextlib import closing
from typing import Any, cast
from weakref import WeakSet

from folkmoot.core.diagnostics.damage_advice import MEMBER_REMEDY, describe_loss
from folkmoot.core.errors import StorageCorrupt, StorageError
from folkmoot.runtime import data_layout, native
from folkmoot.runtime.loggers import server as log
from folkmoot.runtime.system import disk
from folkmoot.runtime.system.processes import at_fork
from folkmoot.server.storage.disk.file_watch import SAMPLE_BYTES, FileWatch
from folkmoot.server.storage.disk.files import DirectoryFiles, Files, replace_file, write_and_rename
from folkmoot.server.storage.disk.memory import MemoryFiles
from folkmoot.server.storage.disk.scratch_copy import OverlayFiles

REUSE_S = 0.0002
"""The cheap check's result is reused for this long, so a command and its write share one."""
CHECK_S, BURST_S = 0.02, 2.0
"""On average, the cheap check runs at most once in CHECK_S, which bounds its cost under load. Up to
BURST_S of unused time is saved, so a server that is not busy checks before every write.
"""
SCAN_S = 0.9
"""A check examines every file if the last such scan is this old."""
CLOSE_S = 2.0
"""How long an embedded node continues after it finds its whole directory gone. That lets it close
normally. It must not continue for longer, because a new directory at the same path would grant the
same locks.
"""


class GuardedFiles:
    """`Files` that checks a real directory before changing it. Safe in the same threads.

    - `loss` never changes once it is set, and no later operation changes an existing file.
    """

    def __init__(self, directory: DirectoryFiles, *, is_embedded: bool = False) -> None:
        self.keyring = directory.keyring
        self.is_alone: Callable[[], bool] | None = None
        """Returns whether the server has the only copy of its data. Called from any thread.
        None until the server has started.
        """
        self.on_loss: Callable[[], None] = lambda: None
        """Called once, from any thread, before a sole server begins to refuse writes."""
        self.loss = ""
        """Which file of the log was removed or replaced, or "" while the log is intact."""
        self.changed: dict[str, str] = {}
        """How each file had changed at the last scan. The dict is replaced, never mutated."""
        self._directory, self._root = directory, str(directory.root)
        self._is_embedded = is_embedded
        self._watch = FileWatch(self._root)
        self._originals = _Originals(directory, self._watch)
        self._in_memory: OverlayFiles | None = None
        self._mutex = native.Lock()
        """Guards the watch and the files in memory. It is not held while a file is synced."""
        self._check_at = self._scan_at = self._paid_until = 0.0
        self._lost_at = math.inf

    # -- checking ------------------------------------------------------------------------------

    def check(self) -> str:
        """Return `loss`, after checking the log unless another thread is using it."""
        now = time.monotonic()
        if now >= self._check_at and self._mutex.acquire(blocking=False):
            try:
                if self._watch.may_have_changed() or now >= self._scan_at:
                    self._scan()
                self._paid_until = max(self._paid_until, now - BURST_S) + CHECK_S
                self._check_at = max(self._paid_until, now + REUSE_S)
            finally:
                self._mutex.release()
        return self.loss

    def scan(self) -> str:
        """Return `loss`, after examining every file."""
        with self._mutex:
            self._scan()
        return self.loss

    def is_in_place(self) -> bool:
        """Whether the directory itself is still at its path."""
        return self._watch.is_in_place()

    def _scan(self) -> None:
        if self.loss:
            return
        self.changed, self._scan_at = self._watch.changes(), time.monotonic() + SCAN_S
        if name := max((one for one in self.changed if self._watch.files[one].is_log), default=""):
            loss = f"{name} was {self.changed[name]} while the server was using it"
            self._in_memory = self._overlay_if_alone()
            if self._in_memory is not None:
                log.error("%s: %s", self._root, describe_loss(loss))
                self.on_loss()
            self.loss, self._lost_at = loss, time.monotonic()

    def _overlay_if_alone(self) -> OverlayFiles | None:
        """Return a sole server's original files, with any later changes kept in memory."""
        if self.is_alone is None or not self.is_alone():
            return None
        return OverlayFiles(cast("Files", self._originals), MemoryFiles())

    def _run(self, operation: str, *arguments: object) -> Any:
        """Perform an operation on the directory or, once the log is lost, in memory."""
        if not self.check():
            try:
                return getattr(self._directory, operation)(*arguments)
            except StorageError:
                if not self.scan():
                    raise
        if self._in_memory is None:
            advice = (
                MEMBER_REMEDY if self.is_alone else "Start it again when nothing changes its files."
            )
            raise StorageError(f"{self._root}: {self.loss}, so it cannot store writes. {advice}")
        with self._mutex:
            return getattr(self._in_memory, operation)(*arguments)

    def _read(self, operation: str, name: str, *arguments: object) -> Any:
        """Like `_run`, but use the original of a file that was removed or replaced.

        Raises StorageCorrupt if a file that the directory needs cannot be read.
        """
        try:
            if self.loss or name not in self.changed:
                return self._run(operation, name, *arguments)
        except StorageError as error:
            is_unreadable = getattr(error.__cause__, "errno", None) == errno.EIO
            if self.loss or not (name in self.changed or is_unreadable):
                raise
        with self._mutex:
            if name not in self._watch.files:
                return getattr(self._directory, operation)(name, *arguments)
            return getattr(self._originals, operation)(name, *arguments)

    def _add(self, name: str, *, is_written: bool = False) -> None:
        with self._mutex:
            if not self.loss:
                self._watch.add(name, is_written=is_written)

    # -- the operations of `Files` -------------------------------------------------------------

    def describe(self, name: str) -> str:
        """Return the full path."""
        return self._directory.describe(name)

    def lock(self) -> None:
        """Lock the directory, and begin to watch its files."""
        self._directory.lock()
        _LOCKED.add(self._watch)
        try:
            for subdir in "", data_layout.SNAPSHOT_DIR, data_layout.LOG_DIR:
                for name in reversed(self._directory.list(subdir)):
                    self._add(f"{subdir}/{name}" if subdir else name)
        except BaseException:
            self.close()
            raise

    def create(self, name: str, size_bytes: int = 0) -> None:
        """Create a file of zeros."""
        self._run("create", name)
        self._add(name, is_written=True)
        self.extend(name, size_bytes)

    def extend(self, name: str, size_bytes: int) -> None:
        """Grow a file."""
        self._run("extend", name, size_bytes)

    def write(self, name: str, offset: int, data: bytes) -> None:
        """Write all of `data`. In a file of the log, later checks expect to find it."""
        if time.monotonic() >= self._check_at:  # saves a call in the hot path
            self.check()
        file = self._watch.files.get(name)
        if file is not None and not file.is_written and file.is_log and not self.scan():
            with self._mutex:
                file.begin_writing(self._directory.open_for_writing(name))
        if self.loss or file is None or not file.is_log:
            self._run("write", name, offset, data)
            return
        with self._mutex:
            try:
                self._directory.write(name, offset, data)
            except StorageError:
                file.clear_samples()  # a part of the data may have been written
                raise
            file.latest = offset, data[:SAMPLE_BYTES]
            if file is not self._watch.last_written or offset < file.earlier[0] + SAMPLE_BYTES:
                self._watch.wrote(file)

    def read(self, name: str, offset: int = 0, size_bytes: int | None = None) -> bytes:
        """Read from a file."""
        return cast("bytes", self._read("read", name, offset, size_bytes))

    def size(self, name: str) -> int:
        """Return the file's size in bytes."""
        return cast("int", self._read("size", name))

    def truncate(self, name: str, size_bytes: int) -> None:
        """Shorten a file to at most `size_bytes`."""
        with self._mutex:
            if (file := self._watch.files.get(name)) is not None:
                if file.change():
                    self._scan()
                file.clear_samples()
        self._run("truncate", name, size_bytes)

    def sync(self, name: str) -> None:
        """Sync a file. There is no check, because the write before it has made one."""
        if self.loss:
            self._run("sync", name)
        else:
            self._directory.sync(name)

    def release(self, name: str) -> None:
        """Close the handle for writing."""
        self._directory.release(name)
        with self._mutex:
            if (file := self._watch.files.get(name)) is not None and not self.loss:
                if file.change():
                    self._scan()
                else:
                    self._watch.finished(file)

    def rename(self, old: str, new: str) -> None:
        """Rename a file. A watched target is examined first, as the rename hides any change."""
        with self._mutex:
            if new in self._watch.files:
                self._scan()
            if not self.loss:
                manifest = b""
                try:
                    if new == data_layout.MANIFEST:  # no descriptor preserves it during the rename
                        manifest = self._directory.read(old)
                    with self._watch.renaming(old, new):
                        self._directory.rename(old, new)
                    return
                except StorageError:
                    self._scan()
                    if not self.loss:
                        raise
                if manifest and self._in_memory is not None:
                    replace_file(self._in_memory, new, manifest, old)
                    return
        self._run("rename", old, new)

    def link(self, name: str, new: str) -> None:
        """Create a hard link. That fails once the log is lost, as it would need a copy."""
        if self.check():
            raise StorageError(f"cannot link {self.describe(name)} to {new}: {self.loss}")
        self._directory.link(name, new)
        self._add(new)

    def unlink(self, name: str) -> None:
        """Remove a file."""
        with self._mutex:
            self._watch.forget(name)
        if self.changed.get(name) != "removed":
            self._run("unlink", name)

    def sync_dir(self, subdir: str = "") -> None:
        """Make the directory's names durable."""
        self._run("sync_dir", subdir)

    def list(self, subdir: str = "") -> list[str]:
        """Return the names in a directory, including the watched files that were removed."""
        names = self._run("list", subdir)
        parts = (name.rpartition("/") for name in self.changed if name in self._watch.files)
        return sorted({*names, *(base for parent, _, base in parts if parent == subdir)})

    def free_bytes(self) -> int:
        """Return the free space. A server calls this regularly, so the files are checked too."""
        is_overdue = self._is_embedded and time.monotonic() > self._lost_at + CLOSE_S
        if is_overdue and not self.is_in_place():
            raise StorageError(
                f"{self._root} was moved, removed or replaced while process {os.getpid()} used "
                "it: restore a backup, and start again"
            )
        return cast("int", self._run("free_bytes"))

    def close(self) -> None:
        """Save a sole server's files if any was removed or replaced. Then close them and unlock."""
        self.scan()
        try:
            with self._mutex:
                in_memory, self._in_memory = self._in_memory, None
                if self.changed and not self.loss:  # only snapshot files have changed
                    in_memory = self._overlay_if_alone()
                is_complete = "overwritten" not in self.changed.values()
                if in_memory is not None and is_complete and self.is_in_place():
                    _save(in_memory, self._root)
        finally:
            self._watch.close()
            self._directory.close()


def _save(files: Files, root: str) -> None:
    """Copy the data files into a new subdirectory of `root`, and log the result."""
    stamp = time.strftime("%Y%m%dT%H%M%SZ", time.gmtime())
    path = os.path.join(root, f"{data_layout.SAVED_DIR_PREFIX}{stamp}-{os.urandom(2).hex()}")
    folders = data_layout.SNAPSHOT_DIR, data_layout.LOG_DIR
    names = [f"{folder}/{name}" for folder in folders for name in files.list(folder)]
    try:
        with closing(DirectoryFiles(path)) as copy:
            for name in (
                *names,
                data_layout.HARD_STATE,
                data_layout.MANIFEST,
            ):  # the manifest completes it
                write_and_rename(copy, name, files.read(name), f"{name}.new")
    except StorageError as error:
        shutil.rmtree(path, ignore_errors=True)
        log.error("the data could not be saved before the server stopped: %s", error)
    else:
        log.warning("the data is saved: `folkmoot snapshot save FILE --data %s` reads it", path)


class _Originals:
    """Reads the watched files through their descriptors, whatever has become of their names.

    Other files hold no data of the store, and appear to be empty.
    """

    def __init__(self, directory: DirectoryFiles, watch: FileWatch) -> None:
        self.keyring = directory.keyring
        self._watch = watch

    def list(self, subdir: str = "") -> list[str]:
        parts = (name.rpartition("/") for name in self._watch.files)
        return [base for parent, _, base in parts if parent == subdir]

    def size(self, name: str) -> int:
        return cast("int", self._use(name, lambda one: os.fstat(one).st_size) or 0)

    def read(self, name: str, offset: int = 0, size_bytes: int | None = None) -> bytes:
        wanted = max(self.size(name) - offset, 0) if size_bytes is None else size_bytes
        return cast("bytes", self._use(name, lambda one: disk.read_at(one, wanted, offset)) or b"")

    def _use(self, name: str, act: Callable[[int], object]) -> object:
        if (file := self._watch.files.get(name)) is None:
            return None
        try:
            if file.descriptor is not None:
                return act(file.descriptor)
            with open(file.path, "rb", buffering=0) as opened:
                return act(opened.fileno())
        except OSError as error:
            raise StorageCorrupt(f"cannot read {file.path}: {error.strerror}") from error


_LOCKED: WeakSet[FileWatch] = WeakSet()


def _after_fork() -> None:
    for watch in list(_LOCKED):  # a child would keep the space of deleted files in use
        watch.close()


at_fork(after_in_child=_after_fork)
