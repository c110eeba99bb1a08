"""From a backup to the data directory of one member of a new cluster.

The backup is verified, all of it, and its state restored, before anything is written. The
directory is built beside its place, as `DIR.restoring`, and renamed when it is complete and
durable: so DIR is a whole one or none, and what a crash leaves behind the next try clears away.
"""

from __future__ import annotations

import os
import shutil
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import TYPE_CHECKING

import attrs

from folkmoot.cli.common.progress_bar import progress
from folkmoot.core.budget.host import fits
from folkmoot.core.errors import StorageFull, UsageError
from folkmoot.core.protocol.identity import Identity
from folkmoot.core.snapshot.new_cluster import Beginning, beginning
from folkmoot.core.state.machine import Machine, Registry
from folkmoot.core.state.multiplexer import Multiplexer
from folkmoot.core.storage import layout
from folkmoot.core.storage.backup_file import Backup
from folkmoot.core.storage.encrypted_backup import decrypting
from folkmoot.core.storage.files import DirectoryFiles
from folkmoot.core.storage.keyring import KeyMissing, Keyring
from folkmoot.core.storage.restored_directory import FirstContent, write_directory
from folkmoot.primitives import BUILTIN_MACHINES
from folkmoot.system import disk

if TYPE_CHECKING:
    from folkmoot.cli.common.options import Options
    from folkmoot.core.config import NodeConfig

SUFFIX = ".restoring"


class NoRoomToRestore(StorageFull):
    """The disk that the directory is to be on has no room for it."""

    hint = "free some space there, or choose another directory"


@attrs.frozen
class Restored:
    """A directory that was made."""

    directory: Path
    content: FirstContent
    state: Multiplexer

    def as_data(self) -> dict[str, object]:
        """The stable shape in JSON."""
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
    options: Options,
    path: Path,
    config: NodeConfig,
    machines: Sequence[type[Machine]],
    bump: int,
    succeeds: Sequence[bytes] = (),
    decrypt_with: str = "",
) -> Restored:
    """Do all of it (see `beginning`). `decrypt_with` is the backup's keyring, if it is another."""
    assert config.data_dir is not None, "no directory to restore into"
    directory = Path(config.data_dir)
    _refuse_existing(directory)
    keyring = Keyring.load(config.storage.keyring)
    backup = open_backup(path, decrypt_with or config.storage.keyring)
    if decrypt_with and not keyring.keys:
        options.notice(f"{directory} will not be encrypted: storage.keyring is not set")
    state = verified(options, backup, config, Registry.of([*BUILTIN_MACHINES, *machines]))
    members = config.members or (config.member(),)
    begun = beginning(backup.table, backup.id, state, members, config.cluster, bump, succeeds)
    content = first_content(config, begun)
    try:
        _check_room(directory, backup)
        _build(options, directory, backup, content, keyring)
    except StorageFull as error:
        raise NoRoomToRestore(
            f"{directory} cannot be created: {Exception.__str__(error)}"
        ) from error
    return Restored(directory, content, state)


def open_backup(path: Path, keyring: str) -> Backup:
    """Open a backup. Raises UsageError where there is no file, StorageCorrupt where it is none."""
    if not path.is_file():
        raise UsageError(f"{path} does not exist or is not a file")
    files = DirectoryFiles(path.absolute().parent, Keyring.load(keyring))
    try:
        return Backup.open(decrypting(files, path.name), path.name)
    except KeyMissing as error:
        raise KeyMissing(
            f"{Exception.__str__(error)}, or pass a keyring with --decrypt-with"
        ) from None


def verified(
    options: Options, backup: Backup, config: NodeConfig, registry: Registry
) -> Multiplexer:
    """Verify every byte, and make the state of it, as a server that starts does.

    Raises StorageCorrupt naming the offset, UsageError for a resource that no machine serves.
    """
    with progress(options, "verifying", backup.size_bytes) as bar:
        bar.finish(backup.verify())
    entries = backup.description().entries
    with progress(options, "restoring the state", entries, "entries") as bar:
        return bar.finish(Multiplexer.restoring(registry, config.limits, backup.source()))


def first_content(config: NodeConfig, begun: Beginning) -> FirstContent:
    """Say what this member's directory holds beside the files of the backup."""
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
    """Refuse a place where something is already."""
    if layout.is_data_directory(directory):
        raise UsageError(
            f"{directory} holds a member's data already; move it or choose another directory"
        )
    if directory.exists() and not directory.is_dir():
        raise UsageError(f"{directory} is not a directory")
    if directory.is_dir() and (names := sorted(os.listdir(directory))):
        raise UsageError(
            f"{directory} is not empty (it contains {names[0]}); choose another directory"
        )


def _check_room(directory: Path, backup: Backup) -> None:
    parent = directory.absolute().parent
    parent.mkdir(mode=0o700, parents=True, exist_ok=True)
    free = shutil.disk_usage(parent).free
    if not fits(backup.size_bytes, free):
        raise NoRoomToRestore(
            f"{directory} needs {backup.size_bytes} bytes, but only {free} are free"
        )


def _build(
    options: Options, directory: Path, backup: Backup, content: FirstContent, keyring: Keyring
) -> None:
    from folkmoot.cli.storage.offline import keep_owner

    beside = directory.absolute().with_name(directory.absolute().name + SUFFIX)
    with _built_beside(beside, keyring) as files:
        with progress(options, "writing", backup.table.size_bytes) as bar:
            bar.finish(write_directory(files, backup, content))
        _refuse_existing(directory)
        if directory.is_dir():  # prepared for a service, and about to be replaced
            keep_owner([*beside.rglob("*"), beside], directory)
        if not disk.CAN_MOVE_OPEN_FILES:
            files.close()
        try:
            disk.rename_directory(beside, directory.absolute())
        except OSError as error:
            raise UsageError(
                f"{beside} cannot be renamed to {directory}: {error.strerror}; if that is a mount "
                "point, use a directory inside it"
            ) from error
        DirectoryFiles(directory.absolute().parent).sync_dir()


@contextmanager
def _built_beside(path: Path, keyring: Keyring) -> Iterator[DirectoryFiles]:
    """Hold an empty directory in the block; what is left of it behind the block is removed."""
    files = DirectoryFiles(path, keyring)
    try:
        files.lock()
        strange = sorted({*os.listdir(path)} - {*layout.WRITTEN_BY_RESTORE})
        if strange:
            raise UsageError(f"{path} is in the way: it holds {strange[0]}; move it away")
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
    """Remove what an earlier try has left."""
    for one in path.iterdir():
        if one.is_dir():
            shutil.rmtree(one)
        elif one.name != layout.LOCK:
            one.unlink()
