"""Planted bugs of the log on the disk and its recovery."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any
from unittest import mock

import attrs

from folkmoot.core.errors import StorageError
from folkmoot.core.raft import Write
from folkmoot.runtime.system import disk
from folkmoot.server.storage import recovery
from folkmoot.server.storage.disk.directory_lock import DirectoryLock
from folkmoot.server.storage.disk.files import DirectoryFiles, Files
from folkmoot.server.storage.log import segmented_log
from folkmoot.server.storage.log.segment import SUBDIR, Segment
from folkmoot.server.storage.log.segmented_log import SegmentedLog
from folkmoot.server.storage.log_store import LogStore
from folkmoot.server.storage.metadata import manifest
from folkmoot.server.storage.metadata.hard_state import HardStateFile
from tests.search.planted.registry import Hidden, plants


@plants(HardStateFile, "replace")
def hard_state_never_written(self: HardStateFile, state: Any) -> None:
    """The term and vote are taken for durable, and are only in memory."""
    self.slot = attrs.evolve(self.slot, state=state)


@plants(
    SegmentedLog,
    "_sync_active",
    test="test_bug_f9_only_what_a_successful_sync_covered_is_acknowledged",
)
def log_never_synced(self: SegmentedLog) -> None:
    """Written is taken for durable."""
    self._dirty = False


_write = LogStore._write


@plants(LogStore, "_write", test="test_bug_a2_a_term_is_durable_before_its_entries_are_written")
def entries_written_before_their_term(self: LogStore, writes: Sequence[Write]) -> None:
    file = self._hard_state
    before = file.slot
    with mock.patch.object(HardStateFile, "replace", hard_state_never_written):
        _write(self, writes)
    state, file.slot = file.state, before
    if state != before.state:
        file.replace(state)


@plants(
    recovery,
    "highest_claim",
    test="test_bug_f1_a_log_does_not_open_if_a_record_that_is_known_to_be_synced_is_damaged",
    hidden=Hidden.NOT_PROVOKED,
)
def all_damage_taken_for_a_torn_tail(tail: bytes, tag: int) -> tuple[int, int]:
    return 0, 0


_sync_active = SegmentedLog._sync_active


@plants(SegmentedLog, "_sync_active", test="test_bug_f2_a_failed_write_or_sync_is_never_retried")
def failed_sync_tried_again(self: SegmentedLog) -> None:
    try:
        _sync_active(self)
    except StorageError:
        _sync_active(self)


@plants(segmented_log, "start_segment", test="test_bug_f3_the_names_of_new_segments_are_durable")
def name_of_a_new_segment_not_synced(files: Files, new: Segment, *, allocated: bool) -> None:
    with mock.patch.object(files, "sync_dir"):
        recovery.start_segment(files, new, allocated=allocated)


_load_active = recovery._load_active


@plants(recovery, "_load_active", test="test_bug_f4_records_after_a_torn_write_never_reappear")
def torn_tail_left_in_the_file(files: Files, *arguments: Any) -> Any:
    """Its stale records are read again once a new one joins up with them."""
    write = files.write

    def write_unless_zeros(name: str, offset: int, data: bytes) -> None:
        if any(data):
            write(name, offset, data)

    with mock.patch.object(files, "write", write_unless_zeros):
        return _load_active(files, *arguments)


_start_segment = SegmentedLog._start_segment


@plants(
    SegmentedLog,
    "_start_segment",
    test="test_bug_f5_segments_are_removed_newest_first_after_the_manifest_dropped_them",
)
def segments_removed_oldest_first_while_listed(
    self: SegmentedLog, manifest: Any, keep: Sequence[Segment], needed: int
) -> None:
    for segment in self.segments[len(keep) :]:
        self._files.unlink(segment.name)
    _start_segment(self, manifest, keep, needed)


@plants(SegmentedLog, "_remove", part_of="segments_removed_oldest_first_while_listed")
def _removed_already(self: SegmentedLog, dropped: Sequence[Segment]) -> None:
    self._files.sync_dir(SUBDIR)


@plants(
    DirectoryFiles, "write", test="test_bug_f6_short_writes_are_continued", hidden=Hidden.NOT_RUN
)
def short_write_taken_for_whole(self: DirectoryFiles, name: str, offset: int, data: bytes) -> None:
    disk.write_at(self._handle(name), data, offset)


_cut_after = Segment.cut_after


@plants(Segment, "cut_after", test="test_bug_f7_the_index_is_rebuilt_and_equal")
def offsets_kept_over_a_cut(self: Segment, files: Files, index: int) -> Segment:
    shorter = _cut_after(self, files, index)
    shorter.firsts, shorter.offsets = self.firsts, self.offsets
    return shorter


@plants(DirectoryLock, "_lock_directory", part_of="directory_not_locked")
@plants(DirectoryLock, "check", part_of="directory_not_locked")
@plants(
    DirectoryLock,
    "_lock_file",
    test="test_bug_f10_the_same_process_cannot_open_it_twice_either",
    hidden=Hidden.NOT_RUN,
)
def directory_not_locked(*_: Any) -> None:
    return None


_remove_leftovers = recovery._remove_leftovers


@plants(
    recovery,
    "_remove_leftovers",
    test="test_bug_f11_an_old_manifest_does_not_make_newer_segments_go_away",
    hidden=Hidden.NOT_PROVOKED,
)
def old_manifest_believed(files: Files, found: Any) -> list[str]:
    """Segments that it does not list are removed, although they hold records."""
    with mock.patch.object(recovery, "any_but_zero", return_value=False):
        return _remove_leftovers(files, found)


_decode = manifest._decode


@plants(
    manifest,
    "_decode",
    test="test_bug_j6_a_manifest_of_an_earlier_version_is_read",
    hidden=Hidden.NOT_PROVOKED,
)
def old_manifest_read_in_the_new_format(data: bytes, where: str, head: Any) -> Any:
    return _decode(data, where, manifest._HEAD)
