"""Creates a data directory, or verifies and repairs one at startup, for `LogStore.open`.

The manifest is created last, so a directory that never had one holds no acknowledged data. Every
file that the manifest lists must exist and be valid. The only exception is the end of the last
segment, where an invalid record has one of two causes:
- A torn tail. A crash can preserve any parts of the unsynced writes, in any order, so valid records
  may even follow the invalid one. Recovery discards everything from the first invalid record, and
  reports that. It zeroes and syncs those bytes before any append, so that they cannot later be
  mistaken for records.
- Corruption. A later frame shows that the record had been synced, or the file was cut short, or the
  record is forged. Recovery then leaves the segment as it is, and refuses to start.

Corruption of the last synced records is indistinguishable from a torn tail if nothing was written
after them (FAST '18, §3.3.3). `LogStore` narrows this window by writing a durability mark when the
log is idle or closed.

If only the process crashed, recovery may read data that exists only in the page cache. After a
failed sync, those pages may even be marked clean, so that another sync would skip them (bug F2).
Recovery therefore rewrites in place all records that are not known to be durable, and syncs them
before `durable_index` covers them. It does the same for the hard state.
"""

from __future__ import annotations

import struct
import time

import attrs

from folkmoot.core import lazy_attrs
from folkmoot.core.budget.disk import DiskSpace, has_default_retention
from folkmoot.core.config import StorageConfig
from folkmoot.core.errors import StorageCorrupt, StorageError
from folkmoot.core.protocol.identity import NO_CLUSTER, Identity
from folkmoot.core.protocol.log_write import BEGINNING
from folkmoot.runtime import data_layout
from folkmoot.server.storage.cipher import FORGED
from folkmoot.server.storage.disk.files import Files, own_names
from folkmoot.server.storage.log import segment
from folkmoot.server.storage.log.segment import HEADER_BYTES, RECORD_BYTES, Segment, corrupt
from folkmoot.server.storage.metadata import hard_state, manifest
from folkmoot.server.storage.metadata.hard_state import HardStateFile
from folkmoot.server.storage.metadata.manifest import Manifest, SegmentEntry
from folkmoot.server.storage.snapshots.incoming_snapshot import take_back
from folkmoot.server.storage.snapshots.snapshot_store import leftovers

STALE_MANIFEST = "MANIFEST is outdated: this segment has records, and is newer than all it lists"
CHEAP_LOG_BYTES = 256 << 10
"""This much retained log does not slow a start noticeably."""


@lazy_attrs.frozen
class TornTail:
    """An incomplete write that recovery removed from the end of the log."""

    file: str
    offset: int
    size_bytes: int
    why: str


@lazy_attrs.frozen
class Recovered:
    """A report of what opening found and did, for the operator's log."""

    created: bool
    batches: int
    last_index: int
    segments: int
    size_bytes: int
    torn_tail: TornTail | None
    repaired: tuple[str, ...]
    """One line for each other repair, such as a rewritten hard state slot or a deleted file."""
    elapsed_s: float


@lazy_attrs.frozen
class OpenedDirectory:
    """The recovered state from which a LogStore is built."""

    manifest: Manifest
    hard_state: HardStateFile
    segments: list[Segment]
    recovered: Recovered


def open_directory(
    files: Files, config: StorageConfig, identity: Identity | None
) -> OpenedDirectory:
    """Create or recover the log in a directory that is already locked."""
    started_s = time.perf_counter()
    if identity is not None and identity.is_founded:
        _reset_unused(files, identity)
    created = data_layout.MANIFEST not in files.list()
    if created:
        _create(files, config, identity)
    found = manifest.load_manifest(files)
    if identity is not None:
        found = _check_identity(files, found, identity)
    state = HardStateFile.load(files)
    repaired = [state.repaired] if state.repaired else []
    if (state.slot.directory_id, state.slot.node_id) != (found.directory_id, found.node_id):
        slot_owner = f"node {state.slot.node_id}, directory {state.slot.directory_id.hex()}"
        manifest_owner = f"node {found.node_id}, directory {found.directory_id.hex()}"
        where = files.describe(data_layout.HARD_STATE)
        raise corrupt(where, 0, f"it belongs to {slot_owner}, but MANIFEST to {manifest_owner}")
    repaired += _remove_leftovers(files, found)
    needed = found.without_retained_log() if _drops_retained_log(files, config, found) else found
    segments, torn_tail = _load_segments(files, config, needed)
    last = segments[-1]
    if last.last_term > state.state.term:
        # A term is durable before its entries are, so this hard state must be outdated (bug A2).
        why = (
            f"it stores term {state.state.term}, but the log has an entry of term {last.last_term}"
        )
        raise corrupt(files.describe(data_layout.HARD_STATE), 0, why)
    if needed is not found:
        manifest.replace_manifest(files, needed)
        _remove_leftovers(files, needed)
    recovered = Recovered(
        created=created,
        batches=sum(len(one.firsts) for one in segments),
        last_index=last.last_index,
        segments=len(segments),
        size_bytes=sum(one.end for one in segments),
        torn_tail=torn_tail,
        repaired=tuple(repaired),
        elapsed_s=time.perf_counter() - started_s,
    )
    return OpenedDirectory(needed, state, segments, recovered)


