"""Reads of open archives, answered in turn and at one rate: for followers and for backups.

Pure: no I/O, no clock, no randomness. `core/snapshot/snapshots.py` drives it; files are read beside
the loop.

An ARCHIVE is a snapshot that was pinned so that it can be read while compactions go on. Each READER
is one destination of it: a follower, or a client that saves a backup. An archive is closed when its
last reader is removed, and the files that only it kept are then swept away.
"""

from __future__ import annotations

import math
from collections import deque
from collections.abc import Callable
from typing import Any

import attrs

from folkmoot.core import lazy_attrs
from folkmoot.core.snapshot.compaction_policy import CompactionPort
from folkmoot.core.snapshot.jobs import ArchivePort, CloseArchive, OpenArchive, ReadArchive, Sweep

BURST_S = 0.05
"""What the rate allows may be saved up for so long."""

Place = tuple[int, int]
"""(file number, offset)"""


@lazy_attrs.frozen
class _AskedBytes:
    """Bytes that a reader has asked for."""

    place: Place
    size_bytes: int
    reply: Callable[[bytes], None]


@lazy_attrs.define(eq=False)
class ArchiveReader:
    """One destination of an archive."""

    archive: ArchivePort
    waiting: deque[_AskedBytes] = attrs.field(factory=deque)
    """What is to be read for it, in order."""
    is_urgent: bool = False
    """The rate limit does not apply to it: see `sender.py`."""

    @property
    def size_bytes(self) -> int:
        """Of all files of the archive."""
        return self.archive.table.size_bytes

    @property
    def index(self) -> int:
        """The log index that the archive speaks for."""
        return self.archive.table.point.index

    def end_of(self, file_number: int) -> int:
        """Return the size of a file of the archive; 0 where there is none of that number."""
        files = self.archive.table.files
        return files[file_number].entry.end if file_number < len(files) else 0


class ArchiveReads:
    """All readers of this server's archives.

    - Who was answered last stands last.
    - The allowance may be overdrawn by one read, and is then in debt: so a read may be larger than
      a burst.
    """

    def __init__(self, storage: CompactionPort, bytes_per_s: int) -> None:
        self._storage = storage
        self._bytes_per_s = bytes_per_s
        self._readers: dict[ArchiveReader, None] = {}
        self._allowance = 0.0
        """Bytes that may be sent now."""
        self._refilled_at = 0.0

    def open(self, then: Callable[[ArchiveReader], None]) -> None:
        """Pin the present snapshot, and hand its first reader to `then`. There must be one."""

        def opened(archive: ArchivePort | None) -> None:
            assert archive is not None, "an archive is opened, and there is no snapshot"
            then(self.add(archive))

        self._storage.post(OpenArchive(), opened)

    def add(self, archive: ArchivePort) -> ArchiveReader:
        """Return a new reader of an open archive."""
        reader = ArchiveReader(archive)
        self._readers[reader] = None
        return reader

    def remove(self, reader: ArchiveReader) -> None:
        """Answer a reader nothing more; its archive is closed where it has no other."""
        del self._readers[reader]
        reader.waiting.clear()
        archive = reader.archive
        if all(other.archive is not archive for other in self._readers):
            self._storage.post(CloseArchive(archive), lambda _: None)
            self._storage.post(Sweep(), lambda _: None)

    def ask(
        self, reader: ArchiveReader, place: Place, size_bytes: int, reply: Callable[[bytes], None]
    ) -> None:
        """Read bytes for a reader when it is its turn. No reply comes once it is removed."""
        reader.waiting.append(_AskedBytes(place, size_bytes, reply))

    def tick(self, now: float) -> None:
        """Read as much as the rate allows, one piece for each reader in turn."""
        passed_s = min(max(now - self._refilled_at, 0.0), BURST_S)
        burst_bytes = max(self._bytes_per_s * BURST_S, 1.0)
        self._allowance = min(self._allowance + passed_s * self._bytes_per_s, burst_bytes)
        self._refilled_at = now
        for urgent in [one for one in self._readers if one.is_urgent]:
            while urgent.waiting:
                self._read(urgent, urgent.waiting.popleft())
        while self._allowance > 0:
            reader = next((one for one in self._readers if one.waiting), None)
            if reader is None:
                return
            self._readers[reader] = self._readers.pop(reader)
            self._read(reader, reader.waiting.popleft())

    def deadline(self, now: float) -> float:
        """When `tick` must be called even if nothing arrives."""
        return now + BURST_S / 4 if any(one.waiting for one in self._readers) else math.inf

    def _read(self, reader: ArchiveReader, read: _AskedBytes) -> None:
        if not reader.is_urgent:
            self._allowance -= read.size_bytes

        def reply(data: Any) -> None:
            if reader in self._readers:
                read.reply(data)

        self._storage.post(ReadArchive(reader.archive, *read.place, read.size_bytes), reply)
