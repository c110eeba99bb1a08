"""Planted bugs of the files of a snapshot."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from typing import Any
from unittest import mock

import attrs

from folkmoot.core.protocol.snapshot_data import Frozen, Ledger, RecordKey
from folkmoot.core.protocol.snapshot_files import ArchiveFile, SnapshotFileEntry
from folkmoot.server import housekeeper
from folkmoot.server.storage import log_store
from folkmoot.server.storage.log import segmented_log
from folkmoot.server.storage.log.segment import Segment
from folkmoot.server.storage.log.segmented_log import SegmentedLog
from folkmoot.server.storage.snapshots import incoming_snapshot, snapshot_output
from folkmoot.server.storage.snapshots.compaction import Compaction, merged
from folkmoot.server.storage.snapshots.incoming_snapshot import Incoming
from folkmoot.server.storage.snapshots.snapshot_blocks import ItemsBlock, Record
from folkmoot.server.storage.snapshots.snapshot_file import SnapshotFileWriter
from folkmoot.server.storage.snapshots.snapshot_store import SnapshotStore
from folkmoot.server.storage.snapshots.stored_snapshot import ItemsFile
from tests.search.planted.registry import plants


def _without(self: Compaction, **fields: Any) -> None:
    ledger = attrs.evolve(self._frozen.ledger, **fields)
    self._frozen = attrs.evolve(self._frozen, ledger=ledger)


# -- what lives --------------------------------------------------------------------------------

_mark = Compaction._mark


@plants(log_store, "merged", test="test_random_lifetimes")
def judged_by_what_was_superseded_later(frozen: Sequence[Frozen]) -> Frozen:
    """An item is dead at S although what superseded it came after S."""
    first, later = frozen[0], merged(frozen).ledger
    known = {*first.ledger.retained, *first.ledger.retained_many}
    dead = [index for index in later.superseded if index in known]
    ledger = attrs.evolve(first.ledger, superseded=type(later.superseded)("Q", dead))
    return attrs.evolve(first, ledger=ledger)


@plants(Compaction, "_mark", test="test_random_lifetimes")
def parts_never_die(self: Compaction) -> Iterator[None]:
    _without(self, superseded_parts=[])
    yield from _mark(self)


@plants(Compaction, "_mark", test="test_random_lifetimes")
def off_by_one_at_the_last_index(self: Compaction) -> Iterator[None]:
    self.after -= 1
    yield from _mark(self)
    self.after += 1


_retained = Compaction._retained


@plants(Compaction, "_retained", test="test_random_lifetimes")
def first_entry_behind_the_last_index_left_out(
    self: Compaction, segment: Segment
) -> Iterator[list[int]]:
    self.after += 1
    yield from _retained(self, segment)
    self.after -= 1


@plants(Compaction, "_mark_deleted", test="test_random_lifetimes")
def deleted_resources_keep_their_items(self: Compaction) -> Iterator[None]:
    self._deleted = frozenset()
    yield


_steps = Compaction.steps


@plants(Compaction, "steps", test="test_random_lifetimes")
def names_of_resources_forgotten(self: Compaction) -> Iterator[int]:
    _without(self, named=dict.fromkeys(self._frozen.ledger.named, 0))
    yield from _steps(self)


@plants(Compaction, "_refresh_parts", test="test_random_lifetimes")
def parts_of_a_rewritten_file_come_back(
    self: Compaction, one: ItemsFile, block: ItemsBlock, position: int
) -> None:
    for at in list(block.parts):
        if position + at not in one.parts:
            del block.parts[at]


@plants(ItemsFile, "liveness", test="test_random_lifetimes")
def liveness_of_kept_files_lost(self: ItemsFile) -> bytes:
    return _liveness(attrs.evolve(self, alive=bytearray(b"\1" * len(self.alive))))


_liveness = ItemsFile.liveness


@plants(ItemsFile, "_live_bytes_of", test="test_an_entry_of_which_little_lives_is_written_anew")
def dead_items_of_living_entries_not_counted(self: ItemsFile, position: int) -> int:
    return self.sizes[position]


# A server's housekeeper merges the frozen states itself, and passes only the result to the store.
@plants(housekeeper, "merged", part_of="records_of_a_frozen_state_forgotten")
@plants(log_store, "merged", test="test_random_lifetimes")
def records_of_a_frozen_state_forgotten(frozen: Sequence[Frozen], installed: int = 0) -> Frozen:
    return attrs.evolve(merged(frozen, installed), records=frozen[-1].records)


@plants(housekeeper, "merged", part_of="ledger_of_a_frozen_state_forgotten")
@plants(log_store, "merged", test="test_random_lifetimes")
def ledger_of_a_frozen_state_forgotten(frozen: Sequence[Frozen], installed: int = 0) -> Frozen:
    whole = merged(frozen, installed)
    return whole if whole is frozen[-1] else attrs.evolve(whole, ledger=Ledger())


_all_records = snapshot_output._all_records


@plants(snapshot_output, "_all_records", test="test_random_lifetimes")
def removed_records_carried_over(
    old: Iterator[list[Record]],
    changes: Mapping[RecordKey, bytes | None],
    items_files: Sequence[ItemsFile],
) -> Iterator[Record | None]:
    there = {key: data for key, data in changes.items() if data is not None}
    yield from _all_records(old, there, items_files)


# -- files -------------------------------------------------------------------------------------


@plants(SegmentedLog, "trim", test="test_random_lifetimes")
def trimmed_beyond_the_snapshot(self: SegmentedLog, index: int) -> list[Segment]:
    dropped = [one for one in self.segments[:-1] if one.first_index <= index + 1]
    if dropped:
        rest = self.manifest.segments[len(dropped) :]
        start = dropped[-1].point
        self.replace_manifest(attrs.evolve(self.manifest, start=start, segments=rest))
        self._use(self.segments[len(dropped) :])
    return dropped


@plants(SnapshotStore, "unpin", part_of="files_that_are_read_are_removed")
@plants(
    SnapshotStore, "pin", test="test_bug_e14_files_that_are_read_stay_until_the_last_reader_is_done"
)
def files_that_are_read_are_removed(
    self: SnapshotStore, entries: Sequence[SnapshotFileEntry]
) -> None:
    pass


@plants(
    SnapshotStore,
    "unpin",
    test="test_bug_e14_files_that_are_read_stay_until_the_last_reader_is_done",
)
def files_that_were_read_stay(self: SnapshotStore, entries: Sequence[SnapshotFileEntry]) -> None:
    pass


_close = SnapshotFileWriter.close


@plants(
    SnapshotFileWriter,
    "close",
    test="test_bug_e1_state_and_index_change_together_and_only_when_both_are_durable",
)
def installed_before_its_files_are_durable(
    self: SnapshotFileWriter, last_index: int
) -> SnapshotFileEntry:
    with mock.patch.object(self._files, "sync"):
        return _close(self, last_index)


@plants(
    Compaction,
    "steps",
    test="test_bug_e1_state_and_index_change_together_and_only_when_both_are_durable",
)
def installed_before_its_names_are_durable(self: Compaction) -> Iterator[int]:
    with mock.patch.object(self._files, "sync_dir"):
        yield from _steps(self)


@plants(
    Compaction,
    "abandon",
    test="test_bug_e13_an_interrupted_compaction_leaves_no_files_and_can_be_repeated",
)
def interrupted_compaction_leaves_its_files(self: Compaction) -> None:
    return None


# -- transfers ---------------------------------------------------------------------------------

_complete = Incoming._complete


@plants(Incoming, "_complete", test="test_the_end_at_every_operation_of_a_transfer")
def called_whole_before_it_is_durable(self: Incoming, one: ArchiveFile) -> None:
    with mock.patch.object(self._files, "sync"):
        _complete(self, one)


@plants(
    Incoming,
    "_verified",
    test="test_incoming_data_that_a_failed_sync_left_in_the_cache_is_rewritten",
)
def what_is_here_believed_unread(self: Incoming, one: ArchiveFile) -> int:
    return min(self._files.size(incoming_snapshot._part(one)), one.entry.end)


_write = Incoming.write


@plants(Incoming, "write", test="test_bug_e6_files_of_whole_chunks_and_a_byte_more_or_less")
def chunks_appended_whatever_their_offset(
    self: Incoming, number: int, offset: int, data: bytes
) -> bool:
    return _write(self, number, self.received[number], data)


_restart = SegmentedLog.restart


@plants(
    SegmentedLog, "restart", test="test_bug_e4_an_install_drops_a_conflicting_log_in_the_same_step"
)
def old_log_listed_on_disk_after_an_install(self: SegmentedLog, manifest: Any) -> None:
    with (
        mock.patch.object(segmented_log, "replace_manifest"),
        mock.patch.object(SegmentedLog, "_remove"),
    ):
        _restart(self, manifest)