def _drops_retained_log(files: Files, config: StorageConfig, found: Manifest) -> bool:
    """Return whether the log that is retained for followers would cost more than it saves.

    A start must read all log that it keeps. A follower that needs it can get the snapshot instead.
    """
    index = found.compaction.index
    retained_bytes = sum(one.end for one in found.segments if one.first_index <= index)
    return (
        retained_bytes > max(sum(one.end for one in found.files), CHEAP_LOG_BYTES)
        and has_default_retention(config)
        and DiskSpace(config, files.free_bytes()).has_manifest_room
        and not manifest.is_outdated(files)
    )


def start_segment(files: Files, new: Segment, *, allocated: bool = False) -> None:
    """Durably create a segment's file and header. Call this before the manifest lists it."""
    if not allocated:
        files.create(new.name)
        files.sync_dir(data_layout.LOG_DIR)
    files.extend(new.name, new.capacity)
    files.write(new.name, 0, new.header)
    files.sync(new.name)


def _create(files: Files, config: StorageConfig, identity: Identity | None) -> None:
    """Initialize a directory. The manifest is written last, and marks it as complete."""
    check_has_no_data(files)
    if identity is None:
        where = files.describe("")
        raise StorageError(f"{where} holds no log yet: an identity is needed to make one")
    if len(identity.directory_id) != 16 or identity.node_id < 1:
        raise StorageError(f"{identity} needs a 16-byte directory ID and a positive node ID")
    for name in files.list():
        if name in (data_layout.HARD_STATE, data_layout.NEW_MANIFEST):
            files.unlink(name)
    for name in own_names(files, data_layout.LOG_DIR):
        files.unlink(f"{data_layout.LOG_DIR}/{name}")
    owner = identity.directory_id, identity.node_id
    HardStateFile.create(files, *owner)
    entry = SegmentEntry(segment_id=1, first_index=1)
    start_segment(files, Segment(entry, 0, 0, 0, *owner, config.segment_bytes, files.keyring))
    files.sync_dir()
    made = Manifest(*owner, identity.bootstrap, (entry,))
    made = attrs.evolve(made, cluster_id=identity.cluster_id, is_founded=identity.is_founded)
    manifest.replace_manifest(files, made)


def check_has_no_data(files: Files) -> None:
    """Raise StorageCorrupt if a directory without a manifest has a term, vote or records.

    Only the remains of an interrupted initialization may be overwritten.
    """
    if evidence := _evidence_of_use(files):
        manifest.check_not_half_replaced(files)
        raise StorageCorrupt(
            f"{files.describe(data_layout.MANIFEST)} is missing, but {evidence}: "
            "restore the file, or rebuild this member from the others"
        )


def _evidence_of_use(files: Files) -> str:
    """Describe a term, vote or record that the directory holds, or return "" if it has none."""
    if data_layout.HARD_STATE in files.list():
        data = files.read(data_layout.HARD_STATE)
        for start in (0, hard_state.SLOT_BYTES):
            slot = hard_state.decode_slot(data[start : start + hard_state.SLOT_BYTES])
            if slot is not None and slot.sequence > 1:
                return f"hard_state at offset {start} holds {slot.state}"
    for subdir, start in (data_layout.LOG_DIR, HEADER_BYTES), (data_layout.SNAPSHOT_DIR, 0):
        for name in own_names(files, subdir):
            if any_but_zero(files.read(f"{subdir}/{name}"), start):
                return f"{files.describe(f'{subdir}/{name}')} holds records"
    return ""


