"""A data directory that can be worked on without changing it: what is written goes elsewhere.

What it is: the port of `files.py` over two others. What is there already is read from the one
BENEATH; what is made, changed or removed is so only ABOVE, where a file is copied to when it is
first written to. What it is not: durable. Nothing above is ever synced: it is a scratch copy, and
goes when the work is done.

Who drives it: a `LogStore`, for commands that need the state of a member that is stopped. The lock
is the one of the directory beneath, so no server starts in it meanwhile. One thread at a time.
"""

from __future__ import annotations

from folkmoot.core.storage.disk.files import Files


class OverlayFiles:
    """The files beneath, as they would be with the changes above.

    - Beneath, nothing is written but LOCK.
    """

    def __init__(self, beneath: Files, above: Files) -> None:
        """`above` is an empty directory, and this object's alone."""
        self.keyring = beneath.keyring
        self._beneath = beneath
        self._above = above
        self._changed: dict[str, bool] = {}
        """Names that were made, changed or removed, and whether they are there now."""

    def describe(self, name: str) -> str:
        """Return the path of the file as it is read now."""
        return self._of(name).describe(name)

    def lock(self) -> None:
        """Take the directory beneath."""
        self._beneath.lock()

    def create(self, name: str, size_bytes: int = 0) -> None:
        """Make a new file above."""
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
        """Read from where the file is."""
        return self._of(name).read(name, offset, size_bytes)

    def size(self, name: str) -> int:
        """Return the file's size in bytes."""
        return self._of(name).size(name)

    def truncate(self, name: str, size_bytes: int) -> None:
        """Cut a file."""
        if self.size(name) > size_bytes:
            self._copy(name)
            self._above.truncate(name, size_bytes)

    def sync(self, name: str) -> None:
        """Do nothing: what is above is not to survive."""

    def sync_dir(self, subdir: str = "") -> None:
        """Do nothing."""

    def release(self, name: str) -> None:
        """Give up the handle."""
        self._of(name).release(name)

    def rename(self, old: str, new: str) -> None:
        """Rename a file above; what was beneath under its new name is replaced."""
        self._copy(old)
        self._above.rename(old, new)
        self._changed |= {old: False, new: True}

    def link(self, name: str, new: str) -> None:
        """Give the copy of a file a second name."""
        self._copy(name)
        self._above.link(name, new)
        self._changed[new] = True

    def unlink(self, name: str) -> None:
        """Remove a file above, and hide it beneath."""
        if self._changed.get(name):
            self._above.unlink(name)
        self._changed[name] = False

    def list(self, subdir: str = "") -> list[str]:
        """Return the names, sorted."""
        start = f"{subdir}/" if subdir else ""
        found = {*self._beneath.list(subdir), *self._above.list(subdir)}
        return sorted(name for name in found if self._changed.get(start + name, True))

    def free_bytes(self) -> int:
        """Return how many more bytes there is room for above."""
        return self._above.free_bytes()

    def close(self) -> None:
        """Give up every handle and the lock."""
        try:
            self._above.close()
        finally:
            self._beneath.close()

    def _of(self, name: str) -> Files:
        return self._above if name in self._changed else self._beneath

    def _copy(self, name: str) -> None:
        """Have a file above, so that it can be written to. The largest is the active segment."""
        if name not in self._changed:
            data = self._beneath.read(name)
            self.create(name)
            self._above.write(name, 0, data)
