"""Creates a new single-member cluster from one member's data, after a permanent loss of quorum.

The data is saved as a temporary backup and restored into a new directory, which then takes the old
one's place. The old directory may be the last copy of the cluster's data, so it is only ever
renamed, never modified or deleted.
"""

from __future__ import annotations

import glob
import shutil
from collections.abc import Callable, Sequence
from contextlib import ExitStack, closing
from pathlib import Path

import attrs

from folkmoot.core.config import NodeConfig, replicated_limits
from folkmoot.core.protocol.identity import NO_CLUSTER
from folkmoot.core.raft import Configuration
from folkmoot.core.snapshot.bootstrap import Bootstrap
from folkmoot.core.state.machine import Machine
from folkmoot.core.state.multiplexer import Multiplexer
from folkmoot.core.types import NodeId
from folkmoot.runtime import new_directory
from folkmoot.runtime.data_directory import require_working_locks
from folkmoot.runtime.system import disk
from folkmoot.runtime.system.ownership import keep_owner
from folkmoot.server.lost_entries import LostEntries
from folkmoot.server.offline.backup import saved_offline
from folkmoot.server.offline.reporter import Reporter
from folkmoot.server.offline.restore import members_and_limits, open_backup, restore
from folkmoot.server.storage.backups.live_copy import current_manifest
from folkmoot.server.storage.disk.files import DirectoryFiles


@attrs.frozen
class Recovery:
    """The result of a recovery."""

    config: NodeConfig
    """The settings with which the new member's directory was built."""
    old_data: Path
    """The path at which the original directory is kept."""
    state: Multiplexer
    """The recovered state, which still has the old cluster's sessions and leases."""
    left_out: Sequence[str]
    """A description of each resource or range of entries that was omitted."""
    lost_entries: LostEntries | None = None


def recover_member(
    reporter: Reporter,
    config: NodeConfig,
    old: Path,
    machines: Sequence[type[Machine]],
    *,
    addresses: tuple[str, str],
    to: Path | None,
    bump: int,
    after: int = 0,
    check_lost: Callable[[NodeConfig, Configuration, list[bytes]], None],
    on_built: Callable[[], None],
) -> Recovery:
    """Build a new cluster's directory at `to`, or in place of `old`, which is a resolved path.

    `addresses` are the new member's peer and client address. `check_lost` receives its settings,
    the old membership, and the IDs of the clusters that it replaces. It must raise if the old
    cluster may still be running. `on_built` is called once the new directory is complete: after
    that, an error no longer means that nothing has changed.
    """
    new_directory.check_path(to)
    new = (to or old.with_name(f"{old.name}.recovering.partial")).absolute()
    member, predecessors = _new_member(config, old, new, addresses)
    if to is None:  # only the lock keeps a server from writing to the directory that is replaced
        require_working_locks(old, is_exclusive=config.storage.exclusive_volume)
    backup = new.with_name(f"{new.name}.backup.partial")
    _remove_working_files(old, backup)
    try:
        # Hold the lock until the exchange: a server that started meanwhile would lose its writes.
        with ExitStack() as locked:
            saving = saved_offline(reporter, config, backup, old, machines, force=True, before=None)
            saved = locked.enter_context(saving)
            membership, _ = members_and_limits(open_backup(backup, member.storage.keyring))
            check_lost(member, membership, predecessors)
            if to is None:
                _move_leftover_aside(reporter, new, old)
            if saved.lost_entries:
                after = max(after, saved.lost_entries.old_index)
            limits = replicated_limits(member.limits)
            restored = restore(
                reporter, backup, member, machines, bump, predecessors, after=after, chosen=limits
            )
            # The directory comes last, so its owner cannot enter it while its files change owner.
            keep_owner([*new.rglob("*"), new], old)
            on_built()
            # Windows cannot rename the directory while the lock file is open. This is still safe: a
            # server that starts now makes the exchange fail.
            if not disk.CAN_MOVE_OPEN_FILES:
                locked.close()
            old_data = _replace_directory(new, old) if to is None else old
    finally:
        backup.unlink(missing_ok=True)
    return Recovery(member, old_data, restored.state, saved.left_out, saved.lost_entries)


def _remove_working_files(old: Path, backup: Path) -> None:
    """Remove the temporary backup and working copies of killed attempts, which `old` reproduces."""
    pattern = f"{glob.escape(backup.name)}.{'[0-9a-f]' * 8}"
    with closing(DirectoryFiles(old)) as files:
        files.lock()  # an attempt that is still running holds this lock
        for directory in backup.parent.glob(f"{pattern}.work.partial"):
            shutil.rmtree(directory)
        for file in backup, *backup.parent.glob(f"{pattern}.partial"):
            file.unlink(missing_ok=True)


def _new_member(
    given: NodeConfig, old: Path, new: Path, addresses: tuple[str, str]
) -> tuple[NodeConfig, list[bytes]]:
    """Return the new member's settings, and the IDs of the clusters that it replaces."""

    peer, client = addresses
    found = current_manifest(DirectoryFiles(old))
    bootstrap = Bootstrap.decode(found.bootstrap)
    config = attrs.evolve(
        given,
        node_id=NodeId(found.node_id),
        cluster=bootstrap.cluster or given.cluster,
        limits=attrs.evolve(given.limits, **bootstrap.limits),
        data_dir=str(new),
        members=(),
        peer_address=peer,
        client_address=client,
    )
    return config, [one for one in (found.cluster_id, *bootstrap.succeeds) if one != NO_CLUSTER]


def _move_leftover_aside(reporter: Reporter, new: Path, old: Path) -> None:
    """Preserve the directory that an interrupted attempt has left at `new`.

    If that attempt ended just after the exchange, this directory is the original.
    """
    if new.exists():
        aside = new.rename(_free_name(old, "interrupted"))
        reporter.notice(f"files from an earlier attempt were moved to {aside}")


def _replace_directory(new: Path, old: Path) -> Path:
    """Put the new directory in place of the old one, and return the old one's new path."""

    kept = _free_name(old, "before")
    exchange(new, old)
    new.rename(kept)
    DirectoryFiles(old.parent).sync_dir()
    return kept


def exchange(one: Path, other: Path) -> None:
    """Exchange the names of two directories, atomically if the system supports that.

    A server that started while its directory was missing would create an empty cluster.
    """
    if not disk.try_exchange(one, other):
        beside = other.with_name(f"{other.name}.old")
        disk.rename_directory(other, beside)
        disk.rename_directory(one, other)
        disk.rename_directory(beside, one)


def _free_name(directory: Path, word: str) -> Path:
    number = 1
    while (found := directory.with_name(f"{directory.name}.{word}-{number}")).exists():
        number += 1
    return found