def is_unused(files: Files) -> bool:
    """Whether a directory has never taken part in a cluster.

    That is so if it has no manifest, has a blank identity, or is still at term 0 without any entry
    or snapshot. Raises StorageCorrupt if it has data, but has lost its manifest.
    """
    if data_layout.MANIFEST not in files.list():
        check_has_no_data(files)
        return True
    found = manifest.load_manifest(files)
    if found.identity.is_blank:
        return True
    return has_no_log(files, found) and HardStateFile.load(files).state.term == 0


def has_no_log(files: Files, found: Manifest) -> bool:
    """Whether a directory holds neither an entry nor a snapshot."""
    if len(found.segments) > 1 or found.compaction != BEGINNING or found.start != BEGINNING:
        return False
    name = segment.segment_name(found.segments[0].segment_id)
    return not any_but_zero(files.read(name), HEADER_BYTES)


def discard_log(files: Files, config: StorageConfig, own: Identity) -> None:
    """Atomically drop the log and snapshot of a closed directory whose join was abandoned.

    Their files are removed when the directory is next opened.
    """
    files.lock()
    try:
        found = manifest.load_manifest(files)
        if found.identity != own:
            raise StorageError(f"{files.describe('')} was changed by another process")
        entry = SegmentEntry(segment_id=found.segments[-1].segment_id + 1, first_index=1)
        owner = found.directory_id, found.node_id
        start_segment(files, Segment(entry, 0, 0, 0, *owner, config.segment_bytes, files.keyring))
        empty = attrs.evolve(
            found, segments=(entry,), compaction=BEGINNING, start=BEGINNING, files=()
        )
        manifest.replace_manifest(files, empty)
    finally:
        files.close()


def _reset_unused(files: Files, identity: Identity) -> None:
    """Reset an unused directory whose server has joined a cluster under a new identity.

    The directory ID stays the same only if an earlier join was abandoned after contact with a
    leader. Such a directory may have a term, so only its log and snapshot must be empty.
    """
    if data_layout.MANIFEST not in files.list():
        return
    found = manifest.load_manifest(files)
    if found.directory_id != identity.directory_id:
        should_reset = is_unused(files)
    else:
        is_other = (found.node_id, found.cluster_id) != (identity.node_id, identity.cluster_id)
        should_reset = is_other and found.is_founded and has_no_log(files, found)
    if not should_reset:
        return
    if data_layout.NEW_MANIFEST in files.list():
        files.unlink(data_layout.NEW_MANIFEST)
    # Blank the identity first, so that the directory still counts as unused if a crash leaves it
    # without a hard state.
    manifest.replace_manifest(files, attrs.evolve(found, cluster_id=NO_CLUSTER, is_founded=False))
    if moved := own_names(files, data_layout.SNAPSHOT_DIR):  # left by an interrupted installation
        for name in moved:
            files.unlink(f"{data_layout.SNAPSHOT_DIR}/{name}")
        files.sync_dir(data_layout.SNAPSHOT_DIR)
    first = segment.segment_name(found.segments[0].segment_id)
    for name in own_names(files, data_layout.LOG_DIR):
        if f"{data_layout.LOG_DIR}/{name}" < first:  # left by `discard_log`
            files.unlink(f"{data_layout.LOG_DIR}/{name}")
            files.sync_dir(data_layout.LOG_DIR)
    for name in (data_layout.HARD_STATE, data_layout.MANIFEST):
        if name in files.list():
            files.unlink(name)
            files.sync_dir()


def _check_identity(files: Files, found: Manifest, identity: Identity) -> Manifest:
    """Check that the directory is this node's. If it is still blank, update its `bootstrap`."""
    if identity.node_id and found.node_id != identity.node_id:
        raise StorageError(
            f"{files.describe('')} belongs to node {found.node_id}, this is node "
            f"{identity.node_id}; use the directory of this member"
        )
    if found.identity.is_blank and found.bootstrap != identity.bootstrap:
        found = attrs.evolve(found, bootstrap=identity.bootstrap)
        manifest.replace_manifest(files, found)
    return found


