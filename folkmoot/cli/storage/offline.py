"""A member that is stopped: its data directory, opened as its server would, and left as it is.

Where an entry of the log stops a server, `replayed` leaves out as little as it can: the resource
whose machine fails there; or, where no machine is at fault, that entry and all behind it.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Collection, Iterator, Sequence
from contextlib import AbstractContextManager, ExitStack, closing, contextmanager, suppress
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

import attrs

from folkmoot.cli.common.progress_bar import progress
from folkmoot.core.config import NodeConfig
from folkmoot.core.errors import DirectoryLocked, UsageError
from folkmoot.core.server.replay import EntryFault, Replay, cut_before
from folkmoot.core.state.machine import Machine, Registry
from folkmoot.core.state.machine_faults import MachineFault, MachineMissing
from folkmoot.core.storage import layout, manifest
from folkmoot.core.storage.files import DirectoryFiles, Files
from folkmoot.core.storage.keyring import Keyring
from folkmoot.core.storage.live_copy import current_manifest, open_copy, open_from, restore_points
from folkmoot.core.storage.log_store import LogStore
from folkmoot.core.storage.memory import MemoryFiles
from folkmoot.core.storage.rescue_folder import replay_manifest
from folkmoot.core.storage.scratch_copy import OverlayFiles
from folkmoot.primitives import BUILTIN_MACHINES
from folkmoot.system.ownership import keep_owner as keep_owner

if TYPE_CHECKING:
    from folkmoot.cli.common.options import Options


@attrs.frozen
class StoppedMember:
    """The machines and limits that a log is replayed with."""

    store: LogStore
    """Changes to it go to a scratch copy."""
    config: NodeConfig
    registry: Registry

    @property
    def log_entries(self) -> int:
        """How many entries its log has behind the compacted state."""
        return self.store.last_index - self.store.compaction.index

    def replay(self) -> Replay:
        """Begin to replay its log."""
        return Replay(self.store, self.config, self.registry)

    def cut_before(self, index: int) -> str:
        """Let the log end before an entry; say what is left out."""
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


def replayed(options: Options, member: StoppedMember, lost: Collection[str] = ()) -> list[str]:
    """Replay the log, and have it compacted. Returns what had to be left out, in words.

    Resources of the types in `lost` are: there is no machine for them any more.
    """
    cut: list[str] = []
    while True:
        replay = member.replay()
        try:
            _replay(options, member, replay)
        except (EntryFault, MachineFault, MachineMissing) as error:
            cut += _leave_out(member, error, lost)
            continue
        broken = replay.state.directory.broken.values()
        return [f"{one.describe()}, which is broken: {one.fault}" for one in broken] + cut


def _leave_out(member: StoppedMember, error: Exception, lost: Collection[str]) -> list[str]:
    """Have a resource broken where its machine stops a server; else cut the log off there."""
    cause = error.__cause__ if isinstance(error, EntryFault) else error
    behind: BaseException | None = error
    seen: set[int] = set()  # a machine's errors may be each other's causes
    while behind is not None and id(behind) not in seen:
        seen.add(id(behind))
        if isinstance(behind, KeyboardInterrupt):
            raise behind from None  # a signal is no fault of the entry that it has interrupted
        behind = behind.__cause__ or behind.__context__
    known = member.store.known_faults
    if isinstance(cause, MachineMissing):
        if any(one.type_name not in lost for one in cause.resources):
            raise cause from error  # rather than leave it out, for want of an option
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


def _replay(options: Options, member: StoppedMember, replay: Replay) -> None:
    with progress(options, "restoring the state", 0, "entries") as bar:
        bar.finish(replay.restore())
    with progress(options, "applying the log", member.log_entries, "entries") as bar:
        for batch in replay.apply():
            bar.update(batch.first_index - member.store.compaction.index)
    member.store.skip_lost_tail()  # so that even the smallest bump reuses no token
    deque(replay.apply(), maxlen=0)
    with progress(options, "compacting", 0) as bar:
        bar.finish(replay.compact())


@contextmanager
def stopped_member(
    options: Options,
    directory: Path,
    machines: Sequence[type[Machine]],
    scratch: Files,
    *,
    trimmed: bool = False,
) -> Iterator[StoppedMember]:
    """Have the directory locked and open in the block. What is written goes to `scratch`.
    `trimmed`: the log that the snapshot speaks for is not read.

    Raises DirectoryLocked where its server runs, UsageError where there is nothing, StorageCorrupt.
    """
    config, files = _open(options, directory)
    with closing(OverlayFiles(files, scratch)) as overlay:
        overlay.lock()  # not by `LogStore.open`, as MANIFEST is to be changed under the lock first
        if trimmed:  # damage before the snapshot's end must not stop a rescue
            manifest.replace_manifest(overlay, replay_manifest(manifest.load_manifest(overlay)))
        yield _member(directory, LogStore(overlay, config.storage, None), config, machines)


@contextmanager
def any_member(
    options: Options,
    directory: Path,
    machines: Sequence[type[Machine]],
    scratch: Files,
    *,
    entry: int | None = None,
) -> Iterator[StoppedMember]:
    """Like `stopped_member`, but use a copy in memory if the server is running.

    If the snapshot already includes `entry`, the copy is made from the rescue folder.
    """
    config, files = _open(options, directory)
    with ExitStack() as stack:
        member = None
        if entry is None or entry > current_manifest(files).compaction.index:
            locked = stopped_member(options, directory, machines, scratch, trimmed=bool(entry))
            with suppress(DirectoryLocked):
                member = stack.enter_context(locked)
        if member is None:
            member = _member(directory, open_copy(files, config.storage, entry), config, machines)
        yield member


def earlier_members(
    options: Options, directory: Path, machines: Sequence[type[Machine]]
) -> dict[int, Callable[[], AbstractContextManager[StoppedMember]]]:
    """Return a way to open the member at each of its snapshots, by their index, oldest first.

    The server may be running.
    """
    config, files = _open(options, directory)

    @contextmanager
    def open_at(point: int) -> Iterator[StoppedMember]:
        yield _member(directory, open_from(files, config.storage, point), config, machines)

    *earlier, latest = restore_points(files)
    current = partial(any_member, options, directory, machines, MemoryFiles(), entry=latest + 1)
    return {**{point: partial(open_at, point) for point in earlier}, latest: current}


def _open(options: Options, directory: Path) -> tuple[NodeConfig, Files]:
    if not (directory / layout.MANIFEST).is_file():
        raise UsageError(
            f"{directory} is not a Folkmoot data directory: it has no {layout.MANIFEST}"
        )
    config = options.load().node
    return config, DirectoryFiles(directory, Keyring.load(config.storage.keyring))


def _member(
    directory: Path, store: LogStore, config: NodeConfig, machines: Sequence[type[Machine]]
) -> StoppedMember:
    if not store.last_index:
        raise UsageError(f"{directory} holds nothing yet: its log is empty")
    return StoppedMember(store, config, Registry.of([*BUILTIN_MACHINES, *machines]))
