"""Jobs for the storage beside writing and reading the log: each one a value.

Pure: no I/O, no clock, no randomness of its own: a job says what to call of the storage. These are
the small things that the server's loop wants done elsewhere than in a turn, as each waits for the
disk. A compaction is none: it takes many steps (core/storage/snapshots/compaction.py).

The server's loop posts them; `core/server/housekeeper.py` runs them.
"""

from __future__ import annotations

from collections.abc import Collection
from typing import ClassVar, Protocol

import attrs

from folkmoot.core import lazy_attrs
from folkmoot.core.budget.disk import DiskSpace
from folkmoot.core.errors import StorageError, StorageFull
from folkmoot.core.protocol.identity import Identity
from folkmoot.core.protocol.snapshot_files import ArchiveTable


class ArchivePort(Protocol):
    """A snapshot that is open for reading (core/storage/snapshots/archive.py)."""

    table: ArchiveTable
    encoded: bytes
    """The table's bytes."""
    id: bytes
    public_key: str
    file_keys: list[list[bytes]]
    """Both are for a backup, and empty without encryption at rest."""

    def read(self, file_number: int, offset: int, size_bytes: int) -> bytes:
        """Return bytes of a file."""
        ...

    def check(self, file_number: int) -> None:
        """Verify a whole file."""
        ...

    def close(self) -> None:
        """Let the files go."""
        ...


class IncomingPort(Protocol):
    """A snapshot that is being received (core/storage/snapshots/incoming_snapshot.py)."""

    received: list[int]

    @property
    def missing_bytes(self) -> int:
        """Bytes that are still to come."""
        ...

    def begin(self, encoded: bytes) -> None:
        """Receive the archive with this table."""
        ...

    def write(self, file_number: int, offset: int, data: bytes) -> object:
        """Take bytes of a file."""
        ...

    def drop(self, file_number: int) -> None:
        """Remove what is here of a file."""
        ...

    def check(self) -> list[int]:
        """Verify everything, and remove what is damaged."""
        ...

    def discard(self) -> None:
        """Remove everything."""
        ...


class StorePort(Protocol):
    """The part of the storage (core/storage/log_store.py) that jobs call."""

    @property
    def incoming(self) -> IncomingPort:
        """What is being received."""
        ...

    def adopt(self, identity: Identity) -> None:
        """Store what has become known of the cluster."""
        ...

    def roll(self, *, is_routine: bool = False) -> None:
        """Seal the active segment."""
        ...

    def trim(self, index: int) -> None:
        """Give up the log up to an index."""
        ...

    def sweep(self) -> None:
        """Remove files that are not needed."""
        ...

    def keep_for_rescue(self, fault_indexes: Collection[int], committed: int) -> None:
        """Preserve the snapshot and log from before these entries."""
        ...

    def keep_past(self, *, is_wanted: bool) -> None:
        """Keep earlier states from now on, or remove them."""
        ...

    def archive(self) -> ArchivePort | None:
        """Pin the snapshot."""
        ...

    def space(self) -> DiskSpace:
        """Measure the free disk space."""
        ...


class Job(Protocol):
    """One job. Jobs run in the order in which they were posted."""

    exclusive: ClassVar[bool]
    """Whether it changes what the log's writer changes, so that the writer must stand still."""

    def run(self, store: StorePort) -> object:
        """Do it; what it returns goes to the callback that was posted with it."""
        ...


@lazy_attrs.frozen
class Adopt:
    """Store what has become known of the cluster that this directory belongs to."""

    exclusive: ClassVar[bool] = True
    identity: Identity

    def run(self, store: StorePort) -> None:
        """Do it."""
        store.adopt(self.identity)


@lazy_attrs.frozen
class Roll:
    """Seal the active segment, so that the log's end becomes a boundary.

    Answers False, and does nothing, where the disk has no room for that.
    """

    exclusive: ClassVar[bool] = True
    is_routine: bool = False
    """Whether the next segment will probably be sealed early too."""

    def run(self, store: StorePort) -> bool:
        """Do it."""
        has_room = store.space().has_log_room
        if has_room:
            store.roll(is_routine=self.is_routine)
        return has_room


@lazy_attrs.frozen
class Trim:
    """Give up the log up to `index`, for which the snapshot speaks."""

    exclusive: ClassVar[bool] = True
    index: int

    def run(self, store: StorePort) -> None:
        """Do it."""
        if store.space().has_manifest_room:  # otherwise the next trim removes these segments
            store.trim(self.index)


