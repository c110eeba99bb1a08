"""Read-only verification of a data directory, for `folkmoot log`.

This applies the same checks as recovery, but collects problems as findings and continues. It never
locks, repairs or syncs, so it can examine the directory of a running server. In that case a write
in progress may look torn, and a replaced file may be missing. Findings about files that the
manifest no longer lists at the end are therefore dropped.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress

import attrs

from folkmoot.core import lazy_attrs
from folkmoot.core.errors import StorageCorrupt, StorageError
from folkmoot.core.protocol.log_write import HardState
from folkmoot.core.protocol.snapshot_files import FileKind, SnapshotFileEntry
from folkmoot.runtime import data_layout
from folkmoot.server.storage.disk.files import Files, own_names
from folkmoot.server.storage.keyring import KeyMissing
from folkmoot.server.storage.log.segment import (
    HEADER_BYTES,
    Segment,
    first_index_of,
    segment_name,
)
from folkmoot.server.storage.metadata import hard_state, known_faults
from folkmoot.server.storage.metadata.applied_file import AppliedFile
from folkmoot.server.storage.metadata.hard_state import Slot
from folkmoot.server.storage.metadata.manifest import (
    Manifest,
    SegmentEntry,
    check_not_half_replaced,
    decode_manifest,
)
from folkmoot.server.storage.recovery import STALE_MANIFEST, damage_in_tail, newer_segments, walk
from folkmoot.server.storage.snapshots.snapshot_file import (
    file_name,
    read_items,
    read_records,
    verified_bytes,
)
from folkmoot.server.storage.snapshots.stored_snapshot import StoredSnapshot


@lazy_attrs.frozen
class Finding:
    """A problem at one offset of a file."""

    file: str
    offset: int
    what: str
    is_damage: bool = True
    """False if a crash can explain the problem, and the next start will repair it."""


@lazy_attrs.define
class ExaminedSegment:
    """One segment of the log."""

    entry: SegmentEntry
    segment: Segment | None = None
    """The segment with its valid batches indexed, or None if its header is unreadable."""
    entries: int = 0
    size_bytes: int = 0
    """The file offset at which the valid records end."""

    @property
    def is_sealed(self) -> bool:
        """Whether the segment is closed to further appends."""
        return bool(self.entry.end)


@lazy_attrs.define
class ExaminedFile:
    """Statistics of one snapshot file. A count is None if it does not apply or is unknown."""

    entry: SnapshotFileEntry
    records: int | None = None
    """The number of records in a state file. The remaining counts apply to items files."""
    entries: int | None = None
    live: int | None = None
    total_bytes: int | None = None
    live_bytes: int | None = None


@lazy_attrs.define
class Examination:
    """The readable contents of a data directory, and the problems found in it.

    - All detected damage is listed in `findings`.
    """

    manifest: Manifest | None = None
    hard_state: HardState | None = None
    segments: list[ExaminedSegment] = attrs.field(factory=list)
    files: list[ExaminedFile] = attrs.field(factory=list)
    findings: list[Finding] = attrs.field(factory=list)
    read_bytes: int = 0
    applied_index: int = 0
    """The index in the file `applied`, or 0 if it cannot be verified."""

    @property
    def is_damaged(self) -> bool:
        """Whether any finding indicates possible data loss."""
        return any(one.is_damage for one in self.findings)

    @property
    def trimmable(self) -> list[ExaminedSegment]:
        """The segments that the snapshot covers, which are retained only for lagging followers."""
        index = 0 if self.manifest is None else self.manifest.compaction.index
        return [one for one in self.segments if one.is_sealed and one.entry.last_index <= index]

    def add_finding(self, file: str, offset: int, what: str, *, is_damage: bool = True) -> None:
        """Record a problem at `offset` of `file`."""
        self.findings.append(Finding(file, offset, what, is_damage))


def examine(files: Files) -> Iterator[Examination]:
    """Verify a directory, yielding the results so far after each step. The last is complete.

    Raises KeyMissing instead of recording a finding, because a missing key is not damage.
    """
    report = Examination()
    with suppress(StorageError):  # read this first, because a running server's log grows
        owner = decode_manifest(files.read(data_layout.MANIFEST)).identity
        report.applied_index = AppliedFile(files).read(owner).last_index
    _examine_manifest(files, report)
    yield report
    _examine_hard_state(files, report)
    found = report.manifest
    for entry in _unlisted(files) if found is None else found.segments:
        _examine_segment(files, report, entry)
        yield report
    _check_term(report)
    if found is not None:
        _check_links(report, found)
        _examine_other_files(files, report, found)
        report.files = [ExaminedFile(entry) for entry in found.files]
        yield from _examine_snapshot(files, report)
        _drop_replaced(files, report)
    yield report


def size_bytes_of(files: Files) -> int:
    """Estimate how many bytes `examine` will read. Return 0 if that is unknown."""
    try:
        found = decode_manifest(files.read(data_layout.MANIFEST))
        active = files.size(segment_name(found.segments[-1].segment_id))
    except StorageError:
        return 0
    return active + sum(one.end for one in found.segments) + sum(one.end for one in found.files)


def _examine_manifest(files: Files, report: Examination) -> None:
    try:
        check_not_half_replaced(files)
        report.manifest = decode_manifest(files.read(data_layout.MANIFEST), data_layout.MANIFEST)
    except StorageError as error:
        report.add_finding(data_layout.MANIFEST, 0, str(error))


def _examine_hard_state(files: Files, report: Examination) -> None:
    name = data_layout.HARD_STATE
    try:
        data = files.read(name)
        slots = [
            hard_state.decode_slot(data[at : at + hard_state.SLOT_BYTES])
            for at in (0, hard_state.SLOT_BYTES)
        ]
    except StorageError as error:
        report.add_finding(name, 0, str(error))
        return
    good = [one for one in slots if one is not None]
    if not good:
        report.add_finding(name, 0, "neither slot verifies: term and vote are unknown")
        return
    for number, one in enumerate(slots):
        if one is None:
            why = f"slot {number} does not verify; the other one is used"
            report.add_finding(name, number * hard_state.SLOT_BYTES, why, is_damage=False)
    _choose_slot(report, good)


def _choose_slot(report: Examination, good: list[Slot]) -> None:
    first, last = good[0], good[-1]
    newest = max(good, key=lambda one: one.sequence)
    report.hard_state = newest.state
    if first != last:
        same = first.sequence == last.sequence
        why = f"the slots hold {first.state} and {last.state}, sequences {first.sequence} and "
        what = f"{why}{last.sequence}" + ("" if same else ": an update was interrupted")
        report.add_finding(data_layout.HARD_STATE, hard_state.SLOT_BYTES, what, is_damage=same)
    found = report.manifest
    if found and (newest.directory_id, newest.node_id) != (found.directory_id, found.node_id):
        slot_owner = f"node {newest.node_id}, directory {newest.directory_id.hex()}"
        manifest_owner = f"node {found.node_id}, directory {found.directory_id.hex()}"
        report.add_finding(
            data_layout.HARD_STATE,
            0,
            f"it belongs to {slot_owner}, but MANIFEST to {manifest_owner}",
        )


# -- the log ---------------------------------------------------------------------------------------


def _unlisted(files: Files) -> Iterator[SegmentEntry]:
    """Discover segments from their file names and headers, when the manifest is unreadable."""
    for name in own_names(files, data_layout.LOG_DIR):
        stem = name.removesuffix(".seg")
        if stem.isdecimal() and len(stem) <= 20:  # no 64-bit number is longer
            yield SegmentEntry(int(stem), first_index_of(files, f"{data_layout.LOG_DIR}/{name}"))


def _examine_segment(files: Files, report: Examination, entry: SegmentEntry) -> None:
    """Read one segment, up to the first record that does not verify."""
    one, found = ExaminedSegment(entry), report.manifest
    before = report.segments[-1].segment if report.segments else None
    start_term = found.start.term if found else 0
    term = before.last_term if before is not None else start_term
    report.segments.append(one)
    name = segment_name(entry.segment_id)
    try:
        data = files.read(name)
        segment = Segment.load(files, entry, term, len(data))
    except KeyMissing:
        raise
    except StorageError as error:
        report.add_finding(name, 0, str(error))
        return
    report.read_bytes += len(data)
    why = walk(segment, data[: entry.end] if one.is_sealed else data)
    one.segment, one.size_bytes = segment, segment.end
    one.entries = segment.last_index - segment.first_index + 1
    if found is not None and segment.owner != (found.directory_id, found.node_id):
        owner = f"node {segment.owner[1]}, directory {segment.owner[0].hex()}"
        report.add_finding(name, 0, f"it belongs to {owner}, which does not match MANIFEST")
    if one.is_sealed:
        ends = segment.end, segment.chain, segment.last_index
        if why or ends != (entry.end, entry.chain, entry.last_index):
            ended = f"it ends with index {segment.last_index}, MANIFEST says {entry}"
            report.add_finding(name, segment.end, why or ended)
    elif why and (damage := damage_in_tail(segment, data, why)):
        report.add_finding(name, segment.end, damage)
    elif why:
        used = len(data[segment.end :].rstrip(b"\0"))
        what = f"a torn tail of {used} bytes: {why}"
        report.add_finding(name, segment.end, what, is_damage=False)


def _examine_other_files(files: Files, report: Examination, found: Manifest) -> None:
    """Check the files outside the manifest that can prevent a start."""
    with suppress(StorageError):  # a running server may delete a segment during the check
        for name in newer_segments(files, found):
            report.add_finding(name, HEADER_BYTES, STALE_MANIFEST)
    try:
        known_faults.read_known_faults(files)
    except StorageCorrupt as error:
        report.add_finding(data_layout.KNOWN_FAULTS, 0, str(error))


def _check_links(report: Examination, found: Manifest) -> None:
    """Check that each readable segment's header names its predecessor's ID and last checksum."""
    for before, one in zip(report.segments, report.segments[1:], strict=False):
        segment = one.segment
        if segment is None:
            continue
        link = before.entry.segment_id, before.entry.chain
        if segment.link != link:
            expected = f"segment {segment.link[0]} (chain {segment.link[1]:08x})"
            why = f"it should follow {expected}, but follows segment {link[0]} ({link[1]:08x})"
            report.add_finding(segment.name, 0, why)
    first = report.segments[0].segment
    if first is not None and not found.start.index and first.link != (0, 0):
        report.add_finding(
            first.name, 0, f"it should follow segment {first.link[0]}, which is missing"
        )


def _check_term(report: Examination) -> None:
    terms = [one.segment.last_term for one in report.segments if one.segment is not None]
    if report.hard_state is not None and max(terms, default=0) > report.hard_state.term:
        why = f"term {report.hard_state.term}, but the log has an entry of term {max(terms)}"
        report.add_finding(data_layout.HARD_STATE, 0, why)


# -- the snapshot ----------------------------------------------------------------------------------


def _examine_snapshot(files: Files, report: Examination) -> Iterator[Examination]:
    """Read the snapshot as a starting server would. If that fails, check each file separately."""
    if not report.files:
        return
    source = StoredSnapshot(files, [one.entry for one in report.files])
    before = len(report.findings)
    state, *items = report.files
    try:
        state.records = 0
        for _ in source.records():
            state.records += 1
        report.read_bytes += state.entry.end
        yield report
        for _ in source.items():
            yield report
    except KeyMissing:
        raise
    except StorageError as error:
        yield from _examine_files(files, report)
        if len(report.findings) == before:  # the files are valid individually, but inconsistent
            report.add_finding(file_name(state.entry.kind, state.entry.file_id), 0, str(error))
        return
    for one, known in zip(items, source.items_files, strict=True):
        report.read_bytes += one.entry.end
        one.entries, one.live = len(known.indexes), known.live_count
        one.total_bytes, one.live_bytes = known.total_bytes, known.live_bytes


def _examine_files(files: Files, report: Examination) -> Iterator[Examination]:
    """Find out which files are damaged, and where."""
    for one in report.files:
        entry, name = one.entry, file_name(one.entry.kind, one.entry.file_id)
        try:
            if entry.kind is FileKind.STATE:
                one.records = sum(len(block) for block in read_records(files, name, entry))
            else:
                one.entries = sum(len(block) for block in read_items(files, name, entry))
        except StorageError as error:
            one.records = one.entries = None
            report.add_finding(name, _good_bytes(files, name, entry), str(error))
        report.read_bytes += entry.end
        yield report


def _good_bytes(files: Files, name: str, entry: SnapshotFileEntry) -> int:
    try:
        return verified_bytes(files, name, entry)
    except StorageError:
        return 0


def _drop_replaced(files: Files, report: Examination) -> None:
    """Drop findings that were caused by a running server replacing files during the check."""
    try:
        now = decode_manifest(files.read(data_layout.MANIFEST))
    except StorageError:
        return
    if now == report.manifest:
        return
    report.findings = [one for one in report.findings if one.what != STALE_MANIFEST]
    listed = {segment_name(one.segment_id) for one in now.segments}
    listed |= {file_name(one.kind, one.file_id) for one in now.files}
    listed |= {data_layout.MANIFEST, data_layout.HARD_STATE, data_layout.KNOWN_FAULTS}
    report.findings = [one for one in report.findings if one.file in listed]
