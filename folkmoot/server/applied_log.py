"""Stops a restarted server if a state machine now fails on an entry that succeeded before.

Continuing would discard results that were already applied. Each member therefore records how far it
has applied its log, and at which entries state machines failed. At the next start, a new failure in
that range raises MachineFault, unless an operator has quarantined it. A sole voter, or a member
with custom machines, replays the range before it writes or sends anything. A faulty machine is thus
found before the member announces that machine's version.

The record is written at a clean stop, unless the disk is full. It covers only synced entries,
because a crash may lose the others. Entries that are applied without a sync never change a custom
machine.

Changed code can also give an entry another effect without failing, and a server may be killed.
Every member with custom machines and a data directory therefore writes the outcome of each batch
before it replies, without a sync, and compares its next replay with them (see `outcomes/`). A sole
voter, which no other voter can correct, also updates the record before each reply if the outcomes
are not enough: when a machine has failed since the snapshot, or the outcomes may be incomplete.
"""

from __future__ import annotations

from collections.abc import Callable, Generator, Sequence
from typing import TYPE_CHECKING

from folkmoot.core.errors import StorageFull
from folkmoot.core.protocol.applied_record import AppliedRecord
from folkmoot.core.replica.replica import Replica
from folkmoot.core.state.machine_faults.votes import Reports
from folkmoot.core.state.multiplexer import Multiplexer
from folkmoot.runtime.loggers import server as log
from folkmoot.server.storage.log_store import LogStore

if TYPE_CHECKING:
    from folkmoot.server.outcomes.recorder import Recorder
    from folkmoot.server.outcomes.records import Difference


def expect_success(state: Multiplexer, store: LogStore, reports: Reports, *, is_sole: bool) -> None:
    """Tell a restored state which entries have succeeded before, and so must not fail now."""
    settled = reports.settled if is_sole else 0  # in a cluster, old entries may be uncommitted
    earlier = [*store.applied.faults, *(reports.reported() if is_sole else ())]
    state.expect(max(settled, _recorded_index(store)), earlier)


def note_finished(state: Multiplexer, store: LogStore, reports: Reports) -> None:
    """Tell a restored state which entries have been applied before, however long that took.

    This does not need the file `outcomes`, which may be missing. `ReplayCheck` refines it.
    """
    state.finished.last_index = max(reports.settled, _recorded_index(store))
    state.finished.excluded = {index for index, _ in (*store.applied.faults, *reports.reported())}


class AppliedLog:
    """Replays the entries that the previous run applied, and records progress for the next run."""

    def __init__(self, replica: Replica, store: LogStore) -> None:
        self._replica, self._store = replica, store
        self._recorded = _recorded_index(store)
        self._recorder: Recorder | None = None
        self._was_full = False

    def replay(self) -> Generator[tuple[int, int], None, None]:
        """Apply the entries that are known to be committed, yielding the progress.

        Call this before the server's loop starts. In a cluster of several servers, the replay is
        skipped if this server has no custom state machines, because it then has no machine version
        to check before announcing it. The loop applies the entries instead, and the server can vote
        meanwhile.

        Raises MachineFault or ReplayMismatch if changed code must not serve this log.
        """
        replica, store = self._replica, self._store
        if not replica.multiplexer.has_custom_types:
            if self._is_sole:
                yield from self._replay_to(self._recorded)
            return
        replica.on_applied = self._record_turn
        if not replica.local.is_persistent:
            yield from self._replay_to(self._recorded)
            return
        from folkmoot.server.outcomes.check import ReplayCheck  # would slow down every start
        from folkmoot.server.outcomes.recorder import Recorder

        check = ReplayCheck(store, replica.multiplexer, replica.raft.configuration)
        recorder = Recorder(replica.local, store, check.fingerprints, check.differences)
        replica.applier.on_batch = lambda batch, applied, now: recorder.add(
            batch, applied, now, check.compare(batch, applied)
        )
        yield from self._replay_to(max(self._recorded, check.last_index))
        self._recorder, replica.applier.on_batch = recorder, recorder.add
        self._report(check.differences)
        self._unless_full(recorder.save)

    def record_stop(self) -> None:
        """Durably record how far the log was applied. Call this after the server's loop ends."""
        self._record(durably=True)
        if self._recorder is not None:
            self._unless_full(self._recorder.save)

    @property
    def _is_sole(self) -> bool:
        return self._replica.raft.configuration.is_alone(self._replica.node_id)

    def _replay_to(self, applied_before: int) -> Generator[tuple[int, int], None, None]:
        """Apply the log up to `applied_before`, or all of it if this server is the sole voter."""
        replica, first = self._replica, self._store.compaction.index
        last = replica.raft.last_index if self._is_sole else applied_before
        while replica.multiplexer.index < last:
            replica.replay_towards(last)
            yield replica.multiplexer.index - first, last - first

    def _report(self, differences: Sequence[Difference]) -> None:
        """Log a replay's differences, and list each in the status until a snapshot covers it."""
        for one in differences:
            log.error("%s", one.text, extra={"folkmoot_event": "machine"})
        self._replica.report.replay_differences = lambda: [
            {"name": one.name, "index": one.entry}
            for one in differences
            if one.entry > self._store.compaction.index
        ]

    def _record_turn(self) -> None:
        replica, store = self._replica, self._store
        if self._recorder is not None:
            self._unless_full(self._recorder.flush)
            if not (self._was_full or replica.findings.found_after(store.compaction.index)):
                return  # the outcomes say as much, so one write is enough
        if replica.multiplexer.index <= store.durable_index and self._is_sole:
            self._record(durably=False)

    def _record(self, *, durably: bool) -> None:
        replica, store = self._replica, self._store
        index = min(replica.multiplexer.index, store.durable_index)
        # A record beyond the end of the log must stay, because it shows that entries were lost.
        if index < store.applied.last_index or index <= replica.raft.log.start_index:
            return  # the existing record, or the snapshot, covers as much
        faults = replica.findings.found_after(store.compaction.index)
        record = AppliedRecord(index, replica.raft.log.term_at(index), faults)
        self._unless_full(lambda: store.record_applied(record, durably=durably))

    def _unless_full(self, write: Callable[[], None]) -> None:
        try:
            write()
        except StorageFull as error:  # a member with a full disk must still run and stop
            if not self._was_full:
                log.warning("the next start cannot check its machines on recent entries: %s", error)
            self._was_full = True


def _recorded_index(store: LogStore) -> int:
    """Return the index up to which the previous run recorded that it had applied the log.

    Returns 0 unless a batch after the snapshot ends at that index and has the recorded term.
    """
    index, term, _ = store.applied
    if not store.compaction.index < index <= store.last_index:
        return 0
    batch = store.read(index, 1)[0]
    return index if (batch.last_index, batch.term) == (index, term) else 0
