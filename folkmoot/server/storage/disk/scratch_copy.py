"""A copy-on-write view of a data directory, for offline commands that must not change it.

Existing files are read from the original directory, `beneath`. All changes go to a scratch
directory, `above`, into which a file is copied on its first write. The scratch directory is
temporary, so it is never synced.

Locking the view locks the original, so that no server can start in it. Use it from one thread at a
time.
"""

from __future__ import annotations

from folkmoot.server.storage.disk.files import Files


class OverlayFiles:
    """`Files` that overlays a scratch directory on an original one.

    - No file in the original directory is written, except LOCK.
    """

    def __init__(self, beneath: Files, above: Files) -> None:
        """`above` must be an empty directory that nothing else uses."""
        self.keyring = beneath.keyring
        self._beneath = beneath
        self._above = above
        self._changed: dict[str, bool] = {}
        """For each file that was created, changed or removed, whether it now exists."""

    def describe(self, name: str) -> str:
        """Return the file's path in the directory that currently provides it."""
        return self._of(name).describe(name)

    def lock(self) -> None:
        """Lock the original directory."""
        self._beneath.lock()

    def create(self, name: str, size_bytes: int = 0) -> None:
        """Create a file in the scratch directory."""
        self._above.create(name, size_bytes)
        self._changed[name] = True

    def extend(self, name: str, size_bytes: int) -> None:
        """Grow a file."""
        if self.size(name) < size_bytes:
            self._copy(name)
            self._above.extend(name, size_bytes)

    def write(self, name: str, offset: int, data: bytes) -> None:
        """Write to the copy of a file."""
        self._copy(name)
        self._above.write(name, offset, data)

    def read(self, name: str, offset: int = 0, size_bytes: int | None = None) -> bytes:
        """Read the scratch copy if the file has changed, and otherwise the original."""
        return self._of(name).read(name, offset, size_bytes)

    def size(self, name: str) -> int:
        """Return the file's size in bytes."""
        return self._of(name).size(name)

    def truncate(self, name: str, size_bytes: int) -> None:
        """Shorten a file to at most `size_bytes`."""
        if self.size(name) > size_bytes:
            self._copy(name)
            self._above.truncate(name, size_bytes)

    def sync(self, name: str) -> None:
        """Do nothing, because scratch files need not be durable."""

    def sync_dir(self, subdir: str = "") -> None:
        """Do nothing."""

    def release(self, name: str) -> None:
        """Close the file's cached handle."""
        self._of(name).release(name)

    def rename(self, old: str, new: str) -> None:
        """Rename a file's scratch copy, hiding any originals under either name."""
        self._copy(old)
        self._above.rename(old, new)
        self._changed |= {old: False, new: True}

    def link(self, name: str, new: str) -> None:
        """Give the copy of a file a second name."""
        self._copy(name)
        self._above.link(name, new)
        self._changed[new] = True

    def unlink(self, name: str) -> None:
        """Delete a file's scratch copy, and hide its original."""
        if self._changed.get(name):
            self._above.unlink(name)
        self._changed[name] = False

    def list(self, subdir: str = "") -> list[str]:
        """Return the names, sorted."""
        start = f"{subdir}/" if subdir else ""
        found = {*self._beneath.list(subdir), *self._above.list(subdir)}
        return sorted(name for name in found if self._changed.get(start + name, True))

    def free_bytes(self) -> int:
        """Return the free space in the scratch directory."""
        return self._above.free_bytes()

    def close(self) -> None:
        """Close all handles and release the lock."""
        try:
            self._above.close()
        finally:
            self._beneath.close()

    def _of(self, name: str) -> Files:
        return self._above if name in self._changed else self._beneath

    def _copy(self, name: str) -> None:
        """Copy a file to the scratch directory before its first change.

        It is read whole, because the largest file that changes is the active segment.
        """
        if name not in self._changed:
            data = self._beneath.read(name)
            self.create(name)
            self._above.write(name, 0, data)
