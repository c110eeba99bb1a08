"""Saving a backup: from a running cluster, or from the directory of a member that is stopped.

What was acknowledged before the command began is in a backup of a running cluster: a linearizable
read tells an index, and the server brings a snapshot that speaks for that index or a later one.

The file is complete and durable under its name, or not there: it is written as `NAME.xxxxxxxx.
partial`, read back, described, synced and only then renamed. A process that is killed with SIGKILL
leaves that, which is no backup and may be removed.
"""

from __future__ import annotations

import os
import secrets
import shutil
import socket
import time
from collections.abc import AsyncIterator, Collection, Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import TYPE_CHECKING, Any

import anyio
import anyio.lowlevel
import attrs

from folkmoot.cli.common.members import find_leader
from folkmoot.cli.common.progress_bar import progress
from folkmoot.cli.common.server_questions import Conversation, Expected, conversation
from folkmoot.cli.storage.offline import any_member, replayed, stopped_member
from folkmoot.core.budget.host import fits
from folkmoot.core.errors import (
    ConnectionLost,
    NoLeader,
    RemoteProtocolError,
    StorageFull,
    UsageError,
)
from folkmoot.core.server.replay import restart_after
from folkmoot.core.snapshot.backups import READ_BYTES_MAX, SILENCE_S
from folkmoot.core.snapshot.contents import Survey, survey
from folkmoot.core.storage.archive import Archive
from folkmoot.core.storage.backup_file import BackupResource, BackupWriter
from folkmoot.core.storage.encrypted_backup import encrypting
from folkmoot.core.storage.files import DirectoryFiles, Files
from folkmoot.core.storage.keyring import PublicKey
from folkmoot.core.version import __version__

if TYPE_CHECKING:
    from folkmoot.cli.common.options import Options
    from folkmoot.core.state.machine import Machine
    from folkmoot.views.members import ClusterView, MemberView

POLL_S = 0.05
SAY_AFTER_S = 2.0
"""A compaction that takes longer is told."""
_WINDOW = 4
"""So many chunks are asked for and not here yet."""
_COPY_BYTES = 1 << 20


class NoRoomToSave(StorageFull):
    """The disk that a file is to be written to has no room for it."""

    hint = "free some space there, or choose another location"


@attrs.frozen
class Saved:
    """A backup that was written."""

    file: Path
    writer: BackupWriter
    found: Survey
    public: PublicKey | None
    """What it is encrypted for."""
    log_entries: int | None = None
    """Of the log that was applied for it, committed or not; None for one of a running cluster."""
    left_out: Sequence[str] = ()
    """What could not be saved, in words."""

    def as_data(self) -> dict[str, Any]:
        """The stable shape in JSON."""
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
        }


class SaveTarget:
    """The file to be written, by way of its partial one."""

    def __init__(self, path: Path, *, force: bool, encrypt_for: str | None) -> None:
        """Raises UsageError for a place that cannot be written to, or a file that is there."""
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
        if self.path.exists() and not self._force:
            raise UsageError(f"{self.path} already exists; pass --force to overwrite it")

    def begin(self, table: bytes, public_key: str, file_keys: list[list[bytes]]) -> BackupWriter:
        """Begin to write an archive. Raises NoRoom at once where it will not fit."""
        if self.public is None and public_key:
            self.public = PublicKey.parse(public_key)
        files: Files = self.files
        if self.public is not None:
            files = encrypting(files, self.public, dict(file_keys))
        with self._naming_itself():
            writer = BackupWriter(files, self.partial, table)
        needed, free = writer.table.size_bytes, self.files.free_bytes()
        if not fits(needed, free):
            raise NoRoomToSave(f"{self.path} needs {needed} bytes, but only {free} are free")
        return writer

    def append(self, writer: BackupWriter, file_number: int, data: bytes) -> None:
        """Write the next bytes."""
        with self._naming_itself():
            writer.append(file_number, data)

    def finish(self, writer: BackupWriter, made_by: str, found: Survey) -> None:
        """Describe it, and give it its name."""
        self._refuse_existing()
        resources = [BackupResource(*attrs.astuple(one)) for one in found.resources.values()]
        made_at = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime())
        with self._naming_itself():
            writer.finish(self.path.name, made_at, made_by, found.sessions, resources)

    @contextmanager
    def scratch(self, within: Path) -> Iterator[DirectoryFiles]:
        """Have an empty directory within another in the block; it is gone behind it."""
        path = within / f"{self.path.name}.{secrets.token_hex(4)}.work.partial"
        try:
            yield DirectoryFiles(path)
        except StorageFull as error:
            if str(path) not in str(error):
                raise  # another disk is full
            raise NoRoomToSave(
                f"the working copy for {self.path} cannot be written (`snapshot save --work-in DIR`"
                f" makes it elsewhere): {Exception.__str__(error)}"
            ) from error
        finally:
            shutil.rmtree(path, ignore_errors=True)

    def discard(self) -> None:
        """Leave nothing behind, unless it was finished."""
        try:
            if self.partial in self.files.list():
                self.files.unlink(self.partial)
        finally:
            self.files.close()

    @contextmanager
    def _naming_itself(self) -> Iterator[None]:
        """Say which disk it is that is full: not a server's."""
        try:
            yield
        except StorageFull as error:
            raise NoRoomToSave(
                f"{self.path} cannot be written: {Exception.__str__(error)}"
            ) from error


