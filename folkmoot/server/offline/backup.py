"""Writes backup files, and saves a member's data directory as one.

A backup appears under its name only once it is complete and durable. It is written as
`NAME.xxxxxxxx.partial`, read back, given its description, synced and then renamed. A killed process
leaves the partial file, which is safe to delete.
"""

from __future__ import annotations

import os
import secrets
import shutil
import socket
import time
from collections.abc import Collection, Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import anyio
import anyio.lowlevel
import attrs

from folkmoot.core.budget.host import fits
from folkmoot.core.config import NodeConfig
from folkmoot.core.errors import StorageError, StorageFull, UsageError
from folkmoot.core.snapshot.contents import Survey, survey
from folkmoot.core.state.machine import Machine
from folkmoot.core.version import __version__
from folkmoot.runtime.system import disk
from folkmoot.server.hangs.watch import logging_hangs
from folkmoot.server.lost_entries import LostEntries
from folkmoot.server.offline.member import any_member, replayed, stopped_member
from folkmoot.server.offline.reporter import Reporter
from folkmoot.server.offline.rescue import cut_for_rescue
from folkmoot.server.storage.backups.backup_file import BackupResource, BackupWriter
from folkmoot.server.storage.backups.encrypted_backup import encrypting
from folkmoot.server.storage.disk.files import DirectoryFiles, Files
from folkmoot.server.storage.keyring import PublicKey
from folkmoot.server.storage.snapshots.archive import Archive

STREAM_REMEDY = (
    "A backup is read back to verify it, so it cannot be streamed: save it to a file, and then "
    "compress or send that file"
)
_COPY_BYTES = 1 << 20


class NoRoomToSave(StorageFull):
    """A disk has too little space for the backup or its working copy."""

    hint = "free some space there, or choose another location"


@attrs.frozen
class Saved:
    """A completed backup."""

    file: Path
    writer: BackupWriter
    found: Survey
    public: PublicKey | None
    """The key that the backup is encrypted for, if any."""
    log_entries: int | None = None
    """The number of entries replayed, committed or not. None for a running cluster's backup."""
    left_out: Sequence[str] = ()
    """A description of each resource or range of entries that was omitted."""
    is_erased: bool | None = None
    """Whether all deleted data was erased from the backup, or None if that was not requested."""
    lost_entries: LostEntries | None = None

    def as_data(self) -> dict[str, Any]:
        """Return the JSON form, whose fields are stable across releases."""
        table = self.writer.table
        return {
            "file": str(self.file),
            "index": table.point.index,
            "term": table.point.term,
            "epoch": table.epoch,
            "cluster_id": table.cluster_id.hex(),
            "size_bytes": self.file.stat().st_size,
            "resources": len(self.found.resources),
            "entries": sum(one.entries for one in self.found.resources.values()),
            "sessions": self.found.sessions,
            "leases": self.found.leases,
            "key": self.public.id.hex() if self.public else None,
            "log_entries": self.log_entries,
            "left_out": list(self.left_out),
            **({} if self.is_erased is None else {"erased": self.is_erased}),
        }


class SaveTarget:
    """The destination of a backup, and the partial file that is written first."""

    def __init__(self, path: Path, *, force: bool, encrypt_for: str | None) -> None:
        """Raises UsageError if the path is unsuitable, or exists and `force` is not set."""
        self.path = path
        self.public = PublicKey.parse(encrypt_for) if encrypt_for is not None else None
        self._force = force
        if not path.parent.is_dir():
            raise UsageError(f"{path.parent} is not a directory")
        if path.is_dir():
            raise UsageError(f"{path} is a directory; specify a file")
        self._refuse_existing()
        self.files = DirectoryFiles(path.parent)
        self.partial = f"{path.name}.{secrets.token_hex(4)}.partial"

    def _refuse_existing(self) -> None:
        if disk.is_special(self.path):
            raise UsageError(f"{self.path} is not a regular file. {STREAM_REMEDY}")
        if self.path.exists() and not self._force:
            raise UsageError(f"{self.path} already exists; pass --force to overwrite it")

    def begin(self, table: bytes, public_key: str, file_keys: list[list[bytes]]) -> BackupWriter:
        """Create the partial file. Raises NoRoomToSave at once if the snapshot will not fit."""
        if self.public is None and public_key:
            self.public = PublicKey.parse(public_key)
        files: Files = self.files
        if self.public is not None:
            files = encrypting(files, self.public, dict(file_keys))
        with self._naming_destination():
            writer = BackupWriter(files, self.partial, table)
        needed, free = writer.table.size_bytes, self.files.free_bytes()
        if not fits(needed, free):
            raise NoRoomToSave(f"{self.path} needs {needed} bytes, but only {free} are free")
        return writer

    def append(self, writer: BackupWriter, file_number: int, data: bytes) -> None:
        """Write the next bytes of one of the snapshot's files."""
        with self._naming_destination():
            writer.append(file_number, data)

    def finish(self, writer: BackupWriter, made_by: str, found: Survey) -> None:
        """Append the backup's description, and rename the partial file to its final name."""
        self._refuse_existing()
        resources = [BackupResource(*attrs.astuple(one)) for one in found.resources.values()]
        made_at = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime())
        with self._naming_destination():
            writer.finish(self.path.name, made_at, made_by, found.sessions, resources)

    @contextmanager
    def scratch(self, within: Path) -> Iterator[DirectoryFiles]:
        """Provide an empty temporary directory inside `within` for the block."""
        path = within / f"{self.path.name}.{secrets.token_hex(4)}.work.partial"
        files = None
        try:
            yield (files := DirectoryFiles(path))
        except StorageError as error:
            # The block writes only here and to the backup, whose errors are NoRoomToSave.
            is_full = isinstance(error, StorageFull)
            if isinstance(error, NoRoomToSave) or (files is not None and not is_full):
                raise  # another location would not help
            raise (NoRoomToSave if is_full else StorageError)(
                f"the working copy for {self.path} cannot be written (`snapshot save --work-in DIR`"
                f" and `recover --to DIR` make it elsewhere): {Exception.__str__(error)}"
            ) from error
        finally:
            shutil.rmtree(path, ignore_errors=True)

    def discard(self) -> None:
        """Remove the partial file if the backup is unfinished, and close all handles."""
        try:
            if self.partial in self.files.list():
                self.files.unlink(self.partial)
        finally:
            self.files.close()

    @contextmanager
    def _naming_destination(self) -> Iterator[None]:
        """Name the backup in a StorageFull error, so that nobody suspects a server's disk."""
        try:
            yield
        except StorageFull as error:
            raise NoRoomToSave(
                f"{self.path} cannot be written: {Exception.__str__(error)}"
            ) from error


