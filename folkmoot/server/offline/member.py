"""Opens a member's data directory as its server would, and replays it without modifying it.

If an entry would stop a server, `replayed` omits as little as possible: the resource whose state
machine fails or, if no machine is responsible, that entry and all later ones.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Collection, Iterator, Sequence
from contextlib import AbstractContextManager, ExitStack, closing, contextmanager, suppress
from functools import partial
from pathlib import Path

import attrs

from folkmoot.core.budget.host import fits
from folkmoot.core.config import NodeConfig
from folkmoot.core.errors import DirectoryLocked, UsageError
from folkmoot.core.state.machine import Machine, Registry
from folkmoot.core.state.machine_faults import MachineFault, MachineMissing
from folkmoot.primitives import BUILTIN_MACHINES
from folkmoot.runtime import data_layout
from folkmoot.server.lost_entries import LostEntries, find_lost_entries
from folkmoot.server.offline.reporter import Reporter
from folkmoot.server.replay import EntryFault, Replay, cut_before
from folkmoot.server.storage.backups.live_copy import (
    current_manifest,
    open_copy,
    open_from,
    restore_points,
)
from folkmoot.server.storage.backups.rescue_folder import replay_manifest
from folkmoot.server.storage.disk.files import DirectoryFiles, Files
from folkmoot.server.storage.disk.scratch_copy import OverlayFiles
from folkmoot.server.storage.keyring import Keyring
from folkmoot.server.storage.log_store import LogStore
from folkmoot.server.storage.metadata import manifest


@attrs.frozen
class StoppedMember:
    """A working copy of a member's data, with the settings and machines needed to replay it."""

    store: LogStore
    """The member's log and snapshot. Writes go to a working copy."""
    config: NodeConfig
    registry: Registry
    lost_entries: LostEntries | None = None

    @property
    def log_entries(self) -> int:
        """The number of log entries after the snapshot."""
        return self.store.last_index - self.store.compaction.index

    def replay(self) -> Replay:
        """Return a new replay of the member's log."""
        return Replay(self.store, self.config, self.registry)

    def cut_before(self, index: int) -> str:
        """Truncate the copy's log before `index`, and return a description of the removed part."""
        first, last = self.store.compaction.index + 1, self.store.last_index
        if not first <= index <= last:
            raise UsageError(
                f"entry {index} is not in the log after the snapshot, which has entries {first} "
                f"to {last}"
            )
        cut_before(self.store, index)
        if not self.store.last_index:
            raise UsageError(f"nothing is left to save: entry {index} is the first entry")
        first = self.store.last_index + 1
        return f"the log from entry {first} on, {last + 1 - first} entries"


def replayed(
    reporter: Reporter, member: StoppedMember, lost: Collection[str] = (), *, erase: bool = False
) -> list[str]:
    """Replay and compact the log. Return a description of each thing that had to be omitted.

    `lost` names the types whose state machines are no longer available. Their resources are
    omitted. With `erase`, deleted data is removed too, if that leaves space for a backup.
    """
    cut: list[str] = []
    while True:
        replay = member.replay()
        try:
            _replay(reporter, member, replay)
        except (EntryFault, MachineFault, MachineMissing) as error:
            cut += _leave_out(member, error, lost)
            continue
        if erase and fits(2 * member.store.snapshot.size_bytes, member.store.free_bytes()):
            with reporter.progress("erasing deleted data", 0) as bar:
                bar.finish(replay.erase())
        broken = replay.state.directory.broken.values()
        return [f"{one.describe()}, which is broken: {one.fault}" for one in broken] + cut


def _leave_out(member: StoppedMember, error: Exception, lost: Collection[str]) -> list[str]:
    """Let the next replay avoid `error`, by quarantining a resource or else truncating the log.

    Return the description of a truncation. `replayed` describes the quarantined resources.
    """
    cause = error.__cause__ if isinstance(error, EntryFault) else error
    link: BaseException | None = error
    seen: set[int] = set()  # a machine's errors may be each other's causes
    while link is not None and id(link) not in seen:
        seen.add(id(link))
        if isinstance(link, KeyboardInterrupt):
            raise link from None  # Ctrl-C is not a failure of the interrupted entry
        link = link.__cause__ or link.__context__
    known = member.store.known_faults
    if isinstance(cause, MachineMissing):
        if any(one.type_name not in lost for one in cause.resources):
            raise cause from error  # a forgotten --machine must not discard a resource
        known += [one.fault for one in cause.resources]
        return []
    if isinstance(cause, MachineFault) and cause.fault is not None:
        fault = cause.fault.marked()
        if fault not in known:
            known.append(fault)
            return []
    if not isinstance(error, EntryFault):
        raise error
    left, why = member.cut_before(error.index), f"{type(cause).__name__}: {cause}"
    return [f"{left}, as {error.index} cannot be applied: {why}"]