def _remove_leftovers(files: Files, found: Manifest) -> list[str]:
    """Clean up the files that the durable manifest does not list, and describe each action.

    Nothing is removed until all listed files have been found (bug F11). An operator may have
    restored an old manifest, in which case the unlisted files hold the newer data.
    """
    unlisted, missing = leftovers(files, found)
    live = {segment.segment_name(entry.segment_id) for entry in found.segments}
    present = [f"{data_layout.LOG_DIR}/{name}" for name in own_names(files, data_layout.LOG_DIR)]
    for name in [*sorted(live - set(present)), *missing]:
        raise corrupt(files.describe(name), 0, "the file is missing, but MANIFEST lists it")
    for name in newer_segments(files, found):
        raise corrupt(files.describe(name), HEADER_BYTES, STALE_MANIFEST)
    leftover = sorted((name for name in present if name not in live), reverse=True)
    if data_layout.NEW_SEGMENT.rpartition("/")[2] in files.list(data_layout.LOG_DIR):
        leftover.append(data_layout.NEW_SEGMENT)
    repairs = []
    if data_layout.NEW_MANIFEST in files.list():
        files.unlink(data_layout.NEW_MANIFEST)
        files.sync_dir()
        repairs.append(f"{data_layout.NEW_MANIFEST} removed: an update of MANIFEST was interrupted")
    taken = take_back(files, unlisted)
    repairs += [
        f"{name} moved back to incoming/: its installation was interrupted" for name in taken
    ]
    for name in [*leftover, *(name for name in unlisted if name not in taken)]:
        files.unlink(name)
        repairs.append(f"{name} removed: MANIFEST does not list it")
    files.sync_dir(data_layout.LOG_DIR)
    if unlisted:
        files.sync_dir(data_layout.SNAPSHOT_DIR)
    return repairs


def newer_segments(files: Files, found: Manifest) -> list[str]:
    """Return the segments whose existence proves that the manifest is outdated.

    IDs increase, and a segment receives records only after the manifest lists it. A segment with
    records therefore cannot have a higher ID than the current manifest's last one.
    """
    last = segment.segment_name(found.segments[-1].segment_id)
    names = (f"{data_layout.LOG_DIR}/{name}" for name in own_names(files, data_layout.LOG_DIR))
    return [name for name in names if name > last and any_but_zero(files.read(name), HEADER_BYTES)]


def _load_segments(
    files: Files, config: StorageConfig, found: Manifest
) -> tuple[list[Segment], TornTail | None]:
    """Read and verify the whole log."""
    segments: list[Segment] = []
    term = found.start.term
    for entry in found.segments[:-1]:
        segments.append(_load_sealed(files, found, entry, term))
        term = segments[-1].last_term
    active, torn_tail = _load_active(files, config, found, term)
    segments.append(active)
    _check_links(files, found, segments)
    return segments, torn_tail


def _load_sealed(files: Files, found: Manifest, entry: SegmentEntry, term: int) -> Segment:
    """Load a sealed segment. It was synced before sealing, so any invalid record is corruption."""
    one = Segment.load(files, entry, term, entry.end)
    where = files.describe(one.name)
    data = files.read(one.name, 0, entry.end)
    if len(data) < entry.end:
        raise corrupt(where, len(data), f"the file ends here, but should have {entry.end} bytes")
    why = walk(one, data)
    if why:
        raise corrupt(where, one.end, why)
    if (one.end, one.chain, one.last_index) != (entry.end, entry.chain, entry.last_index):
        ended = f"ends with index {one.last_index}, chain {one.chain:08x}"
        raise corrupt(where, one.end, f"{ended}; MANIFEST says {entry}")
    return one


def _load_active(
    files: Files, config: StorageConfig, found: Manifest, term: int
) -> tuple[Segment, TornTail | None]:
    """Load the last segment, remove any torn tail, and make the remaining records durable."""
    size_bytes = files.size(segment.segment_name(found.segments[-1].segment_id))
    capacity = max(size_bytes, min(config.segment_bytes, segment.SHORT_BYTES))
    one = Segment.load(files, found.segments[-1], term, capacity)
    where = files.describe(one.name)
    data = files.read(one.name)
    why = walk(one, data)
    torn = None
    if why:
        if damage := damage_in_tail(one, data, why):
            raise corrupt(where, one.end, damage)
        used = len(data[one.end :].rstrip(b"\0"))
        torn = TornTail(where, one.end, used, why)
        # Zero the tail durably before any append, so that it can never be parsed as records.
        files.write(one.name, one.end, bytes(used))
    _write_again(files, one, data)
    files.extend(one.name, one.capacity)
    files.sync(one.name)
    return one, torn


