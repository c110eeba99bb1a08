"""Replays one member's whole log offline, without a cluster.

A replay restores the snapshot as a starting server does, and then applies every later entry. A
member cannot tell by itself which of its last entries were committed, so the resulting state may
include writes that were never acknowledged.

It is used by commands that work on a stopped member's directory, and by a server that is about to
migrate its directory.
"""

from __future__ import annotations

from collections.abc import Generator, Iterator
from contextlib import suppress
from typing import TYPE_CHECKING

from folkmoot.core.config import NodeConfig
from folkmoot.core.errors import RemoteProtocolError, ReplayMismatch
from folkmoot.core.protocol.batch import (
    COMMANDS_HEADER,
    FLAG_CONFIGURATION,
    Batch,
    Group,
    Kind,
    encode_batch,
)
from folkmoot.core.protocol.client_frames import DIRECTORY, decode_operations, encode_commands
from folkmoot.core.protocol.codec import unpack
from folkmoot.core.protocol.snapshot_data import Frozen, Ledger, RecordKind
from folkmoot.core.raft import Configuration, Write
from folkmoot.core.raft.membership import effective
from folkmoot.core.snapshot.bootstrap import Bootstrap
from folkmoot.core.snapshot.compaction_policy import SLICE_BYTES, encode_members
from folkmoot.core.state.machine import Registry
from folkmoot.core.state.machine_faults.votes import Reports, decode_findings, encode_findings
from folkmoot.core.state.multiplexer import Multiplexer
from folkmoot.core.state.resources.directory import MARKERS
from folkmoot.core.state.restore import has_origin, has_unix_offset
from folkmoot.core.state.snapshot_freeze import Freeze
from folkmoot.server.applied_log import expect_success, note_finished
from folkmoot.server.missing_machines import MissingMachines
from folkmoot.server.startup import quorums_of, restored
from folkmoot.server.storage.log_store import LogStore

if TYPE_CHECKING:
    from folkmoot.server.outcomes.check import ReplayCheck


class EntryFault(Exception):
    """An entry could not be applied, and would stop a server. `__cause__` is the reason."""

    def __init__(self, batch: Batch, index: int) -> None:
        super().__init__(f"entry {index} cannot be applied")
        self.batch = batch
        """The batch that contains the entry."""
        self.index = index


class Replay:
    """Rebuilds the state from one store's snapshot and log, without a running server.

    Exhaust the generator `restore`, then `apply`, and then optionally `compact`.
    """

    def __init__(self, store: LogStore, config: NodeConfig, registry: Registry) -> None:
        self.state: Multiplexer
        """The state after the entries applied so far. Set by `restore`."""
        self._store = store
        self._config = config
        self._registry = registry
        self.members: Configuration
        self.warnings: list[str] = []
        """Differences from the recorded outcomes that would not stop a server. Set by `apply`."""

    def restore(self) -> Generator[int, None, None]:
        """Restore the state from the snapshot, yielding the number of entries restored so far.

        Raises StorageCorrupt or MachineFault. Raises MachineMissing if a resource in the snapshot
        or the log has an unregistered type.
        """
        steps = restored(self._store, self._config, self._registry, Multiplexer)
        while True:
            try:
                yield next(steps)[0]
            except StopIteration as end:
                self.state, base = end.value
                self.state.limit_work(enabled=not predates_work_limits(self._store))
                self._scan_log(base)
                return

    def _scan_log(self, base: Configuration) -> None:
        """Scan the log for the latest configuration, and for reported machine faults."""
        reports = Reports()
        missing = MissingMachines(self.state)
        log = missing.reading(self._store.batches(self._store.start.index + 1))
        batches = reports.reading(log, base.quorums, quorums_of)
        configurations = [batch for batch in batches if batch.flags & FLAG_CONFIGURATION]
        self.members = effective(base, configurations)
        faults = reports.faults()
        missing.check([*self._store.known_faults, *faults])
        self.state.add_known_faults(faults)
        self._expect(reports)
        note_finished(self.state, self._store, reports)

    def _expect(self, reports: Reports) -> None:
        """Tell the state which entries must not fail, as a starting server does."""
        is_sole = len(self.members.voters | self.members.outgoing) == 1
        expect_success(self.state, self._store, reports, is_sole=is_sole)

    def apply(self, singly_from: int | None = None) -> Generator[Batch, None, None]:
        """Apply the log after the snapshot, yielding each batch before it is applied.

        Starting with the batch that contains index `singly_from`, batches are split with
        `single_entries`. The earlier batches are compared with their recorded outcomes.

        Raises EntryFault or ReplayMismatch.
        """
        check = self._new_check()
        for whole in self._store.batches(self.state.index + 1):
            is_split = singly_from is not None and whole.last_index >= singly_from
            for batch in single_entries(whole) if is_split else (whole,):
                yield batch
                try:
                    applied = self.state.apply(batch)
                    if check is not None and not is_split:
                        check.compare(batch, applied)
                        self.warnings = [one.text for one in check.differences]
                except ReplayMismatch:
                    raise
                except Exception as error:
                    raise EntryFault(batch, self.state.entry) from error
                batch.release()

    def _new_check(self) -> ReplayCheck | None:
        if not self.state.has_custom_types:
            return None
        from folkmoot.server.outcomes.check import ReplayCheck  # would slow down every start

        return ReplayCheck(self._store, self.state, self.members)

    def compact(self) -> Generator[int, None, None]:
        """Save the current state as the snapshot, yielding the number of bytes written so far."""
        if self.state.index == self._store.compaction.index:
            return
        freeze = yield from self._freeze()
        if freeze.failed:
            # Some machines could not be saved. As a server would, append an entry that retries them
            # and marks the resources that fail again as broken.
            self.state.abort_freeze()
            store, unsaved = self._store, [one.resource_id for one in freeze.failed]
            entry = encode_findings(store.identity.node_id, [], unsaved)
            batch = encode_batch(store.last_term, store.last_index + 1, self.state.time, [entry])
            store.write([Write(store.sync() + 1, batches=[batch])])
            self.state.apply(batch)
            freeze = yield from self._freeze()
        frozen = freeze.result()  # raises MachineFault if a machine has failed again
        frozen.records[RecordKind.CONFIGURATION, 0] = encode_members(
            self.members, self.state.limits
        )
        yield from self._write(frozen)

    def erase(self) -> Generator[int, None, None]:
        """Remove deleted data from the snapshot that `compact` wrote, as far as space allows."""
        state = self.state
        if self._store.snapshot.unerased_files(state.index):
            trim = state.directory.trim_entry
            yield from self._write(
                Frozen(state.index, state.time, Ledger(), {}, trim, erase_index=state.index)
            )

    def _write(self, frozen: Frozen) -> Generator[int, None, None]:
        compaction = self._store.compact([frozen])
        yield from compaction.steps()
        self._store.install(compaction)

    def _freeze(self) -> Generator[int, None, Freeze]:
        self._store.roll()
        freeze = self.state.freeze()
        while not freeze.step(SLICE_BYTES):
            yield 0
        return freeze


