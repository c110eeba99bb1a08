"""The server's side of a backup: takes a recent enough snapshot, pins it, and serves its files.

Pure: no I/O, no clock, no randomness.

`core/replica/serving/clients.py` passes in the requests, and `Snapshots` drives the timers. The
client writes the backup file, whose format is defined in `storage/backups/backup_file.py`.

    snapshot_begin  index, [true]       polled until it returns "ready" and the table of files
    snapshot_read   file, offset, size  returns those bytes once a storage job has read them
    snapshot_end                        unpins the files

A backup contains every write that was acknowledged before it began. The client obtains `index` from
a linearizable read, and `snapshot_begin` waits for a snapshot that includes that index. With
the argument `true`, it also waits until data that was deleted by then is erased from the snapshot's
files, as far as the disk has space for that.

The server verifies each file before sending it. Damage fails the backup with StorageCorrupt, and
appears in the status. The server keeps running.

A backup ends with its connection. The numbers of backups and of pending reads are limited, and
backups share a rate limit with transfers to followers (`archive_reads.py`). A backup that makes no
progress is closed, because compaction cannot delete its pinned files. Rereading data is not
progress, and neither is polling once the files are ready.

A backup takes a slot only when its index is committed on this server, since an arbitrary index may
never be. If all slots are taken, a new backup evicts a stalled one. Failing that, it evicts one
from the origin (client address) with the most backups, if that origin has more than the new
client's origin would.
"""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Callable
from typing import Any, Protocol

from folkmoot.core import lazy_attrs
from folkmoot.core.diagnostics.damage_advice import remedy
from folkmoot.core.errors import BadCommand, Overloaded, StorageCorrupt, StorageFull
from folkmoot.core.raft import Raft
from folkmoot.core.snapshot.archive_reads import ArchiveReader, ArchiveReads
from folkmoot.core.snapshot.compaction_policy import CompactionPolicy

BACKUPS_MAX = 4
"""The most concurrent backups on one server. At this limit, a new backup either evicts an existing
one or fails with Overloaded.
"""
SILENCE_S = 60.0
"""A backup is closed after this long without progress."""
STALLED_S = 10.0
"""After this long without progress, a backup may be evicted for a new one."""
READ_BYTES_MAX = 256 << 10
"""The size limit for one `snapshot_read` request."""
READS_MAX = 16
"""The most pending reads of one backup. Further reads fail with Overloaded."""

Reply = Callable[[Any], None]
"""Sends the response to one request: a result, or a FolkmootError."""


class Saver(Protocol):
    """A client's connection over which a backup is saved."""

    @property
    def origin(self) -> str:
        """The client's source address, or an empty string if it is unknown."""
        ...


@lazy_attrs.define(eq=False)
class _BackupSender:
    """The state of one backup in progress."""

    progressed_at: float
    """When the backup last made progress, or was last waiting for this server."""
    index: int
    """The log index in the client's first request."""
    furthest: tuple[int, int] = (0, 0)
    """The furthest position requested so far, as (file number, offset)."""
    has_asked_to_erase: bool = False
    is_erased: bool = False
    """Whether the archive is known to hold no data that was deleted before the backup began."""
    was_opened: bool = False
    """Whether an archive has ever been opened for this backup."""
    reader: ArchiveReader | None = None
    """The reader of the backup's archive, while that is open."""
    is_opening: bool = False
    is_closed: bool = False
    is_damaged: bool = False
    """Whether a damaged file has kept the archive from being opened."""

    @property
    def is_waiting(self) -> bool:
        """Whether a read is queued behind the rate limit."""
        return self.reader is not None and bool(self.reader.waiting)


