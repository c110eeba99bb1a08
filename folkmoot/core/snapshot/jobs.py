"""Storage jobs: short disk operations, other than log reads and writes, described as objects.

Pure: no I/O, no clock, no randomness of its own. A job only calls the store that it is given.

Each job waits for the disk, so the server's loop posts it and `server/housekeeper.py` runs it.
A compaction is not a job, because it takes many steps (server/storage/snapshots/compaction.py).
"""

from __future__ import annotations

from collections.abc import Collection
from typing import ClassVar, Protocol

import attrs

from folkmoot.core import lazy_attrs
from folkmoot.core.budget.disk import DiskSpace
from folkmoot.core.errors import StorageCorrupt, StorageError, StorageFull
from folkmoot.core.protocol.identity import Identity
from folkmoot.core.protocol.snapshot_files import ArchiveTable


class ArchivePort(Protocol):
    """A snapshot that is open for reading (server/storage/snapshots/archive.py)."""

    table: ArchiveTable
    encoded: bytes
    """The serialized form of `table`."""
    id: bytes
    public_key: str
    file_keys: list[list[bytes]]
    """The files' encryption keys, which a backup needs together with `public_key`. Both fields are
    empty without encryption at rest.
    """

    def read(self, file_number: int, offset: int, size_bytes: int) -> bytes:
        """Return bytes of a file."""
        ...

    def check(self, file_number: int) -> None:
        """Verify a whole file."""
        ...

    def close(self) -> None:
        """Unpin the files, so that they can be deleted."""
        ...


class IncomingPort(Protocol):
    """A snapshot that is being received (server/storage/snapshots/incoming_snapshot.py)."""

    received: list[int]

    @property
    def missing_bytes(self) -> int:
        """The number of bytes that have not been received yet."""
        ...

    def begin(self, encoded: bytes) -> None:
        """Start or resume receiving the archive that this encoded table describes."""
        ...

    def write(self, file_number: int, offset: int, data: bytes) -> object:
        """Write a received chunk to its file."""
        ...

    def drop(self, file_number: int) -> None:
        """Delete the received part of one file."""
        ...

    def check(self) -> list[int]:
        """Verify the received files, delete the damaged ones, and return their numbers."""
        ...

    def discard(self) -> None:
        """Delete all received files."""
        ...


class StorePort(Protocol):
    """The part of the storage (server/storage/log_store.py) that jobs call."""

    @property
    def incoming(self) -> IncomingPort:
        """The snapshot that is being received."""
        ...

    def adopt(self, identity: Identity) -> None:
        """Store the directory's updated cluster identity."""
        ...

    def roll(self, *, is_routine: bool = False) -> None:
        """Seal the active segment."""
        ...

    def trim(self, index: int) -> None:
        """Remove the log up to an index."""
        ...

    def sweep(self) -> None:
        """Remove files that are not needed."""
        ...

    def keep_for_rescue(self, fault_indexes: Collection[int], committed: int) -> None:
        """Keep the snapshot and log from before each state machine fault in `fault_indexes`."""
        ...

    def keep_past(self, *, is_wanted: bool) -> None:
        """Start keeping restore points for earlier states, or delete them if not `is_wanted`."""
        ...

    def expire_past(self, log_time: int) -> None:
        """Stop keeping the compacted log and the states from before `log_time`."""
        ...

    def archive(self) -> ArchivePort | None:
        """Open the snapshot for reading and keep its files from deletion. None if there is none."""
        ...

    def space(self) -> DiskSpace:
        """Measure the free disk space."""
        ...


class Job(Protocol):
    """One job. Jobs run in the order in which they were posted."""

    exclusive: ClassVar[bool]
    """Whether the log writer must pause during this job, because both change the same state."""

    def run(self, store: StorePort) -> object:
        """Run the job. The result is passed to the callback that was posted with it."""
        ...


@lazy_attrs.frozen
class Adopt:
    """Record which cluster this data directory belongs to."""

    exclusive: ClassVar[bool] = True
    identity: Identity

    def run(self, store: StorePort) -> None:
        """Store the identity."""
        store.adopt(self.identity)


@lazy_attrs.frozen
class Roll:
    """Seal the active segment, so that a snapshot can end at the log's last entry."""

    exclusive: ClassVar[bool] = True
    is_routine: bool = False
    """Whether the next segment will probably be sealed before it is full too. If so, the storage
    may preallocate less space for it.
    """

    def run(self, store: StorePort) -> bool:
        """Seal the segment and return True, or return False if the disk lacks the space."""
        has_room = store.space().has_log_room
        if has_room:
            store.roll(is_routine=self.is_routine)
        return has_room


@lazy_attrs.frozen
class Trim:
    """Remove the log up to `index`, which the snapshot must include."""

    exclusive: ClassVar[bool] = True
    index: int

    def run(self, store: StorePort) -> None:
        """Trim the log, if there is space to write a new manifest."""
        if store.space().has_manifest_room:  # otherwise the next trim removes these segments
            store.trim(self.index)


@lazy_attrs.frozen
class Sweep:
    """Remove files that are not needed any more."""

    exclusive: ClassVar[bool] = False

    def run(self, store: StorePort) -> None:
        """Delete the unused files."""
        store.sweep()