@contextmanager
def target(path: Path, *, force: bool, encrypt_for: str | None) -> Iterator[SaveTarget]:
    """Write a file in the block: complete behind it, or gone."""
    found = SaveTarget(path, force=force, encrypt_for=encrypt_for)
    try:
        yield found
    finally:
        found.discard()


# -- from a running cluster ------------------------------------------------------------------------


async def save_online(
    options: Options, path: Path, *, force: bool, encrypt_for: str | None = None
) -> Saved:
    """Save from the leader."""
    with target(path, force=force, encrypt_for=encrypt_for) as file:
        view, leader = await _leader(options)
        address, who = leader.address_from_here, Expected(leader.cluster_id, leader.node_id)
        async with conversation(address, timeout_s=options.timeout, who=who) as talk:
            writer = _begin(file, talk, await _prepared(options, talk))
            with progress(options, "saving", writer.table.size_bytes) as bar:
                async for number, data in _chunks(talk, writer):
                    file.append(writer, number, data)
                    bar.update(writer.written_bytes)
            await talk.ask("snapshot_end")
        found = await _read_back(options, writer)
        cluster = view.best.get("cluster")
        file.finish(writer, f"{_who()}, from node {leader.node_id} of cluster {cluster!r}", found)
    return Saved(path, writer, found, file.public)


async def _leader(options: Options) -> tuple[ClusterView, MemberView]:
    """Wait for a member that leads: the cluster may be starting, or electing."""
    ends_at, is_said = anyio.current_time() + options.timeout, False
    while True:
        try:
            view = await find_leader(options)
            if view.leader is not None:
                return view, view.leader
            raise NoLeader(f"no leader: {view.up} of {len(view.members)} members responded")
        except (ConnectionLost, NoLeader) as error:
            if anyio.current_time() >= ends_at:
                raise
            if not is_said:
                options.notice(f"waiting for the cluster: {error}")
            is_said = True
        await anyio.sleep(POLL_S)


def _begin(file: SaveTarget, talk: Conversation, ready: dict[str, Any]) -> BackupWriter:
    try:
        return file.begin(ready["table"], ready.get("public_key", ""), ready.get("file_keys", []))
    except RemoteProtocolError as error:
        raise RemoteProtocolError(f"{talk.address}: {Exception.__str__(error)}") from None


async def _prepared(options: Options, talk: Conversation) -> dict[str, Any]:
    """Have the server compact up to what is acknowledged now; return its table and keys."""
    index = await talk.index_now()
    say_at: float = anyio.current_time() + SAY_AFTER_S
    while True:
        answer: dict[str, Any] = await talk.ask("snapshot_begin", index)
        if answer["phase"] == "ready":
            return answer
        if anyio.current_time() >= say_at:
            options.notice(f"waiting for the server to compact up to index {index}")
            say_at = float("inf")
        await anyio.sleep(POLL_S)


