"""Builds the data directory of one member of a new cluster from a backup.

Nothing is written until the whole backup has been verified and its state loaded. The directory is
built as `DIR.restoring`, and renamed once it is complete and durable, so DIR never holds a partial
restore. The next attempt removes any files that a crash has left.
"""

from __future__ import annotations

import itertools
import os
import shutil
from collections.abc import Collection, Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import TYPE_CHECKING

import attrs

from folkmoot.core.budget.host import fits
from folkmoot.core.config import replicated_limits
from folkmoot.core.errors import StorageFull, UsageError
from folkmoot.core.protocol.identity import Identity
from folkmoot.core.protocol.snapshot_data import RecordKind
from folkmoot.core.raft import Configuration
from folkmoot.core.snapshot.bootstrap import Bootstrap, differing
from folkmoot.core.snapshot.compaction_policy import decode_members_and_limits
from folkmoot.core.snapshot.new_cluster import Beginning, beginning
from folkmoot.core.state.machine import Machine, Registry
from folkmoot.core.state.multiplexer import Multiplexer
from folkmoot.primitives import BUILTIN_MACHINES
from folkmoot.runtime import data_layout, new_directory
from folkmoot.runtime.system import disk
from folkmoot.runtime.system.ownership import keep_owner
from folkmoot.server.offline.reporter import Reporter
from folkmoot.server.storage.backups.backup_file import Backup
from folkmoot.server.storage.backups.encrypted_backup import decrypting
from folkmoot.server.storage.backups.restored_directory import FirstContent, write_directory
from folkmoot.server.storage.disk.files import DirectoryFiles
from folkmoot.server.storage.keyring import KeyMissing, Keyring

if TYPE_CHECKING:
    from folkmoot.core.config import NodeConfig

SUFFIX = ".restoring"


class NoRoomToRestore(StorageFull):
    """The destination disk has too little space for the restored directory."""

    hint = "free some space there, or choose another directory"


@attrs.frozen
class Restored:
    """A restored directory, and the state that was loaded from the backup."""

    directory: Path
    content: FirstContent
    state: Multiplexer

    def as_data(self) -> dict[str, object]:
        """Return the JSON form, whose fields are stable across releases."""
        content, identity = self.content, self.content.identity
        return {
            "directory": str(self.directory),
            "node_id": identity.node_id,
            "epoch": content.epoch,
            "index": content.point.index,
            "resources": len(self.state.directory.resources),
            "sessions_ended": len(self.state.sessions),
        }


def restore(
    reporter: Reporter,
    path: Path,
    config: NodeConfig,
    machines: Sequence[type[Machine]],
    bump: int,
    succeeds: Sequence[bytes] = (),
    decrypt_with: str = "",
    after: int = 0,
    chosen: Collection[str] = (),
) -> Restored:
    """Restore the backup at `path` into `config.data_dir`, which must be missing or empty.

    `bump` is added to the backup's log index, or to `after` if that is higher, so that new tokens
    exceed the old cluster's. `succeeds` lists the IDs of the clusters that the new one replaces.
    `decrypt_with` is the path of the backup's keyring, if that differs from the member's.
    `chosen` names the replicated limits that come from `config` instead of the backup.
    """
    assert config.data_dir is not None, "no directory to restore into"
    directory = Path(config.data_dir)
    _refuse_existing(directory)
    keyring = Keyring.load(config.storage.keyring)
    backup = open_backup(path, decrypt_with or config.storage.keyring)
    if decrypt_with and not keyring.keys:
        reporter.notice(f"{directory} will not be encrypted: storage.keyring is not set")
    state = verified(reporter, backup, config, Registry.of([*BUILTIN_MACHINES, *machines]), chosen)
    _, recorded = members_and_limits(backup)
    for name, (value, before) in differing(state.limits, recorded).items():
        reporter.notice(f"limits.{name} changes from {before} to {value}")
    if replicated_limits(state.limits).keys() - {*recorded, *chosen}:
        reporter.notice(
            f"{path} predates feature level 9, and does not record its cluster's limits. If any "
            "was changed, restore it again with `--set limits.NAME=VALUE`"
        )
    members = config.members or (config.member(),)
    begun = beginning(
        backup.table, backup.id, state, members, config.cluster, bump, succeeds, after
    )
    content = first_content(config, begun)
    try:
        _check_space(directory, backup)
        _build(reporter, directory, backup, content, keyring)
    except StorageFull as error:
        raise NoRoomToRestore(
            f"{directory} cannot be created: {Exception.__str__(error)}"
        ) from error
    return Restored(directory, content, state)


def open_backup(path: Path, keyring: str) -> Backup:
    """Open a backup. Raises UsageError if it is missing, or StorageCorrupt if it is invalid."""
    if not path.is_file():
        raise UsageError(f"{path} does not exist or is not a file")
    files = DirectoryFiles(path.absolute().parent, Keyring.load(keyring))
    try:
        return Backup.open(decrypting(files, path.name), path.name)
    except KeyMissing as error:
        raise KeyMissing(
            f"{Exception.__str__(error)}, or pass a keyring with --decrypt-with"
        ) from None


