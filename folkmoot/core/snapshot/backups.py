"""A server's side of saving a backup: a snapshot is made that speaks for enough, pinned, and read.

Pure: no I/O, no clock, no randomness. `core/replica/serving/clients.py` hands in what clients ask,
`core/snapshot/snapshots.py` its turns; files are read beside the loop. What a backup looks like in
a file is `storage/backups/backup_file.py`'s, and writing it the command line's.

    snapshot_begin index      again and again, until it says "ready" and brings the table
    snapshot_read  n, at, k   k bytes of file n from `at`; answered when they have been read
    snapshot_end              the files may go

EVERYTHING THAT WAS ACKNOWLEDGED BEFORE IS IN IT: the client asks for an index that a linearizable
read told it, and `snapshot_begin` waits for a snapshot that speaks for that index or a later one.

A backup belongs to the connection that began it, and ends with it. There are few at once, each may
ask for little at once, all are sent at the rate that they share with the snapshots for followers
(core/snapshot/archive_reads.py), and one that its client does not read is given up, as its files
take room: a compaction that replaces them cannot remove them before.

A PLACE IS HELD BY WHO COMES FURTHER. It is taken once the index is committed here, and not for one
that may never come. A question is no progress where the files are there, nor is reading the same
again. When all places are taken, one that has stood still gives way to a newcomer, else one of the
origin (the address of its client) that has most, if that is more than the newcomer's will have.
"""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Callable
from typing import Any, Protocol

from folkmoot.core import lazy_attrs
from folkmoot.core.errors import BadCommand, Overloaded, StorageFull
from folkmoot.core.raft import Raft
from folkmoot.core.snapshot.archive_reads import ArchiveReader, ArchiveReads
from folkmoot.core.snapshot.compaction_policy import CompactionPolicy

BACKUPS_MAX = 4
"""At once on one server; a further one is refused with Overloaded."""
SILENCE_S = 60.0
"""One that has not come further for so long is given up."""
STILL_S = 10.0
"""One that has not come further for so long gives way to another."""
READ_BYTES_MAX = 256 << 10
"""Of one question."""
READS_MAX = 16
"""Questions of one backup that wait; a further one is refused with Overloaded."""

Reply = Callable[[Any], None]
"""Sends the answer to one question."""


class Saver(Protocol):
    """A client's connection over which a backup is saved."""

    @property
    def origin(self) -> str:
        """Where it comes from; empty: unknown."""
        ...


@lazy_attrs.define(eq=False)
class _BackupSender:
    """One backup, from its first question on."""

    came_at: float
    """When it has come further, or waited for this server."""
    index: int
    """What its client asked for first."""
    furthest: tuple[int, int] = (0, 0)
    """Up to where it was read: number of the file, and offset."""
    was_there: bool = False
    """Its files have been there."""
    reader: ArchiveReader | None = None
    """Of its files, once they are there, until the backup is closed."""
    is_opening: bool = False
    is_closed: bool = False

    @property
    def is_waiting(self) -> bool:
        """Whether something that was asked for waits for its turn."""
        return self.reader is not None and bool(self.reader.waiting)