@contextmanager
def target(path: Path, *, force: bool, encrypt_for: str | None) -> Iterator[SaveTarget]:
    """Provide a `SaveTarget`, and remove its file unless the block finishes it."""
    found = SaveTarget(path, force=force, encrypt_for=encrypt_for)
    try:
        yield found
    finally:
        found.discard()


async def read_back(writer: BackupWriter) -> Survey:
    """Verify the data that was written, and count its resources, entries and sessions."""
    steps = survey(writer.source())
    while True:
        try:
            next(steps)
        except StopIteration as end:
            found: Survey = end.value
            return found
        await anyio.lowlevel.checkpoint()


@contextmanager
def saved_offline(
    reporter: Reporter,
    config: NodeConfig,
    path: Path,
    directory: Path,
    machines: Sequence[type[Machine]],
    *,
    force: bool,
    before: int | None,
    lost: Collection[str] = (),
    encrypt_for: str | None = None,
    work_in: Path | None = None,
    erase: bool = False,
) -> Iterator[Saved]:
    """Save a member's snapshot and the log after it. The file is complete when the block begins.

    The log is replayed and compacted in a working copy, inside `work_in` if that is given. The
    entry `before` and all later ones are omitted, as are resources of the types in `lost`.
    If a machine failed at `before`, acknowledged writes are kept (see `rescue.py`). With
    `erase`, deleted data is removed from the backup as far as space allows.

    Without `before`, the server must be stopped, and its directory stays locked during the block.
    """
    # The working copy may be plaintext, so keep it off the disk of an encrypted backup.
    plain_in = _on_its_disk(directory) if encrypt_for else None
    with (
        target(path, force=force, encrypt_for=encrypt_for) as file,
        file.scratch(work_in or plain_in or file.path.parent) as scratch,
        stopped_member(config, directory, machines, scratch, trimmed=True)
        if before is None
        else any_member(config, directory, machines, scratch, entry=before) as member,
        logging_hangs(machines, reporter.notice),
    ):
        left_out = [] if before is None else cut_for_rescue(reporter, member, before)
        entries = member.log_entries
        left_out += replayed(reporter, member, lost, erase=erase)
        archive = member.store.archive()
        assert archive is not None, f"{directory} was compacted to {member.store.compaction}"
        writer = file.begin(archive.encoded, archive.public_key, archive.file_keys)
        _copy(reporter, file, archive, writer)
        counted = anyio.run(read_back, writer)
        file.finish(writer, f"{creator()}, from {directory}", counted)
        is_erased = not member.store.snapshot.unerased_files(member.store.compaction.index)
        erased = is_erased if erase else None
        yield Saved(
            path, writer, counted, file.public, entries, left_out, erased, member.lost_entries
        )


def _on_its_disk(directory: Path) -> Path:
    """Return the directory's parent, or the directory itself if it is a mount point."""
    real = directory.resolve()
    return real if os.path.ismount(real) else real.parent


def _copy(reporter: Reporter, file: SaveTarget, archive: Archive, writer: BackupWriter) -> None:
    with reporter.progress("saving", writer.table.size_bytes) as bar:
        for number, one in enumerate(writer.table.files):
            for offset in range(0, one.entry.end, _COPY_BYTES):
                data = archive.read(number, offset, min(_COPY_BYTES, one.entry.end - offset))
                file.append(writer, number, data)
                bar.update(writer.written_bytes)


def creator() -> str:
    """Return this release and host, for a backup's description."""
    return f"folkmoot {__version__} on {socket.gethostname()}"