def predates_work_limits(store: LogStore) -> bool:
    """Return whether only releases before 0.1.0 have written to this directory.

    Those releases did not limit the work of applying one batch. They are recognized by the data
    that they did not store: limits in MANIFEST, the origin of each session, and the time of day.
    """
    if Bootstrap.decode(store.identity.bootstrap).limits:
        return False
    if store.compaction.index:
        for kind, _, data in store.snapshot.read_back().records():
            if kind == RecordKind.CORE and has_unix_offset(data):
                return False
            if kind == RecordKind.SESSION and has_origin(data):
                return False
    return not any(
        (group.kind == Kind.INITIALIZE and group.payload)
        or (group.kind == Kind.OPEN_SESSION and len(unpack(group.payload)) > 3)
        for batch in store.batches(store.compaction.index + 1)
        for group in batch.groups
    )


def restart_after(store: LogStore, index: int) -> int | None:
    """Return the first index of the term in which the fault at `index` was first reported.

    Returns None unless that Raft term began after `index`. A later term may mean that the server
    restarted with different state machine code. The entries from `index` to the start of that term
    may then have succeeded under the earlier code.
    """
    restart = None
    for batch in store.batches(index):
        for group in batch.groups:
            if group.kind == Kind.INITIALIZE and batch.first_index > index:
                restart = batch.first_index
            elif group.kind == Kind.FINDINGS:
                with suppress(RemoteProtocolError):
                    if any(one.index == index for one in decode_findings(group.payload).faults):
                        return restart
    return None


def cut_before(store: LogStore, index: int) -> None:
    """Remove entry `index`, which must be after the snapshot, and all later entries.

    Use this only on a scratch copy, because the removed entries may be committed.
    """
    (whole, *_) = store.read(index, 1)
    kept = [one for one in single_entries(whole) if one.last_index < index]
    store.write([Write(store.sync() + 1, truncate_after=whole.first_index - 1, batches=kept)])


def single_entries(batch: Batch) -> Iterator[Batch]:
    """Split a batch into equivalent batches of one entry each.

    The commands of a transaction stay together. So does a group that is malformed or has the wrong
    count, because it is rejected as a whole.
    """
    index = batch.first_index
    for group in batch.groups:
        flags = FLAG_CONFIGURATION if group.kind == Kind.CONFIGURATION else 0
        for one in _single_commands(group) if group.kind == Kind.COMMANDS else (group,):
            yield encode_batch(batch.term, index, batch.log_time, [one], flags)
            index += one.count


def _single_commands(group: Group) -> Iterator[Group]:
    try:
        operations = decode_operations(group.payload)
    except RemoteProtocolError:
        operations = []
    if len(operations) != group.count:
        yield group
        return
    session_id, sequence, low_water, event_index = COMMANDS_HEADER.unpack_from(group.payload)
    start = 0
    while start < len(operations):
        reference, name, args, *_ = operations[start]
        is_marker = reference == DIRECTORY and name in MARKERS
        one = operations[start : start + 1 + (args[0] if is_marker else 0)]
        body = encode_commands(session_id, sequence + start, low_water, event_index, one)
        yield Group(Kind.COMMANDS, len(one), body)
        start += len(one)