class Backups:
    """All backups that are being saved from this server."""

    def __init__(self, raft: Raft, compacting: CompactionPolicy, reads: ArchiveReads) -> None:
        self._raft = raft
        self._compacting = compacting
        self._reads = reads
        self._backups: dict[Saver, _BackupSender] = {}
        self.operations: dict[str, Callable[[Saver, list[object], Reply, float], None]] = {
            "snapshot_begin": self._begin,
            "snapshot_read": self._read,
            "snapshot_end": self._end,
        }
        """What an operator may ask. Each replies once, at once or later, or raises."""

    def __len__(self) -> int:
        return len(self._backups)

    def is_saving(self, connection: Saver) -> bool:
        """Whether a backup is being saved over this connection."""
        return connection in self._backups

    def forget(self, connection: Saver) -> None:
        """A connection is gone."""
        backup = self._backups.pop(connection, None)
        if backup is not None:
            backup.is_closed = True
            self._release(backup)

    def tick(self, now: float) -> None:
        """Give up each backup that its client does not read."""
        for connection, backup in list(self._backups.items()):
            if backup.is_waiting:
                backup.came_at = now  # it waits for the rate, and not for its client
            elif now - backup.came_at >= SILENCE_S:
                self.forget(connection)

    def deadline(self) -> float:
        """When `tick` must be called even if nothing arrives."""
        return min((one.came_at + SILENCE_S for one in self._backups.values()), default=math.inf)

    # -- what is asked ---------------------------------------------------------------------------

    def _begin(self, connection: Saver, arguments: list[object], reply: Reply, now: float) -> None:
        (index,) = _numbers("snapshot_begin", arguments, "an index")
        backup = self._backups.get(connection)
        if index > self._raft.commit_index:  # this server lags, or it is nonsense
            reply({"phase": "preparing", "index": self._compacting.index})
            return
        if backup is None:
            self._make_room(connection.origin, now)
            backup = self._backups[connection] = _BackupSender(now, index)
        if index == backup.index and not backup.was_there:
            backup.came_at = now
        if backup.reader is not None and backup.reader.index >= index:
            archive = backup.reader.archive
            keys = {"public_key": archive.public_key, "file_keys": archive.file_keys}
            reply({"phase": "ready", "table": archive.encoded, **keys})
            return
        if self._is_covered(index) and not backup.is_opening:
            self._release(backup)
            backup.is_opening = True
            self._reads.open(lambda reader: self._opened(backup, reader))
        reply({"phase": "preparing", "index": self._compacting.index})

    def _make_room(self, origin: str, now: float) -> None:
        """See to it that there is a place for a client of this origin, or raise Overloaded."""
        if len(self._backups) < BACKUPS_MAX:
            return
        origins = Counter(one.origin for one in self._backups)
        stillest = min(self._backups, key=lambda one: self._backups[one].came_at)
        if now - self._backups[stillest].came_at < STILL_S:
            stillest = max(self._backups, key=lambda one: origins[one.origin])
            if origins[stillest.origin] <= origins[origin] + 1:
                raise Overloaded(f"{BACKUPS_MAX} backups are being saved from this server already")
        self.forget(stillest)

    def _is_covered(self, index: int) -> bool:
        """Whether a snapshot speaks for `index`; else see to it that one will."""
        if self._compacting.request(max(index, 1)):
            return True
        if self._compacting.is_short_of_room:
            raise StorageFull(
                "the server's disk is too full for the compaction that a backup begins with"
            )
        return False

    def _read(self, connection: Saver, arguments: list[object], reply: Reply, now: float) -> None:
        file_number, offset, size_bytes = _numbers(
            "snapshot_read", arguments, "a file's number", "an offset", "a size in bytes"
        )
        backup = self._backups.get(connection)
        if backup is None or backup.reader is None:
            raise BadCommand(
                "snapshot_read: no backup is open on this connection; one that does not come "
                f"further for {SILENCE_S:g} s is closed, or {STILL_S:g} s where others wait"
            )
        size_of_file = backup.reader.end_of(file_number)
        if not 0 < size_bytes <= min(READ_BYTES_MAX, size_of_file - offset):
            raise BadCommand(
                f"snapshot_read: {size_bytes} bytes at {offset} of file {file_number}, "
                f"which has {size_of_file}; 1 to {READ_BYTES_MAX} are allowed"
            )
        if len(backup.reader.waiting) >= READS_MAX:
            raise Overloaded(f"{READS_MAX} reads of this backup wait already")
        end = file_number, offset + size_bytes
        if end > backup.furthest:
            backup.furthest, backup.came_at = end, now
        self._reads.ask(backup.reader, (file_number, offset), size_bytes, reply)

    def _end(self, connection: Saver, arguments: list[Any], reply: Reply, now: float) -> None:
        _numbers("snapshot_end", arguments)
        self.forget(connection)
        reply(True)

    def _opened(self, backup: _BackupSender, reader: ArchiveReader) -> None:
        backup.is_opening = False
        backup.reader = reader
        backup.was_there = True
        if backup.is_closed:
            self._release(backup)

    def _release(self, backup: _BackupSender) -> None:
        """Let the files go."""
        reader, backup.reader = backup.reader, None
        if reader is not None:
            self._reads.remove(reader)


def _numbers(operation: str, arguments: list[Any], *meanings: str) -> list[int]:
    """Check that the arguments are so many numbers. Raises BadCommand."""
    if len(arguments) != len(meanings) or not all(
        type(one) is int and one >= 0 for one in arguments
    ):
        raise BadCommand(f"{operation} takes {', '.join(meanings) or 'nothing'}")
    return arguments
