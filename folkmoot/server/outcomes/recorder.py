"""Records the outcomes of the batches that a server applies.

Every batch gets a record. A digest costs as much as the resource's snapshot, so digests have a time
budget. A changed resource waits for a later batch if the budget is spent, or for a clean stop.
"""

from __future__ import annotations

import math
from collections import OrderedDict
from collections.abc import Mapping, Sequence

from folkmoot.core.errors import StorageFull
from folkmoot.core.protocol.batch import Batch
from folkmoot.core.replica.local_member import LocalMember
from folkmoot.core.state.apply_results import Applied
from folkmoot.server.outcomes.digests import digest_of
from folkmoot.server.outcomes.fingerprint import Fingerprint
from folkmoot.server.outcomes.records import (
    CHECKSUM,
    Difference,
    Digests,
    Outcome,
    Rejections,
    faults_in,
    rejections_in,
)
from folkmoot.server.storage.log_store import LogStore

SHARE = 0.001
BATCH_S = 2e-6
BURST_S = 0.02
"""Digests may take SHARE of the elapsed time, plus BATCH_S for each batch. Up to BURST_S of unused
time is saved.
"""
COST_MAX_S = 0.3
"""The most that one batch's digests are charged, because the process may have been paused."""
CATCH_UP_S = 0.5
"""The time for the digests that are still missing after a replay, or at a clean stop."""
RETRY_S = 5.0
"""How long records stay in memory after the disk was found full."""


class Recorder:
    """Collects outcomes, and writes them when `flush` or `save` is called."""

    def __init__(
        self,
        local: LocalMember,
        store: LogStore,
        fingerprints: Mapping[str, Fingerprint],
        differences: Sequence[Difference],
    ) -> None:
        self._member, self._store = local, store
        self._fingerprints, self._differences = fingerprints, differences
        self._unwritten: list[Outcome] = []
        self._latest: Outcome | None = None
        self._changed = OrderedDict[int, None]()
        """The IDs of the resources that have changed since their last digest, oldest first."""
        self._digests_at = -math.inf
        """The time from which the budget allows another digest."""
        self._snapshot_index: int | None = None
        """The snapshot's index when the file was last replaced, or None if it must be replaced."""
        self._retry_at = -math.inf
        self._index = 0
        """The index of the last entry that was seen."""
        self._watch_all()

    def add(
        self, batch: Batch, applied: Applied, now: float, digests: Digests | None = None
    ) -> None:
        """Note the batch that was just applied. A replay passes the `digests` that it compared."""
        state = self._member.multiplexer
        if batch.first_index != self._index + 1:  # the member has installed a snapshot
            self._watch_all()
        self._index = batch.last_index
        if applied.results:  # a command may have created a resource, whose ID is its index
            resources = state.directory.resources
            for number in range(batch.first_index, batch.last_index + 1):
                if number in resources and resources[number].type_name in self._fingerprints:
                    self._changed[number] = None
        if digests is None:
            self._digests_at -= BATCH_S / SHARE
            digests = self._spend_budget(now) if self._changed and now >= self._digests_at else ()
        else:
            for number, _ in digests:
                self._watch(number)
        rejections: Rejections = ()
        for results in applied.results:
            if results.errors:
                rejections = rejections_in(applied, batch.first_index)
                break
        faults = faults_in(applied) if applied.failed else ()
        self._latest = batch.last_index, batch.data[CHECKSUM], rejections, faults, digests
        self._unwritten.append(self._latest)

    def invalidate(self, term: int) -> None:
        """Note that the resource with the ID `term` changes (see `invalidate_on_change`)."""
        self._changed[term] = None

    def flush(self) -> None:
        """Write the new records without a sync. Call this before replying. Raises StorageFull.

        Entries that are acknowledged without a sync never change a custom machine, so their records
        wait for a later write.
        """
        is_needed = self._unwritten and self._unwritten[0][0] <= self._store.durable_index
        if is_needed and (
            self._snapshot_index is not None or self._member.clock() >= self._retry_at
        ):
            self._write(durably=False)

    def save(self) -> None:
        """Take the missing digests, and write all records durably. Raises StorageFull."""
        if self._changed and self._latest and self._latest[0] == self._member.multiplexer.index:
            digests = self._take_digests(self._member.clock() + CATCH_UP_S)
            self._unwritten.append((*self._latest[:4], digests))
        self._write(durably=True)

    def _write(self, *, durably: bool) -> None:
        file, snapshot_index = self._store.outcomes, self._store.compaction.index
        try:
            if snapshot_index != self._snapshot_index:
                self._unwritten = [one for one in self._unwritten if one[0] > snapshot_index]
                differences = [list(one) for one in self._differences]
                header = [self._store.identity.directory_id, self._fingerprints, differences]
                records = [*file.written_after(snapshot_index), *self._unwritten]
                file.replace(header, records, durably=durably)
            else:
                if self._unwritten:
                    file.append(self._unwritten)
                if durably:
                    file.sync()
        except StorageFull:
            self._snapshot_index, self._retry_at = None, self._member.clock() + RETRY_S
            raise
        self._snapshot_index, self._unwritten = snapshot_index, []

    def _spend_budget(self, now: float) -> Digests:
        saved_s = min((now - self._digests_at) * SHARE, BURST_S)
        digests = self._take_digests(now + saved_s)
        cost_s = min(self._member.clock() - now, COST_MAX_S)
        self._digests_at = now + (cost_s - saved_s) / SHARE
        return digests

    def _take_digests(self, until: float) -> Digests:
        """Digest the resource that has waited longest, and then others until the time `until`."""
        state = self._member.multiplexer
        digests: list[tuple[int, bytes]] = []
        while self._changed and (not digests or self._member.clock() < until):
            number = next(iter(self._changed))
            digests.append((number, digest_of(state, state.directory.resources.get(number))))
            self._watch(number)
        return digests

    def _watch_all(self) -> None:
        """Count all custom resources of the current state as unchanged."""
        state = self._member.multiplexer
        self._index = state.index
        self._changed.clear()
        for resource in state.directory.resources.values():
            if resource.type_name in self._fingerprints:
                self._watch(resource.id)

    def _watch(self, number: int) -> None:
        """Count a resource as unchanged until its machine is next called."""
        self._changed.pop(number, None)
        if resource := self._member.multiplexer.directory.resources.get(number):
            resource.invalidate_on_change(self, number)