async def _chunks(talk: Conversation, writer: BackupWriter) -> AsyncIterator[tuple[int, bytes]]:
    """Ask for all bytes, some ahead; yield them in order as (file number, bytes)."""
    asked: list[tuple[int, int]] = []
    for number, offset, size_bytes in _places(writer):
        if len(asked) >= _WINDOW:
            yield await _chunk(talk, *asked.pop(0))
        await talk.send("snapshot_read", number, offset, size_bytes)
        asked.append((number, size_bytes))
    for one in asked:
        yield await _chunk(talk, *one)


def _places(writer: BackupWriter) -> Iterator[tuple[int, int, int]]:
    for number, one in enumerate(writer.table.files):
        for offset in range(0, one.entry.end, READ_BYTES_MAX):
            yield number, offset, min(READ_BYTES_MAX, one.entry.end - offset)


async def _chunk(talk: Conversation, number: int, size_bytes: int) -> tuple[int, bytes]:
    data = await talk.answer(timeout_s=SILENCE_S)  # the server may be slow on purpose
    if type(data) is not bytes or len(data) != size_bytes:
        raise RemoteProtocolError(
            f"{talk.address} did not send the expected {size_bytes} bytes of file {number}"
        )
    return number, data


async def _read_back(options: Options, writer: BackupWriter) -> Survey:
    """Verify all that was written, and count what is in it."""
    steps = survey(writer.source())
    while True:
        try:
            next(steps)
        except StopIteration as end:
            found: Survey = end.value
            return found
        await anyio.lowlevel.checkpoint()


# -- from a directory ------------------------------------------------------------------------------


@contextmanager
def saved_offline(
    options: Options,
    path: Path,
    directory: Path,
    machines: Sequence[type[Machine]],
    *,
    force: bool,
    before: int | None,
    lost: Collection[str] = (),
    encrypt_for: str | None = None,
    work_in: Path | None = None,
) -> Iterator[Saved]:
    """Save all that a stopped member has: its snapshot and the log behind that. In the block the
    file is complete, and the directory is still locked.

    The log is replayed and compacted as the server would, but in a working copy, within
    `work_in` if that is given: the directory's files do not change.
    `before` is an entry that is left out, and all behind it; `lost` are types
    without a machine, whose resources are.
    """
    # What is worked on may be plain, which the disk of an encrypted backup must not see.
    plain_in = _on_its_disk(directory) if encrypt_for else None
    with (
        target(path, force=force, encrypt_for=encrypt_for) as file,
        file.scratch(work_in or plain_in or file.path.parent) as scratch,
        stopped_member(options, directory, machines, scratch, trimmed=True)
        if before is None
        else any_member(options, directory, machines, scratch, entry=before) as member,
    ):
        if before is not None and (restart := restart_after(member.store, before)):
            options.notice(
                f"entry {before} failed only after a restart, so entries up to {restart - 1} may "
                f"have been acknowledged: to include them, repeat this with --before {restart} "
                "and the corrected machine"
            )
        left_out = [member.cut_before(before)] if before is not None else []
        entries = member.log_entries
        left_out += replayed(options, member, lost)
        archive = member.store.archive()
        assert archive is not None, f"{directory} was compacted to {member.store.compaction}"
        writer = file.begin(archive.encoded, archive.public_key, archive.file_keys)
        _copy(options, file, archive, writer)
        counted = anyio.run(_read_back, options, writer)
        file.finish(writer, f"{_who()}, from {directory}", counted)
        yield Saved(path, writer, counted, file.public, entries, left_out)


def _on_its_disk(directory: Path) -> Path:
    """Return the directory above this one; or itself, where that is on another disk."""
    real = directory.resolve()
    return real if os.path.ismount(real) else real.parent


def _copy(options: Options, file: SaveTarget, archive: Archive, writer: BackupWriter) -> None:
    with progress(options, "saving", writer.table.size_bytes) as bar:
        for number, one in enumerate(writer.table.files):
            for offset in range(0, one.entry.end, _COPY_BYTES):
                data = archive.read(number, offset, min(_COPY_BYTES, one.entry.end - offset))
                file.append(writer, number, data)
                bar.update(writer.written_bytes)


def _who() -> str:
    return f"folkmoot {__version__} on {socket.gethostname()}"
