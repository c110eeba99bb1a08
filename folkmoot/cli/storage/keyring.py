"""`folkmoot keyring`: the keys for encryption at rest, and which of them a cluster still needs."""

from __future__ import annotations

import contextlib
import os
from collections.abc import Collection, Iterator
from pathlib import Path
from typing import TYPE_CHECKING

import click

from folkmoot.cli.common.exits import ExitCode
from folkmoot.cli.common.options import CliGroup, Options
from folkmoot.core.errors import UsageError
from folkmoot.runtime.system import disk, locks, ownership

if TYPE_CHECKING:
    from folkmoot.server.reports.members import ClusterView

POLL_S = 0.25
USE_COLUMNS = {"node_id": "member", "key": "key", "current": "current", "size_bytes": "bytes"}
_COMMENT = "# A Folkmoot keyring. Keep it secret. New files use the last key.\n"
_file = click.argument("file", type=click.Path(dir_okay=False, path_type=Path))


@click.group(cls=CliGroup)
def keyring() -> None:
    """Manage the keys that encrypt the log, snapshots and backups."""


@keyring.command()
@_file
@click.pass_obj
def init(options: Options, file: Path) -> None:
    """Create the keyring FILE with one key.

    \b
    folkmoot keyring init cluster.keys
    FOLKMOOT_STORAGE_KEYRING=cluster.keys folkmoot server ...
    """
    from folkmoot.runtime import new_directory

    new_directory.check_path(file.parent)
    with _alone_with(file):
        if file.exists():
            raise UsageError(f"{file} already exists; `folkmoot keyring rotate` adds a key to it")
        _add_key(options, file, _COMMENT.encode())
    options.notice("keep a copy in a safe place: without it, data and backups cannot be read")


@keyring.command()
@_file
@click.pass_obj
def rotate(options: Options, file: Path) -> None:
    """Add a new key to the keyring FILE.

    Servers switch to the new key when they restart.

    Re-encryption runs as part of compaction and needs space for the copies. A fully compacted
    member starts it at the next write.
    """
    from folkmoot.server.storage.keyring import Keyring

    if disk.is_special(file):
        raise UsageError(f"{file} is not a regular file: copy the keyring to one, and rotate that")
    Keyring.load(str(file))  # raises if the file is not a keyring
    with _alone_with(file):
        _add_key(options, file, file.read_bytes().rstrip() + b"\n")
    options.notice(
        "copy it to all members, restart them one at a time, "
        f"then run `folkmoot keyring status {file} --wait`"
    )


@keyring.command()
@_file
@click.pass_obj
def show(options: Options, file: Path) -> None:
    """List the key ids and public keys in the keyring FILE.

    Secret keys are not shown.
    """
    from folkmoot.server.storage.keyring import Keyring

    found = Keyring.load(str(file))
    for key in found.keys:  # no table: a narrow terminal must not cut a public key short
        is_current = key.id == found.current_id
        row = {"key": key.id, "current": is_current, "public_key": str(key.public)}
        options.out.event(row, [key.id, "current" if is_current else "old", str(key.public)])


@keyring.command()
@_file
@click.option("--wait", is_flag=True, help="Wait until all members use only the current key.")
@click.pass_obj
def status(options: Options, file: Path, wait: bool) -> int:
    """Show how many bytes each member stores under each key.

    Exits with 0 if all members respond and all their data uses the current key of the keyring
    FILE. The cluster then needs no older key. Otherwise prints the remaining steps and exits
    with 1.
    """
    from folkmoot.cli.common import running
    from folkmoot.server.storage.keyring import Keyring

    found = Keyring.load(str(file))
    known = [key.id for key in found.keys]
    return running.run(lambda signals: _status(options, found.current_id, known, wait=wait))


