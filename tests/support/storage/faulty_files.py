"""A disk in memory that injects errors and power cuts.

It lets tests and the simulator run the real storage code on a faulty disk. It never sleeps, and
takes all randomness from its caller.

A simulated power cut follows this model (see ALICE, OSDI '14, on how real file systems behave):
- Synced bytes survive. Each unsynced write survives or is lost independently, regardless of order.
  It may also survive in part, as any prefix or any subset of its 512-byte blocks.
- Synced names survive. Each unsynced create, rename or unlink survives or is lost independently. A
  rename is atomic.
- After a failed sync, the unwritten data is still readable but counts as clean. Later syncs succeed
  and skip it until it is rewritten, as on Linux (bug F2).

The bytes that a write replaces are kept until the next sync.
"""

from __future__ import annotations

import random
from collections.abc import Mapping

import attrs

from folkmoot.core.errors import StorageError, StorageFull
from folkmoot.server.storage.disk.memory import MemoryFile, MemoryFiles
from folkmoot.server.storage.keyring import NO_KEYS, Keyring

_BLOCK_BYTES = 512


class PowerCut(Exception):
    """A simulated power cut prevented this operation. Call `FaultyFiles.crash` to restart."""


@attrs.define
class _Change:
    """One unsynced change of a file: how to undo it and how to do it again."""

    offset: int
    before: bytes
    after: bytes | None
    """The bytes written, or None if the file was truncated at `offset`."""
    length_before: int
    size_before: int
    size_after: int


class _Inode(MemoryFile):
    """One file, and its unsynced changes."""

    def __init__(self, data: bytes = b"", size_bytes: int = 0) -> None:
        super().__init__(data, size_bytes)
        self.pending: list[_Change] = []
        self.on_disk: _Inode | None = None
        """The contents of the simulated disk, once a failed sync has made them differ."""

    def write(self, offset: int, data: bytes, size_after: int) -> None:
        before = bytes(self.data[offset : offset + len(data)])
        length, size = len(self.data), self.size_bytes
        self.pending.append(_Change(offset, before, data, length, size, size_after))
        if data:
            self.put(offset, data)
        self.size_bytes = size_after

    def truncate(self, size_bytes: int) -> None:
        before, length = bytes(self.data[size_bytes:]), len(self.data)
        change = _Change(size_bytes, before, None, length, self.size_bytes, size_bytes)
        self.pending.append(change)
        self.cut(size_bytes)

    def sync(self) -> None:
        if self.on_disk is not None:
            for change in self.pending:
                self.on_disk.redo(change, [(0, len(change.after or b""))])
        self.pending.clear()

    def fail_sync(self) -> None:
        """Mark pending changes as clean without making them durable, as Linux does on failure."""
        waiting = self.undo_all()
        if self.on_disk is None:
            self.on_disk = _Inode(self.data, self.size_bytes)
        for change in waiting:
            self.redo(change, [(0, len(change.after or b""))])

    def lose(self, rng: random.Random, survive: float) -> None:
        """Simulate a power cut: keep the durable data and a random part of the pending changes."""
        waiting = self.undo_all()
        if self.on_disk is not None:
            self.data, self.size_bytes = self.on_disk.data, self.on_disk.size_bytes
            self.on_disk = None
        for change in waiting:
            self.redo(change, _surviving_parts(rng, survive, len(change.after or b"")))

    def undo_all(self) -> list[_Change]:
        """Undo the pending changes, and return them, oldest first."""
        for change in reversed(self.pending):
            if change.after is None:
                self.data.extend(change.before)
            else:
                self.data[change.offset : change.offset + len(change.before)] = change.before
                del self.data[change.length_before :]
            self.size_bytes = change.size_before
        undone, self.pending = self.pending, []
        return undone

    def redo(self, change: _Change, parts: list[tuple[int, int]]) -> None:
        """Do an undone change again, or the parts of it that reached the disk."""
        if not parts:
            return
        if change.after is None:
            if change.size_after < self.size_bytes:
                self.cut(change.size_after)
            return
        for start, stop in parts:
            self.put(change.offset + start, change.after[start:stop])
        if not change.after:
            self.size_bytes = max(self.size_bytes, change.size_after)


