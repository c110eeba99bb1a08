"""An in-memory implementation of `Files`, for a member without a directory and for scratch data.

Preallocated space uses no memory.
"""

from __future__ import annotations

from collections.abc import Mapping

from folkmoot.core.errors import DirectoryLocked, StorageError
from folkmoot.server.storage.keyring import NO_KEYS, Keyring

UNLIMITED_BYTES = 1 << 62
"""The free space that files in memory report."""


class MemoryFile:
    """One file. `data` ends with the last byte written; then zeros up to `size_bytes`."""

    def __init__(self, data: bytes = b"", size_bytes: int = 0) -> None:
        self.data = bytearray(data)
        self.size_bytes = max(size_bytes, len(data))

    def put(self, offset: int, data: bytes) -> None:
        """Write `data`, and grow the file if necessary."""
        if offset > len(self.data):
            self.data.extend(bytes(offset - len(self.data)))
        self.data[offset : offset + len(data)] = data
        self.size_bytes = max(self.size_bytes, offset + len(data))

    def cut(self, size_bytes: int) -> None:
        """Shorten the file to at most `size_bytes`."""
        del self.data[size_bytes:]
        self.size_bytes = min(self.size_bytes, size_bytes)


class MemoryFiles:
    """Files in memory. They persist after `close`, so the store can be reopened."""

    def __init__(
        self, contents: Mapping[str, bytes] | None = None, keyring: Keyring = NO_KEYS
    ) -> None:
        self.keyring = keyring
        self._names = {name: MemoryFile(data) for name, data in (contents or {}).items()}
        self._locked = False

    def describe(self, name: str) -> str:
        """Return the name with the prefix `memory:`."""
        return f"memory:{name}"

    def lock(self) -> None:
        """Lock the files until `close`."""
        if self._locked:
            raise DirectoryLocked("this in-memory disk is locked by another log in this process")
        self._locked = True

    def create(self, name: str, size_bytes: int = 0) -> None:
        """Make a new file of zeros."""
        if name in self._names:
            raise StorageError(f"cannot create {name}: it exists")
        self._names[name] = MemoryFile(size_bytes=size_bytes)

    def extend(self, name: str, size_bytes: int) -> None:
        """Grow a file with zeros, which take no memory here."""
        file = self._find(name)
        file.size_bytes = max(file.size_bytes, size_bytes)

    def write(self, name: str, offset: int, data: bytes) -> None:
        """Write all of `data`."""
        self._find(name).put(offset, data)

    def read(self, name: str, offset: int = 0, size_bytes: int | None = None) -> bytes:
        """Read, with zeros for what was allocated and never written."""
        file = self._find(name)
        stop = file.size_bytes
        if size_bytes is not None:
            stop = min(stop, offset + size_bytes)
        # A slice, not a view: a file cannot grow in another thread while there is a view of it.
        data = bytes(file.data[offset:stop])
        return data if len(data) >= stop - offset else data.ljust(stop - offset, b"\0")

    def size(self, name: str) -> int:
        """Return the size in bytes."""
        return self._find(name).size_bytes

    def truncate(self, name: str, size_bytes: int) -> None:
        """Shorten a file to at most `size_bytes`."""
        self._find(name).cut(size_bytes)

    def sync(self, name: str) -> None:
        """Only check that the file exists."""
        self._find(name)

    def release(self, name: str) -> None:
        """Do nothing: there are no handles here."""

    def rename(self, old: str, new: str) -> None:
        """Rename atomically."""
        self._names[new] = self._find(old)
        del self._names[old]

    def link(self, name: str, new: str) -> None:
        """Give a file a second name."""
        self._names[new] = self._find(name)

    def unlink(self, name: str) -> None:
        """Remove the name."""
        self._find(name)
        del self._names[name]

    def sync_dir(self, subdir: str = "") -> None:
        """Do nothing: no name outlasts the process."""

    def list(self, subdir: str = "") -> list[str]:
        """Return the names in a directory, sorted."""
        prefix = f"{subdir}/" if subdir else ""
        # Copy the names atomically, because another thread may be creating files.
        names = list(self._names)
        inside = (name[len(prefix) :] for name in names if name.startswith(prefix))
        return sorted(name for name in inside if "/" not in name)

    def free_bytes(self) -> int:
        """Return `UNLIMITED_BYTES`."""
        return UNLIMITED_BYTES

    def close(self) -> None:
        """Release the lock."""
        self._locked = False

    def _find(self, name: str) -> MemoryFile:
        file = self._names.get(name)
        if file is None:
            raise StorageError(f"cannot open memory:{name}: there is no such file")
        return file