class Backups:
    """All backups that are being saved from this server."""

    def __init__(
        self,
        raft: Raft,
        compacting: CompactionPolicy,
        reads: ArchiveReads,
        damage: Callable[[], list[str]] = list,
    ) -> None:
        """`damage` lists the known damage to this server's files."""
        self._damage = damage
        self._raft = raft
        self._compacting = compacting
        self._reads = reads
        self._backups: dict[Saver, _BackupSender] = {}
        self.operations: dict[str, Callable[[Saver, list[object], Reply, float], None]] = {
            "snapshot_begin": self._begin,
            "snapshot_read": self._read,
            "snapshot_end": self._end,
        }
        """Admin operations by name. Each one raises, or replies once, possibly later."""

    def __len__(self) -> int:
        return len(self._backups)

    def is_saving(self, connection: Saver) -> bool:
        """Whether a backup is being saved over this connection."""
        return connection in self._backups

    def forget(self, connection: Saver) -> None:
        """Close the connection's backup, if it has one."""
        backup = self._backups.pop(connection, None)
        if backup is not None:
            backup.is_closed = True
            self._release(backup)

    def tick(self, now: float) -> None:
        """Close the backups that have made no progress for SILENCE_S."""
        for connection, backup in list(self._backups.items()):
            if backup.is_waiting:
                backup.progressed_at = now  # the rate limit is delaying it, not the client
            elif now - backup.progressed_at >= SILENCE_S:
                self.forget(connection)

    def deadline(self) -> float:
        """Return when `tick` is next due."""
        return min(
            (one.progressed_at + SILENCE_S for one in self._backups.values()), default=math.inf
        )

    # -- requests ----------------------------------------------------------------------------------

    def _begin(self, connection: Saver, arguments: list[object], reply: Reply, now: float) -> None:
        erases = len(arguments) == 2 and arguments[1] is True
        (index,) = _numbers("snapshot_begin", arguments[:1] if erases else arguments, "an index")
        backup = self._backups.get(connection)
        if index > self._raft.commit_index:  # this server lags, or the index is invalid
            reply({"phase": "preparing", "index": self._compacting.index})
            return
        if backup is None:
            self._ensure_slot(connection.origin, now)
            backup = self._backups[connection] = _BackupSender(now, index)
        if backup.is_damaged:
            self.forget(connection)
            raise self._damage_error()
        if index == backup.index and not backup.was_opened:
            backup.progressed_at = now
        if backup.reader is not None and backup.reader.index >= index:
            archive = backup.reader.archive
            keys = {"public_key": archive.public_key, "file_keys": archive.file_keys}
            reply({"phase": "ready", "table": archive.encoded, "erased": backup.is_erased, **keys})
            return
        if self._is_covered(index) and not backup.is_opening:
            if erases and not backup.has_asked_to_erase:
                backup.has_asked_to_erase = True
                self._compacting.erase(index, now)
            if not (erases and self._compacting.is_erasing(index)):
                self._open(backup, index)
        reply({"phase": "preparing", "index": self._compacting.index})

    def _open(self, backup: _BackupSender, index: int) -> None:
        self._release(backup)
        backup.is_opening = True
        backup.is_erased = not self._compacting.has_deleted_data(index)
        self._reads.open_for_backup(lambda reader: self._opened(backup, reader))

    def _ensure_slot(self, origin: str, now: float) -> None:
        """Ensure a free slot for a client from `origin`, by eviction, or raise Overloaded.

        If all slots are taken, the backup that has been stalled the longest is evicted. If none is
        stalled, the source address with the most backups loses one, provided that it has at least
        two more than `origin`.
        """
        if len(self._backups) < BACKUPS_MAX:
            return
        origins = Counter(one.origin for one in self._backups)
        victim = min(self._backups, key=lambda one: self._backups[one].progressed_at)
        if now - self._backups[victim].progressed_at < STALLED_S:
            victim = max(self._backups, key=lambda one: origins[one.origin])
            if origins[victim.origin] <= origins[origin] + 1:
                raise Overloaded(
                    f"this server is already saving {BACKUPS_MAX} backups: retry later"
                )
        self.forget(victim)

    def _is_covered(self, index: int) -> bool:
        """Return whether the snapshot includes `index`, and request a compaction if not.

        Raises StorageFull if a compaction is needed, but the last attempt ran out of disk space.
        Raises StorageCorrupt instead if a file is known to be damaged.
        """
        if self._compacting.request(max(index, 1)):
            return True
        if self._compacting.is_short_of_room:
            if self._damage():
                raise self._damage_error()
            raise StorageFull(
                "the server's disk is too full for the compaction that a backup needs: free "
                "some space there. Or stop a member, and save its directory to another disk with "
                "`folkmoot snapshot save FILE --data DIR`"
            )
        return False

    def _read(self, connection: Saver, arguments: list[object], reply: Reply, now: float) -> None:
        file_number, offset, size_bytes = _numbers(
            "snapshot_read", arguments, "a file's number", "an offset", "a size in bytes"
        )
        backup = self._backups.get(connection)
        if backup is None or backup.reader is None:
            raise BadCommand(
                "snapshot_read: no backup is open on this connection; start the backup again. "
                f"A backup is closed after {SILENCE_S:g} s without progress, or after "
                f"{STALLED_S:g} s if another backup needs its slot"
            )
        size_of_file = backup.reader.end_of(file_number)
        if not 0 < size_bytes <= min(READ_BYTES_MAX, size_of_file - offset):
            raise BadCommand(
                f"snapshot_read: cannot read {size_bytes} bytes at offset {offset} of file "
                f"{file_number}, which has {size_of_file} bytes; sizes of "
                f"1 to {READ_BYTES_MAX} are allowed"
            )
        if len(backup.reader.waiting) >= READS_MAX:
            raise Overloaded(f"this backup has {READS_MAX} pending reads, the limit: wait for one")
        end = file_number, offset + size_bytes
        if end > backup.furthest:
            backup.furthest, backup.progressed_at = end, now

        def send(data: bytes | StorageCorrupt) -> None:
            reply(self._damage_error() if isinstance(data, StorageCorrupt) else data)

        self._reads.ask(backup.reader, (file_number, offset), size_bytes, send)

    def _damage_error(self) -> StorageCorrupt:
        if not (found := self._damage()):
            return StorageCorrupt(
                "a damaged file was replaced by a compaction during the backup: start it again"
            )
        advice = remedy(is_alone=len(self._raft.configuration.members) == 1)
        return StorageCorrupt(
            f"the data directory of member {self._raft.node_id} is damaged: {found[0]}. {advice}"
        )

    def _end(self, connection: Saver, arguments: list[Any], reply: Reply, now: float) -> None:
        _numbers("snapshot_end", arguments)
        self.forget(connection)
        reply(True)

    def _opened(self, backup: _BackupSender, reader: ArchiveReader | None) -> None:
        backup.is_opening, backup.is_damaged = False, reader is None
        backup.reader = reader
        backup.was_opened = True
        if backup.is_closed:
            self._release(backup)

    def _release(self, backup: _BackupSender) -> None:
        """Release the backup's archive, if it is open."""
        reader, backup.reader = backup.reader, None
        if reader is not None:
            self._reads.remove(reader)


def _numbers(operation: str, arguments: list[Any], *meanings: str) -> list[int]:
    """Return `arguments` if they are non-negative integers, one for each item of `meanings`.

    Otherwise raises BadCommand, whose message uses `meanings` to describe the expected arguments.
    """
    if len(arguments) != len(meanings) or not all(
        type(one) is int and one >= 0 for one in arguments
    ):
        raise BadCommand(f"{operation} takes {', '.join(meanings) or 'nothing'}")
    return arguments