async def _status(options: Options, wanted: str, known: Collection[str], *, wait: bool) -> int:
    import anyio

    from folkmoot.cli.common.members import survey

    last_notice = ""
    while True:
        view = await survey(options)
        left = unfinished(view, wanted, known)
        if not (left and wait):
            break
        if left != last_notice:
            options.notice(last_notice := left)
        await anyio.sleep(POLL_S)
    rows = [
        dict(zip(USE_COLUMNS, (one.node_id, key, key == one.storage["key"], size), strict=True))
        for one in view.members
        for key, size in one.storage["bytes_by_key"].items()
    ]
    options.out.table(rows, USE_COLUMNS, right=["size_bytes"])
    options.notice(left or f"all data is under key {rows[0]['key']}: only backups may need others")
    return ExitCode.REFUSED if left else ExitCode.OK


def unfinished(view: ClusterView, wanted: str, known: Collection[str]) -> str:
    """Return why some data may not be encrypted with the key `wanted`, or "" if all of it is."""
    if view.joining:
        return view.no_leader_in_words
    for one in view.members:
        if one.status is None:
            return f"member {one.node_id} does not answer, and may need any key: start it"
        if not one.storage["key"]:
            return f"member {one.node_id} does not encrypt: set storage.keyring, and restart it"
        used = {one.storage["key"], *one.storage["bytes_by_key"]} - {"plain"}
        if one.storage["key"] != wanted and (lacking := sorted(used - {*known})):
            return (
                f"member {one.node_id} needs key {lacking[0]}, which this keyring lacks: it is "
                "outdated or unrelated. Do NOT replace that member's keyring with it"
            )
        if one.storage["key"] != wanted:
            return (
                f"member {one.node_id} writes with key {one.storage['key']}, not {wanted}: give "
                "it this keyring, and restart it"
            )
    for one in view.members:
        if one.snapshot:
            return f"member {one.node_id} is receiving a snapshot, which may need any key: wait"
        if one.storage["rescue_bytes"]:
            return (
                f"member {one.node_id} keeps older files for a broken resource, which may need any "
                "key: rescue the resource, and delete it"
            )
        if list(one.storage["bytes_by_key"]) != [wanted]:
            if one.storage["low"]:
                return (
                    f"member {one.node_id} has older files to rewrite, but its disk is low: "
                    "free some space there"
                )
            return (
                f"member {one.node_id} has older files to rewrite: wait, or write something if "
                "the cluster is idle"
            )
    return ""


@contextlib.contextmanager
def _alone_with(file: Path) -> Iterator[None]:
    """Lock the keyring's directory, because concurrent updates would lose one of the new keys."""
    folder = file.resolve().parent
    folder.mkdir(mode=0o700, parents=True, exist_ok=True)
    handle = disk.open_directory(folder)
    if handle is None:
        handle = disk.open_file(folder / ".keyring.lock", os.O_RDWR | os.O_CREAT)
    try:
        if not locks.try_lock(handle):
            raise UsageError(f"{folder} is in use by another command or a server")
        yield
    finally:
        os.close(handle)


def _add_key(options: Options, file: Path, before: bytes) -> None:
    """Replace the file, durably and in one step, by `before` and a new key."""
    from folkmoot.server.storage.disk.files import DirectoryFiles
    from folkmoot.server.storage.keyring import Key

    key, path = Key.generate(), file.resolve()
    new = path.with_name(f"{path.name}.{key.id}.partial")
    with contextlib.closing(DirectoryFiles(path.parent)) as files:
        files.create(new.name)
        try:
            if path.exists():  # the server may run as another user
                ownership.copy_access(path, new)
            files.write(new.name, 0, before + key.line().encode())
            files.sync(new.name)
            files.rename(new.name, path.name)
        finally:
            files.release(new.name)
            new.unlink(missing_ok=True)
        files.sync_dir()
    data = {"file": str(file), "key": key.id, "public_key": str(key.public)}
    options.applied = "yes"
    options.out.show(data, f"{file}: the current key is {key.id}")