def members_and_limits(backup: Backup) -> tuple[Configuration, dict[str, int]]:
    """Return the members and the recorded limits of a backup's cluster. Raises StorageCorrupt."""
    records = itertools.chain.from_iterable(backup.state_records())
    found = (data for kind, _, data in records if kind == RecordKind.CONFIGURATION)
    return decode_members_and_limits(next(found, b""))


def verified(
    reporter: Reporter,
    backup: Backup,
    config: NodeConfig,
    registry: Registry,
    chosen: Collection[str] = (),
) -> Multiplexer:
    """Verify every byte of a backup, and load its state as a starting server would.

    The state has the backup's limits, except those in `chosen`. Raises StorageCorrupt with the
    offset, or UsageError if a resource's machine is missing.
    """
    with reporter.progress("verifying", backup.size_bytes) as bar:
        bar.finish(backup.verify())
    members, recorded = members_and_limits(backup)
    kept = {name: value for name, value in recorded.items() if name not in chosen}
    limits = Bootstrap(members, replicated_limits(config.limits) | kept).limits_for(config.limits)
    entries = backup.description().entries
    with reporter.progress("restoring the state", entries, "entries") as bar:
        return bar.finish(Multiplexer.restoring(registry, limits, backup.source()))


def first_content(config: NodeConfig, begun: Beginning) -> FirstContent:
    """Return the data that the new directory needs in addition to the backup's files."""
    directory_id, owner = os.urandom(16), config.node_id
    return FirstContent(
        identity=Identity(directory_id, owner, begun.bootstrap, restore_id=begun.restore_id),
        epoch=begun.epoch,
        point=begun.point,
        records=begun.records,
        batch=begun.batch,
        segment_bytes=config.storage.segment_bytes,
    )


def _refuse_existing(directory: Path) -> None:
    """Raise UsageError unless the directory is missing or empty."""
    if data_layout.is_data_directory(directory):
        raise UsageError(
            f"{directory} holds a member's data already; move it or choose another directory"
        )
    if directory.exists() and not directory.is_dir():
        raise UsageError(f"{directory} is not a directory")
    if directory.is_dir() and (names := new_directory.contents(directory)):
        raise UsageError(
            f"{directory} is not empty (it contains {names[0]}); choose another directory"
        )


def _check_space(directory: Path, backup: Backup) -> None:
    parent = directory.absolute().parent
    parent.mkdir(mode=0o700, parents=True, exist_ok=True)
    free = shutil.disk_usage(parent).free
    if not fits(backup.size_bytes, free):
        raise NoRoomToRestore(
            f"{directory} needs {backup.size_bytes} bytes, but only {free} are free"
        )


def _build(
    reporter: Reporter, directory: Path, backup: Backup, content: FirstContent, keyring: Keyring
) -> None:
    staging = directory.absolute().with_name(directory.absolute().name + SUFFIX)
    with _staging_directory(staging, keyring) as files:
        with reporter.progress("writing", backup.table.size_bytes) as bar:
            bar.finish(write_directory(files, backup, content))
        _refuse_existing(directory)
        # Keep the owner of an empty directory that was prepared for a service.
        if directory.is_dir():
            keep_owner([*staging.rglob("*"), staging], directory)
        if not disk.CAN_MOVE_OPEN_FILES:
            files.close()
        try:
            (directory / data_layout.GIT_IGNORE).unlink(missing_ok=True)
            disk.rename_directory(staging, directory.absolute())
        except OSError as error:
            raise UsageError(
                f"{staging} cannot be renamed to {directory}: {error.strerror}; if that is a mount "
                "point, use a directory inside it"
            ) from error
        DirectoryFiles(directory.absolute().parent).sync_dir()


@contextmanager
def _staging_directory(path: Path, keyring: Keyring) -> Iterator[DirectoryFiles]:
    """Lock an empty directory for the block, and then remove it unless it has been renamed."""
    files = DirectoryFiles(path, keyring)
    try:
        files.lock()
        foreign = sorted({*os.listdir(path)} - {*data_layout.WRITTEN_BY_RESTORE})
        if foreign:
            raise UsageError(f"{path} is in the way: it holds {foreign[0]}; move it away")
        try:
            _clear(path)
            yield files
        finally:
            if not disk.CAN_MOVE_OPEN_FILES:
                files.close()
            if path.exists():
                shutil.rmtree(path)
    finally:
        files.close()


def _clear(path: Path) -> None:
    """Remove the files of an earlier attempt."""
    for one in path.iterdir():
        if one.is_dir():
            shutil.rmtree(one)
        elif one.name not in (data_layout.LOCK, data_layout.GIT_IGNORE):
            one.unlink()