_Names = list[tuple[str, _Inode | None]]
"""One atomic directory change. Each name is bound to a file, or removed if paired with None."""


class FaultyFiles(MemoryFiles):
    """Files in memory that know which of their changes are durable.

    Invariants:
    - `_durable` holds the synced names. Applying `_name_changes` to it gives `_names`.
    - Undoing a file's `pending` changes, newest first, gives its durable bytes, unless a sync has
      failed.
    """

    def __init__(
        self, contents: Mapping[str, bytes] | None = None, keyring: Keyring = NO_KEYS
    ) -> None:
        super().__init__(keyring=keyring)
        self._names = {name: _Inode(data) for name, data in (contents or {}).items()}
        self._durable = dict(self._names)
        self._name_changes: list[tuple[str, _Names]] = []
        self._off = False
        self._failures: dict[str, tuple[int, StorageError]] = {}
        self.operations = 0
        """The number of changes and syncs so far. Each is a possible crash point."""
        self.cut_power_at: int | None = None
        """PowerCut is raised instead of the operation with this number (the first is 1)."""
        self.capacity_bytes: int | None = None
        """The limit on the total size of all files. Exceeding it raises StorageFull."""

    def create(self, name: str, size_bytes: int = 0) -> None:
        """Make a new file of zeros."""
        self._step("create", name)
        if name in self._names:
            raise StorageError(f"cannot create {name}: it exists")
        self._rename([(name, _Inode())])
        if size_bytes:
            self.extend(name, size_bytes)

    def extend(self, name: str, size_bytes: int) -> None:
        """Grow a file with zeros, which take no memory here."""
        self._step("extend", name)
        inode = self._find(name)
        if size_bytes > inode.size_bytes:
            self._check_capacity(size_bytes - inode.size_bytes)
            inode.write(inode.size_bytes, b"", size_bytes)

    def write(self, name: str, offset: int, data: bytes) -> None:
        """Write all of `data`; if the disk is full, as much as fits."""
        inode = self._find(name)
        self._step("write", name)
        size_after = max(inode.size_bytes, offset + len(data))
        try:
            self._check_capacity(size_after - inode.size_bytes)
        except StorageFull:
            fits = inode.size_bytes - offset
            if fits > 0:
                inode.write(offset, data[:fits], inode.size_bytes)
            raise
        inode.write(offset, data, size_after)

    def read(self, name: str, offset: int = 0, size_bytes: int | None = None) -> bytes:
        """Read, with zeros for what was allocated and never written."""
        if self._off:
            raise PowerCut
        return super().read(name, offset, size_bytes)

    def truncate(self, name: str, size_bytes: int) -> None:
        """Shorten a file to at most `size_bytes`."""
        self._step("truncate", name)
        inode = self._find(name)
        if size_bytes < inode.size_bytes:
            inode.truncate(size_bytes)

    def sync(self, name: str) -> None:
        """Make the bytes durable."""
        inode = self._find(name)
        try:
            self._step("sync", name)
        except StorageError:
            inode.fail_sync()
            raise
        inode.sync()

    def rename(self, old: str, new: str) -> None:
        """Rename atomically."""
        self._step("rename", old)
        self._rename([(new, self._find(old)), (old, None)])

    def link(self, name: str, new: str) -> None:
        """Give a file a second name."""
        self._step("link", name)
        self._rename([(new, self._find(name))])

    def unlink(self, name: str) -> None:
        """Remove the name."""
        self._step("unlink", name)
        self._find(name)
        self._rename([(name, None)])

    def sync_dir(self, subdir: str = "") -> None:
        """Make the directory's names durable."""
        self._step("sync_dir", subdir)
        # Update the list in place, because another thread may be creating files in another
        # directory.
        for change in [one for one in list(self._name_changes) if one[0] == subdir]:
            _apply(self._durable, change[1])
            self._name_changes.remove(change)

    def free_bytes(self) -> int:
        """Return the unused capacity."""
        if self.capacity_bytes is None:
            return super().free_bytes()
        return max(0, self.capacity_bytes - self._used_bytes())

    def kill(self) -> None:
        """Simulate a crash of the process, but not of its host.

        Unsynced writes remain readable, and a later power cut can still lose them.
        """
        self._locked = self._off = False
        self._failures.clear()
        self.cut_power_at = None

    def crash(self, rng: random.Random, survive: float | None = None) -> None:
        """Simulate a power cut and a reboot, after which the files can be opened again.

        Each unsynced change survives with probability `survive`. If that is None, it is chosen at
        random, with extra weight on 0 and 1.
        """
        if survive is None:
            survive = rng.choice((0.0, rng.random(), rng.random(), 1.0))
        named = [one for _, names in self._name_changes for _, one in names if one is not None]
        everything = (*self._durable.values(), *self._names.values(), *named)
        inodes = {id(one): one for one in everything}
        for inode in inodes.values():
            inode.lose(rng, survive)
        for _, names in self._name_changes:
            if rng.random() < survive:
                _apply(self._durable, names)
        self._name_changes.clear()
        self._names = dict(self._durable)
        self.kill()

    def fail(self, operation: str, nth: int = 1, error: StorageError | None = None) -> None:
        """Let the `nth` call of `operation` from now on ("write", "sync", "rename", ...) fail."""
        default = StorageError(f"injected failure of {operation}")
        self._failures[operation] = (nth, error or default)

    def flip_bit(self, name: str, offset: int, bit: int = 0) -> None:
        """Flip one stored bit, to simulate disk corruption."""
        inode = self._find(name)
        byte = self.read(name, offset, 1)[0] ^ (1 << bit)
        size = inode.size_bytes
        inode.put(offset, bytes((byte,)))
        assert inode.size_bytes == size, f"offset {offset} of {size}"

    def contents(self) -> dict[str, bytes]:
        """Return a copy of all current file contents, in the form that the constructor takes."""
        return {name: self.read(name) for name in self._names}

    def _rename(self, names: _Names) -> None:
        directory = names[0][0].rpartition("/")[0]
        _apply(self._names, names)
        self._name_changes.append((directory, names))

    def _check_capacity(self, more_bytes: int) -> None:
        if self.capacity_bytes is not None and more_bytes > 0:
            used = self._used_bytes()
            if used + more_bytes > self.capacity_bytes:
                full = f"{used} of {self.capacity_bytes} bytes used, {more_bytes} more needed"
                raise StorageFull(f"the disk in memory is full: {full}")

    def _used_bytes(self) -> int:
        # `set` copies the values atomically, and counts hard links only once.
        return sum(inode.size_bytes for inode in set(self._names.values()))

    def _step(self, operation: str, name: str) -> None:
        """Count an operation, and raise any failure that was scheduled for it."""
        self.operations += 1
        if self._off or self.operations == self.cut_power_at:
            self._off = True
            raise PowerCut(f"at operation {self.operations}, {operation} {name!r}")
        if operation in self._failures:
            nth, error = self._failures.pop(operation)
            if nth <= 1:
                raise error
            self._failures[operation] = (nth - 1, error)


def _apply(names: dict[str, _Inode], changes: _Names) -> None:
    for name, inode in changes:
        if inode is None:
            names.pop(name, None)
        else:
            names[name] = inode


def _surviving_parts(rng: random.Random, survive: float, size_bytes: int) -> list[tuple[int, int]]:
    """Choose which parts of one unsynced write reach the disk."""
    if survive >= 1.0:
        return [(0, size_bytes)]
    if rng.random() >= survive:
        return []
    kind = rng.randrange(3)
    if kind == 0 or not size_bytes:
        return [(0, size_bytes)]
    if kind == 1:
        return [(0, rng.randrange(size_bytes + 1))]
    starts = range(0, size_bytes, _BLOCK_BYTES)
    blocks = ((start, min(start + _BLOCK_BYTES, size_bytes)) for start in starts)
    return [block for block in blocks if rng.random() < 0.5]