@lazy_attrs.frozen
class KeepForRescue:
    """Keep the snapshot and log from before each state machine fault, so that data can be rescued.

    `fault_indexes` are the log indexes of the faults. Files kept for other faults are released.

    An error is returned rather than raised: a file system without hard links must not stop the
    server.
    """

    exclusive: ClassVar[bool] = True
    fault_indexes: Collection[int]
    committed: int

    def run(self, store: StorePort) -> StorageError | None:
        """Update the rescue folder."""
        try:
            store.keep_for_rescue(self.fault_indexes, self.committed)
        except StorageError as error:
            return error
        return None


@lazy_attrs.frozen
class KeepPast:
    """Preserve as many past states as fit, or none. Errors are returned, not raised."""

    exclusive: ClassVar[bool] = False
    is_wanted: bool
    expired_time: int = 0
    """The log time before which no state is needed any more, or 0."""

    def run(self, store: StorePort) -> StorageError | None:
        """Update the rescue folder."""
        try:
            store.keep_past(is_wanted=self.is_wanted)
            if self.expired_time:
                store.expire_past(self.expired_time)
        except StorageError as error:
            return error
        return None


@lazy_attrs.frozen
class OpenArchive:
    """Pin the current snapshot for reading.

    The log writer need not pause, even though it may install a received snapshot meanwhile. Only
    jobs delete snapshot files, so the files that MANIFEST listed a moment ago still exist.
    """

    exclusive: ClassVar[bool] = False

    def run(self, store: StorePort) -> ArchivePort | None:
        """Return the archive, or None if there is no snapshot."""
        return store.archive()


@lazy_attrs.frozen
class ReadArchive:
    """Read a byte range from one of an archive's files."""

    exclusive: ClassVar[bool] = False
    archive: ArchivePort
    file_number: int
    offset: int
    size_bytes: int

    def run(self, store: StorePort) -> bytes:
        """Return the requested bytes."""
        return self.archive.read(self.file_number, self.offset, self.size_bytes)


@lazy_attrs.frozen
class CheckArchive:
    """Verify a whole file of an archive, for a backup or because a follower received it damaged.

    In the second case, damage to the local copy stops this server, so that another member can lead
    and send its own snapshot.
    """

    exclusive: ClassVar[bool] = False
    archive: ArchivePort
    file_number: int

    def run(self, store: StorePort) -> None:
        """Raise StorageCorrupt if the file is damaged."""
        self.archive.check(self.file_number)


@lazy_attrs.frozen
class ForBackup:
    """Run jobs that open, verify or read an archive. Damage fails the backup, not the server."""

    exclusive: ClassVar[bool] = False
    jobs: tuple[OpenArchive | CheckArchive | ReadArchive, ...]

    def run(self, store: StorePort) -> object:
        """Return the last job's result, or the StorageCorrupt that a job raised."""
        try:
            return [job.run(store) for job in self.jobs][-1]
        except StorageCorrupt as error:
            return error


@lazy_attrs.frozen
class CloseArchive:
    """Unpin an archive's files, after all earlier jobs have read them.

    Closing the archive directly, instead of in a job, would allow this race:

    1. A read is posted, and the archive is closed, which unpins its files.
    2. A running compaction finishes and deletes those files.
    3. The read finds no file, which stops the server.
    """

    exclusive: ClassVar[bool] = False
    archive: ArchivePort

    def run(self, store: StorePort) -> None:
        """Close the archive."""
        self.archive.close()


@lazy_attrs.frozen
class BeginReceiving:
    """Start receiving the archive that `table` describes, reusing any parts already on disk."""

    exclusive: ClassVar[bool] = False
    table: bytes = attrs.field(repr=False)

    def run(self, store: StorePort) -> list[int] | StorageFull:
        """Return the bytes present of each file, or StorageFull if the rest would not fit."""
        incoming = store.incoming
        try:
            incoming.begin(self.table)
        except StorageFull as error:
            return error
        return _space_error(store, incoming.missing_bytes) or list(incoming.received)


def _space_error(store: StorePort, size_bytes: int) -> StorageFull | None:
    """Return an error if `size_bytes` more of the snapshot would use space reserved for the log.

    Installing the snapshot needs that space for a new log segment.
    """
    return store.space().snapshot_refusal(size_bytes, store.incoming.missing_bytes)


@lazy_attrs.frozen
class Receive:
    """Append a chunk to a file of the incoming snapshot.

    The result is StorageFull if the chunk would use space reserved for the log, or if the write
    finds the disk full. A failed write also deletes the file: its unsynced data may be lost, and a
    later sync would not report that (bug F2).
    """

    exclusive: ClassVar[bool] = False
    file_number: int
    offset: int
    data: bytes = attrs.field(repr=False)

    def run(self, store: StorePort) -> int | StorageFull:
        """Write the chunk, and return the file's new size or StorageFull."""
        if (refusal := _space_error(store, len(self.data))) is not None:
            return refusal
        try:
            store.incoming.write(self.file_number, self.offset, self.data)
        except StorageFull as error:
            store.incoming.drop(self.file_number)
            return error
        return store.incoming.received[self.file_number]


@lazy_attrs.frozen
class CheckReceived:
    """Verify the received files, and delete the damaged ones."""

    exclusive: ClassVar[bool] = False

    def run(self, store: StorePort) -> list[int]:
        """Return the numbers of the damaged files."""
        return store.incoming.check()


@lazy_attrs.frozen
class DiscardReceived:
    """Discard an incoming snapshot that is unusable or no longer needed."""

    exclusive: ClassVar[bool] = False

    def run(self, store: StorePort) -> None:
        """Delete the received files."""
        store.incoming.discard()