def _replay(reporter: Reporter, member: StoppedMember, replay: Replay) -> None:
    with reporter.progress("restoring the state", 0, "entries") as bar:
        bar.finish(replay.restore())
    with reporter.progress("applying the log", member.log_entries, "entries") as bar:
        for batch in replay.apply():
            bar.update(batch.first_index - member.store.compaction.index)
    for warning in replay.warnings:
        reporter.notice(warning)
    # Skip the indexes of any lost log tail, so that a restore reuses no fencing token, even with
    # the smallest `bump`.
    member.store.skip_lost_tail()
    deque(replay.apply(), maxlen=0)
    with reporter.progress("compacting", 0) as bar:
        bar.finish(replay.compact())


@contextmanager
def stopped_member(
    config: NodeConfig,
    directory: Path,
    machines: Sequence[type[Machine]],
    scratch: Files,
    *,
    trimmed: bool = False,
) -> Iterator[StoppedMember]:
    """Lock and open the directory for the block. Writes go to `scratch`.

    With `trimmed`, log segments that the snapshot covers are not read. Raises DirectoryLocked if
    the server is running, UsageError if the directory has no data, or StorageCorrupt.
    """
    files = _open(config, directory)
    with closing(OverlayFiles(files, scratch)) as overlay:
        overlay.lock()  # lock now: the manifest is changed below, before the store is opened
        if trimmed:  # damage before the snapshot's end must not stop a rescue
            manifest.replace_manifest(overlay, replay_manifest(manifest.load_manifest(overlay)))
        store = LogStore(overlay, config.storage, None)
        if (lost := find_lost_entries(store)) and not store.last_index:
            raise UsageError(f"{lost.describe(directory)}: use another member, or a backup")
        yield attrs.evolve(_member(directory, store, config, machines), lost_entries=lost)


@contextmanager
def any_member(
    config: NodeConfig,
    directory: Path,
    machines: Sequence[type[Machine]],
    scratch: Files,
    *,
    entry: int | None = None,
) -> Iterator[StoppedMember]:
    """Like `stopped_member`, but use a copy in memory if the server is running.

    If the snapshot already includes `entry`, the copy is made from the rescue folder.
    """
    files = _open(config, directory)
    with ExitStack() as stack:
        member = None
        if entry is None or entry > current_manifest(files).compaction.index:
            locked = stopped_member(config, directory, machines, scratch, trimmed=bool(entry))
            with suppress(DirectoryLocked):
                member = stack.enter_context(locked)
        if member is None:
            member = _member(directory, open_copy(files, config.storage, entry), config, machines)
        yield member


def earlier_members(
    config: NodeConfig, directory: Path, machines: Sequence[type[Machine]]
) -> dict[int, Callable[[], AbstractContextManager[StoppedMember]]]:
    """Map each snapshot's log index, oldest first, to a function that opens the member from it.

    Each function opens a copy in memory. The directory is not locked, so its server can keep
    running, or start.
    """
    files = _open(config, directory)

    @contextmanager
    def open_at(point: int) -> Iterator[StoppedMember]:
        yield _member(directory, open_from(files, config.storage, point), config, machines)

    return {point: partial(open_at, point) for point in restore_points(files)}


def _open(config: NodeConfig, directory: Path) -> Files:
    if not (directory / data_layout.MANIFEST).is_file():
        if directory.is_dir():
            manifest.check_not_half_replaced(DirectoryFiles(directory))
        raise UsageError(
            f"{directory} is not a Folkmoot data directory: it has no {data_layout.MANIFEST}"
        )
    return DirectoryFiles(directory, Keyring.load(config.storage.keyring))


def _member(
    directory: Path, store: LogStore, config: NodeConfig, machines: Sequence[type[Machine]]
) -> StoppedMember:
    if not store.last_index:
        raise UsageError(f"{directory} holds nothing yet: its log is empty")
    return StoppedMember(store, config, Registry.of([*BUILTIN_MACHINES, *machines]))
