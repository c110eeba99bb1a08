"""Schedules snapshot reads for followers and backups, round-robin and under one rate limit.

Pure: no I/O, no clock, no randomness. `Snapshots` drives it, and storage jobs read the files.

An archive is a snapshot whose files are pinned, so that it stays readable during later compactions.
Each reader represents one destination: a follower, or a client that saves a backup. Removing the
last reader closes the archive, and deletes the files that nothing else needs.
"""

from __future__ import annotations

import math
from collections import deque
from collections.abc import Callable
from typing import Any

import attrs

from folkmoot.core import lazy_attrs
from folkmoot.core.errors import StorageCorrupt
from folkmoot.core.snapshot.compaction_policy import CompactionPort
from folkmoot.core.snapshot.jobs import (
    ArchivePort,
    CheckArchive,
    CloseArchive,
    ForBackup,
    OpenArchive,
    ReadArchive,
    Sweep,
)

BURST_S = 0.05
"""The rate limit saves up unused bandwidth for at most this many seconds."""

Place = tuple[int, int]
"""(file number, offset)"""


@lazy_attrs.frozen
class _PendingRead:
    """A queued read, and the callback for its data."""

    place: Place
    size_bytes: int
    reply: Callable[[Any], None]


@lazy_attrs.define(eq=False)
class ArchiveReader:
    """The read queue of one follower or backup client."""

    archive: ArchivePort
    waiting: deque[_PendingRead] = attrs.field(factory=deque)
    """Pending reads, oldest first."""
    is_urgent: bool = False
    """Whether this reader is exempt from the rate limit. A follower's reader is exempt if commits
    wait for that follower, if trimming the log has forced its transfer to restart, or if this
    server is low on disk space.
    """
    verified: set[int] | None = None
    """The numbers of the files that a backup has begun to read. Each is verified before its first
    read, so that this server learns of any damage. None for a follower, which reports damage.
    """

    @property
    def size_bytes(self) -> int:
        """The total size of the archive's files."""
        return self.archive.table.size_bytes

    @property
    def index(self) -> int:
        """The last log index that the archive includes."""
        return self.archive.table.point.index

    def end_of(self, file_number: int) -> int:
        """Return the size of one of the archive's files, or 0 if there is no such file."""
        files = self.archive.table.files
        return files[file_number].entry.end if file_number < len(files) else 0


class ArchiveReads:
    """Schedules all reads of this server's archives, which are snapshots with pinned files.

    - The rate-limited reader that was served most recently moves to the end of `_readers`.
    - One read may make the allowance negative, so a read can be larger than a burst.
    """

    def __init__(self, storage: CompactionPort, bytes_per_s: int) -> None:
        self._storage = storage
        self._bytes_per_s = bytes_per_s
        self._readers: dict[ArchiveReader, None] = {}
        self._allowance = 0.0
        """Bytes that may be sent now."""
        self._refilled_at = 0.0

    def open(self, then: Callable[[ArchiveReader], None]) -> None:
        """Pin the current snapshot, which must exist, and pass its first reader to `then`."""

        def opened(archive: ArchivePort | None) -> None:
            assert archive is not None, "an archive is opened, and there is no snapshot"
            then(self.add(archive))

        self._storage.post(OpenArchive(), opened)

    def open_for_backup(self, then: Callable[[ArchiveReader | None], None]) -> None:
        """Like `open`, but a damaged file does not stop the server: `then` receives None."""

        def opened(archive: ArchivePort | StorageCorrupt) -> None:
            reader = None if isinstance(archive, StorageCorrupt) else self.add(archive)
            if reader is not None:
                reader.verified = set()
            then(reader)

        self._storage.post(ForBackup((OpenArchive(),)), opened)

    def add(self, archive: ArchivePort) -> ArchiveReader:
        """Return a new reader of an open archive."""
        reader = ArchiveReader(archive)
        self._readers[reader] = None
        return reader

    def remove(self, reader: ArchiveReader) -> None:
        """Cancel a reader's pending reads, and close its archive if no other reader uses it."""
        del self._readers[reader]
        reader.waiting.clear()
        archive = reader.archive
        if all(other.archive is not archive for other in self._readers):
            self._storage.post(CloseArchive(archive), lambda _: None)
            self._storage.post(Sweep(), lambda _: None)

    def ask(
        self, reader: ArchiveReader, place: Place, size_bytes: int, reply: Callable[[Any], None]
    ) -> None:
        """Queue a read. `reply` receives the data, unless the reader is removed first.

        If a file of a backup is damaged, `reply` receives a StorageCorrupt instead.
        """
        reader.waiting.append(_PendingRead(place, size_bytes, reply))

    def tick(self, now: float) -> None:
        """Start all urgent reads, and then as many others as the rate allows, round-robin."""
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
        """Return when `tick` is next due."""
        return now + BURST_S / 4 if any(one.waiting for one in self._readers) else math.inf

    def _read(self, reader: ArchiveReader, read: _PendingRead) -> None:
        if not reader.is_urgent:
            self._allowance -= read.size_bytes

        def reply(data: Any) -> None:
            if reader in self._readers:
                read.reply(data)

        job = ReadArchive(reader.archive, *read.place, read.size_bytes)
        if reader.verified is None:
            self._storage.post(job, reply)
        elif job.file_number in reader.verified:
            self._storage.post(ForBackup((job,)), reply)
        else:
            reader.verified.add(job.file_number)
            self._storage.post(ForBackup((CheckArchive(job.archive, job.file_number), job)), reply)