@lazy_attrs.frozen
class Sweep:
    """Remove files that are not needed any more."""

    exclusive: ClassVar[bool] = False

    def run(self, store: StorePort) -> None:
        """Do it."""
        store.sweep()


@lazy_attrs.frozen
class KeepForRescue:
    """Preserve the snapshot and log from before these entries, and release all others.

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
    """Keep earlier states through later compactions, or remove them. An error is returned."""

    exclusive: ClassVar[bool] = False
    is_wanted: bool

    def run(self, store: StorePort) -> StorageError | None:
        """Update the rescue folder."""
        try:
            store.keep_past(is_wanted=self.is_wanted)
        except StorageError as error:
            return error
        return None


@lazy_attrs.frozen
class OpenArchive:
    """Pin the snapshot, so that it can be read; answers None where there is none.

    The writer may go on, though it may install a received snapshot meanwhile: what MANIFEST listed
    a moment ago is still there, as only jobs remove files of a snapshot.
    """

    exclusive: ClassVar[bool] = False

    def run(self, store: StorePort) -> ArchivePort | None:
        """Do it."""
        return store.archive()


@lazy_attrs.frozen
class ReadArchive:
    """Read some bytes of a file of an archive."""

    exclusive: ClassVar[bool] = False
    archive: ArchivePort
    file_number: int
    offset: int
    size_bytes: int

    def run(self, store: StorePort) -> bytes:
        """Do it."""
        return self.archive.read(self.file_number, self.offset, self.size_bytes)


@lazy_attrs.frozen
class CheckArchive:
    """Verify a file of an archive, all of it: who was sent it says that it is damaged.

    Raises StorageCorrupt if it is so here: this server must stop, and be rebuilt from the others.
    """

    exclusive: ClassVar[bool] = False
    archive: ArchivePort
    file_number: int

    def run(self, store: StorePort) -> None:
        """Do it."""
        self.archive.check(self.file_number)


@lazy_attrs.frozen
class CloseArchive:
    """Let the files of an archive go. As jobs run in order, not before they have been read.

    1. a read is posted, then the archive is closed at once: its files are not pinned any more;
    2. the compaction that is under way is installed, and sweeps them away;
    3. the read finds no file, which stops the server.
    """

    exclusive: ClassVar[bool] = False
    archive: ArchivePort

    def run(self, store: StorePort) -> None:
        """Do it."""
        self.archive.close()


@lazy_attrs.frozen
class BeginReceiving:
    """Receive the archive with this table, keeping what is here of it already.

    Answers how many bytes of each file are; or StorageFull, where there is no room for the rest.
    """

    exclusive: ClassVar[bool] = False
    table: bytes = attrs.field(repr=False)

    def run(self, store: StorePort) -> list[int] | StorageFull:
        """Do it."""
        incoming = store.incoming
        try:
            incoming.begin(self.table)
        except StorageFull as error:
            return error
        return _lack_of_room(store, incoming.missing_bytes) or list(incoming.received)


def _lack_of_room(store: StorePort, size_bytes: int) -> StorageFull | None:
    """Say why so much more of a snapshot is not taken: its installation begins a new segment."""
    return store.space().snapshot_refusal(size_bytes, store.incoming.missing_bytes)


@lazy_attrs.frozen
class Receive:
    """Write some bytes of the archive that is being received, behind those that are here.

    Answers how many bytes of the file are here then; or StorageFull, where they would take the
    log's room or the write has failed. In the second case the file is gone again: what of it was
    not synced may be lost, and a sync that comes later would not say so (bugs F2).
    """

    exclusive: ClassVar[bool] = False
    file_number: int
    offset: int
    data: bytes = attrs.field(repr=False)

    def run(self, store: StorePort) -> int | StorageFull:
        """Do it."""
        if (lack := _lack_of_room(store, len(self.data))) is not None:
            return lack
        try:
            store.incoming.write(self.file_number, self.offset, self.data)
        except StorageFull as error:
            store.incoming.drop(self.file_number)
            return error
        return store.incoming.received[self.file_number]


@lazy_attrs.frozen
class CheckReceived:
    """Verify what was received, and remove the files that are damaged: answers which those are."""

    exclusive: ClassVar[bool] = False

    def run(self, store: StorePort) -> list[int]:
        """Do it."""
        return store.incoming.check()


@lazy_attrs.frozen
class DiscardReceived:
    """Remove what was received: it is not what it should be, or is not needed any more."""

    exclusive: ClassVar[bool] = False

    def run(self, store: StorePort) -> None:
        """Do it."""
        store.incoming.discard()