def damage_in_tail(one: Segment, data: bytes, why: str) -> str:
    """Return why the invalid tail of a segment is corruption, or "" if it may be a torn write.

    `why` is the reason for which `walk` stopped.
    """
    if why == FORGED:
        return why
    tail = data[one.end :]
    claim, at = highest_claim(tail, one.tag)
    if claim > one.last_index:
        return f"{why}, and the record at offset {one.end + at} says that index {claim} was durable"
    # A segment's size is durable before records are written, so a crash cannot leave the file
    # ending within one. The exception is the first record, for which the file may have been
    # extended.
    if one.end > HEADER_BYTES and segment.goes_beyond(tail, one.tag):
        return f"{why}: the file was cut short, perhaps by an incomplete copy"
    return ""


def _write_again(files: Files, one: Segment, data: bytes) -> None:
    """Rewrite the records not known to be durable, so that the next sync cannot skip them."""
    start = one.offset_from(one.known_durable_index + 1)
    if start < one.end:
        files.write(one.name, start, data[start : one.end])


def _check_links(files: Files, found: Manifest, segments: list[Segment]) -> None:
    """Check each segment's owner, and that it continues the checksum chain of its predecessor.

    The first segment's predecessor cannot be checked if it has been trimmed.
    """
    link = segments[0].link if found.start.index else (0, 0)
    for one in segments:
        where = files.describe(one.name)
        if one.owner != (found.directory_id, found.node_id):
            owner = f"node {one.owner[1]}, directory {one.owner[0].hex()}"
            raise corrupt(where, 0, f"it belongs to {owner}, which does not match MANIFEST")
        if one.link != link:
            expected = f"segment {one.link[0]} (chain {one.link[1]:08x})"
            why = f"it should follow {expected}, but follows segment {link[0]} ({link[1]:08x})"
            raise corrupt(where, 0, why)
        link = one.segment_id, one.chain


def walk(one: Segment, data: bytes) -> str:
    """Verify and index the records in `data`, the segment's file, up to the first invalid one.

    Returns why that record is invalid, or "" if at most a mark and zeros follow the valid records.
    """
    offset = HEADER_BYTES
    while offset < len(data):
        record = segment.decode_record(data, offset, one.tag)
        if isinstance(record, str):
            return "" if not any_but_zero(data, offset) else record
        size_bytes, previous, durable, check = record
        one.known_durable_index = max(one.known_durable_index, durable)
        if previous != one.chain:
            return f"the checksum chain is broken: found {previous:08x}, expected {one.chain:08x}"
        if size_bytes == 0:
            one.marked = not any_but_zero(data, offset + RECORD_BYTES)
            return "" if one.marked else "unexpected data follows a durability mark"
        batch = segment.read_batch(data, offset, size_bytes, one.cipher)
        if isinstance(batch, str):
            return batch
        if batch.first_index != one.last_index + 1 or batch.term < one.last_term:
            before = f"index {one.last_index} term {one.last_term}"
            return f"index {batch.first_index} term {batch.term} cannot follow {before}"
        if durable >= batch.first_index:
            return f"index {batch.first_index} claims that {durable} was durable before it"
        one.place(batch, offset, check)
        offset = one.end
    return ""


def any_but_zero(data: bytes, offset: int) -> bool:
    """Whether `data` has a nonzero byte at or after `offset`. This avoids a loop and a slice."""
    return offset < len(data) and not data.startswith(bytes(len(data) - offset), offset)


def highest_claim(tail: bytes, tag: int) -> tuple[int, int]:
    """Return the highest index that a record in `tail` says was durable, and that record's offset.

    The index is in the record's frame (its header), which has its own checksum. A valid frame can
    therefore be trusted even if its batch is torn or the preceding record is damaged. The search
    skips the batch after each valid frame.
    """
    claim, where = 0, 0
    needle = struct.pack("<I", tag)
    at = tail.find(needle)
    while at >= 0:
        record = segment.decode_record(tail, at, tag)
        step = 1
        if not isinstance(record, str):
            if record[2] > claim:
                claim, where = record[2], at
            step = RECORD_BYTES + record[0]
        at = tail.find(needle, at + step)
    return claim, where
