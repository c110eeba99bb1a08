"""Notices when another program removes, replaces or overwrites a data file that is in use.

`rm` and `rsync` change which file a name leads to, while `cp` keeps the file and changes its bytes.
The watch therefore remembers each file's identity and a sample of its latest bytes. It also keeps
the files open, so that they can still be read after they have lost their names.

The frequent check must not call `stat` on the active log segment. Since Linux 6.13, that makes the
next write store a new timestamp, which can make its sync several times slower.
"""

from __future__ import annotations

import os
import re
from collections.abc import Iterator
from contextlib import contextmanager, suppress

from folkmoot.runtime import data_layout
from folkmoot.runtime.system import disk
from folkmoot.runtime.system.descriptors import room_for_links

SAMPLE_BYTES = 128
_DESCRIPTOR_SHARE = 8
"""The watch uses at most one in this many of the descriptors that are free at startup."""
_WATCHED = re.compile(
    f"{data_layout.MANIFEST}|{re.escape(data_layout.NEW_MANIFEST)}|{data_layout.HARD_STATE}"
    f"|({data_layout.LOG_DIR}|{data_layout.SNAPSHOT_DIR})/{data_layout.DATA_FILE_PATTERN}"
)
_NO_SAMPLE = 0, b""


def _contains(descriptor: int, sample: tuple[int, bytes]) -> bool:
    offset, data = sample
    return disk.read_at(descriptor, len(data), offset) == data


class WatchedFile:
    """The expected identity and contents of one file."""

    def __init__(self, name: str, path: str) -> None:
        self.path, self.identity = path, os.stat(path)
        self.is_log = not name.startswith(data_layout.SNAPSHOT_DIR)
        """True for a log segment, the manifest and the hard state. False for a snapshot file."""
        self.descriptor: int | None = None
        self.is_written = False
        """Whether the server has the file open for writing. If so, even an identical copy cannot
        take its place, because later writes would not reach the copy.
        """
        self.latest = self.earlier = _NO_SAMPLE
        """The offset and first bytes of the last write, and of the last one before the previous
        check. The earlier one reveals a copy that was made over the file between the two.
        """
        self._verified: tuple[int, ...] = ()

    def open(self) -> None:
        """Keep the file open, if a descriptor is free and the system can still delete the file."""
        if self.descriptor is None and disk.CAN_MOVE_OPEN_FILES:
            with suppress(OSError):
                self.descriptor = disk.open_file(self.path, os.O_RDONLY)

    def close(self) -> None:
        """Close the descriptor, if there is one."""
        descriptor, self.descriptor = self.descriptor, None
        if descriptor is not None:
            os.close(descriptor)

    def begin_writing(self, identity: os.stat_result) -> None:
        """Follow the file that the server has opened for writing.

        That may be a copy of the watched file, because overlayfs copies a file at this point.
        """
        if not os.path.samestat(identity, self.identity):
            self.close()
        self.identity, self.is_written = identity, True
        self.open()

    def clear_samples(self) -> None:
        """Stop expecting any contents, before the server itself changes the sampled bytes."""
        self.latest = self.earlier = _NO_SAMPLE

    def sample_end(self) -> None:
        """Expect the file's present last bytes."""
        with suppress(OSError), open(self.path, "rb", buffering=0) as file:
            offset = file.seek(max(file.seek(0, os.SEEK_END) - SAMPLE_BYTES, 0))
            self.latest = self.earlier = offset, file.read(SAMPLE_BYTES)

    def change(self) -> str:
        """Return "removed", "replaced", "overwritten", or "" if no change is evident."""
        try:
            found = os.stat(self.path)
            is_same = os.path.samestat(found, self.identity)
            version = found.st_ino, found.st_size, found.st_ctime_ns
            if self.is_written and not is_same:
                return "replaced"
            if self.is_written or version != self._verified:
                with open(self.path, "rb", buffering=0) as file:
                    if not all(
                        _contains(file.fileno(), one) for one in (self.earlier, self.latest)
                    ):
                        return "overwritten" if is_same else "replaced"
                self.earlier, self._verified = self.latest, version
        except (FileNotFoundError, NotADirectoryError):
            return "removed"
        except OSError:  # such as a lack of descriptors, which says nothing about the file
            pass
        return ""


class FileWatch:
    """The files without which one data directory cannot be opened. Not thread-safe."""

    def __init__(self, root: str) -> None:
        self.files: dict[str, WatchedFile] = {}
        self._root, self._identity = root, os.stat(root)
        self._log_dir = os.path.join(root, data_layout.LOG_DIR)
        self._log_version: tuple[int, int] | None = None
        self.last_written: WatchedFile | None = None
        self._descriptors_max = room_for_links() // _DESCRIPTOR_SHARE

    def add(self, name: str, *, is_written: bool = False) -> None:
        """Watch a file in its present state, unless the directory can be opened without it."""
        if _WATCHED.fullmatch(name):
            self.forget(name)
            with suppress(OSError):
                self.files[name] = file = WatchedFile(name, os.path.join(self._root, name))
                file.open()
                file.is_written = is_written
                if not is_written:
                    self.finished(file)

    def forget(self, name: str) -> None:
        """Stop watching a file, before the server itself removes or replaces it."""
        if (file := self.files.pop(name, None)) is not None:
            file.close()

    @contextmanager
    def renaming(self, old: str, new: str) -> Iterator[None]:
        """Close both files while the block renames one to the other.

        If the target is open, Linux's SMB client deletes it and fails, and NFS does not replace it
        atomically.
        """
        files = [self.files[name] for name in (old, new) if name in self.files]
        for file in files:
            file.close()
        try:
            yield
        except BaseException:
            for file in files:
                file.open()
            raise
        self.forget(old)
        self.add(new)

    def wrote(self, file: WatchedFile) -> None:
        """Handle a write to another file than the last, or one that may cover `file.earlier`.

        The caller has already stored the write's sample in `file.latest`.
        """
        self.last_written = file
        if file.latest[0] < file.earlier[0] + len(file.earlier[1]):
            file.earlier = file.latest

    def finished(self, file: WatchedFile) -> None:
        """Record that the server has closed a file."""
        file.is_written = False
        if file is self.last_written:
            self.last_written = None
        file.sample_end()
        if len(self.files) > self._descriptors_max:
            file.close()

    def may_have_changed(self) -> bool:
        """Cheaply test whether the log's folder or its last write has changed."""
        file = self.last_written
        try:
            found = os.stat(self._log_dir)
            before, self._log_version = self._log_version, (found.st_ino, found.st_ctime_ns)
            if before != self._log_version:
                return True
            if file is not None and file.descriptor is not None:
                if not all(_contains(file.descriptor, one) for one in (file.earlier, file.latest)):
                    return True
                file.earlier = file.latest
        except OSError:
            return True
        return False

    def changes(self) -> dict[str, str]:
        """Examine every file, and return how each changed one has changed.

        A directory that was moved as a whole has lost nothing, so `DirectoryLock` reports that.
        """
        found = {name: change for name, file in self.files.items() if (change := file.change())}
        if found and not self.is_in_place():
            descriptors = (file.descriptor for file in self.files.values())
            if all(one is None or os.fstat(one).st_nlink for one in descriptors):
                return {}
        return found

    def is_in_place(self) -> bool:
        """Whether the directory itself is still at its path."""
        with suppress(OSError):
            return os.path.samestat(self._identity, os.stat(self._root))
        return False

    def close(self) -> None:
        """Stop watching all files."""
        for name in list(self.files):
            self.forget(name)
