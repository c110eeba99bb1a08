"""Recovery: from a directory as a crash left it to a log that is verified and durable.

What it is: the reading of everything at the start, and the judgement of what does not verify. What
it is not: it repairs nothing that may have been acknowledged.

Who drives it: `LogStore.open`.

A directory is made in an order in which MANIFEST comes last, so without one nothing was ever
promised. With one, everything that it lists must be there and verify, but for the tail of the last
segment:

TORN TAIL. Records that were written and not synced may be there in any subset and any parts. The
first bad record, and everything behind it, is cut if no record vouches for it: it was never
acknowledged (later records that verify belong to the same unsynced write: blocks reach the disk out
of order). The cut is reported, and its bytes are overwritten with zeros and synced before anything
is appended, so that they can never be taken for records that follow what is appended there.

CORRUPTION. The bad record, or one behind it, was durable once: a later record of this segment that
verifies says so by its durable mark, or the segment is sealed, or the file ends within it. Then
nothing is cut, and nothing starts.

WHAT CANNOT BE TOLD APART (by no program, FAST'18 §3.3.3): rot in the last synced records when
nothing was written after them. `LogStore` narrows it: a mark is written at a clean close and when
the log goes idle.

What is read here may still be in memory only: the process was killed and the machine was not. It
may even be called clean there, if a sync failed (bugs F2): then a sync alone would do nothing.
So what no mark vouches for is WRITTEN AGAIN, the same bytes at the same place, and synced, before
`durable_index` covers it. The hard state is treated alike.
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
from folkmoot.core.storage import layout
from folkmoot.core.storage.cipher import FORGED
from folkmoot.core.storage.disk.files import Files, own_names
from folkmoot.core.storage.log import segment
from folkmoot.core.storage.log.segment import HEADER_BYTES, RECORD_BYTES, Segment, corrupt
from folkmoot.core.storage.metadata import hard_state, manifest
from folkmoot.core.storage.metadata.hard_state import HardStateFile
from folkmoot.core.storage.metadata.manifest import Manifest, SegmentEntry
from folkmoot.core.storage.snapshots.incoming_snapshot import take_back
from folkmoot.core.storage.snapshots.snapshot_store import leftovers

STALE_MANIFEST = "it has records and a higher id than any that MANIFEST lists: that is an old one"
CHEAP_LOG_BYTES = 256 << 10
"""This much retained log does not slow a start noticeably."""


@lazy_attrs.frozen
class TornTail:
    """The end of the log that was cut: never acknowledged, so nothing is lost."""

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
    """Other things set right, one line each: a hard state slot, files left over from a crash."""
    elapsed_s: float


@lazy_attrs.frozen
class OpenedDirectory:
    """All that a LogStore starts with."""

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
        _forget_unused(files, identity)
    created = layout.MANIFEST not in files.list()
    if created:
        _create(files, config, identity)
    found = manifest.load_manifest(files)
    if identity is not None:
        found = _identified(files, found, identity)
    state = HardStateFile.load(files)
    repaired = [state.repaired] if state.repaired else []
    if (state.slot.directory_id, state.slot.node_id) != (found.directory_id, found.node_id):
        mine = f"node {state.slot.node_id}, directory {state.slot.directory_id.hex()}"
        theirs = f"node {found.node_id}, directory {found.directory_id.hex()}"
        where = files.describe(layout.HARD_STATE)
        raise corrupt(where, 0, f"it is of {mine}, MANIFEST of {theirs}")
    repaired += _remove_leftovers(files, found)
    needed = found.without_retained_log() if _drops_retained_log(files, config, found) else found
    segments, torn_tail = _load_segments(files, config, needed)
    last = segments[-1]
    if last.last_term > state.state.term:
        # Bugs A2: a term is durable before its entries are, so this hard state is not the last one.
        why = f"term {state.state.term}, and the log has an entry of term {last.last_term}"
        raise corrupt(files.describe(layout.HARD_STATE), 0, why)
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
    """Make a segment's file, its header and its name durable. The manifest comes after."""
    if not allocated:
        files.create(new.name)
        files.sync_dir(layout.LOG_DIR)
    files.extend(new.name, new.capacity)
    files.write(new.name, 0, new.header)
    files.sync(new.name)


def _create(files: Files, config: StorageConfig, identity: Identity | None) -> None:
    """Make a new directory; MANIFEST last, because it is what says that there is one."""
    _check_nothing_was_promised(files)
    if identity is None:
        where = files.describe("")
        raise StorageError(f"{where} holds no log yet: an identity is needed to make one")
    if len(identity.directory_id) != 16 or identity.node_id < 1:
        raise StorageError(f"{identity} is not an identity: 16 bytes and a positive node id")
    for name in files.list():
        if name in (layout.HARD_STATE, layout.NEW_MANIFEST):
            files.unlink(name)
    for name in own_names(files, layout.LOG_DIR):
        files.unlink(f"{layout.LOG_DIR}/{name}")
    owner = identity.directory_id, identity.node_id
    HardStateFile.create(files, *owner)
    entry = SegmentEntry(segment_id=1, first_index=1)
    start_segment(files, Segment(entry, 0, 0, 0, *owner, config.segment_bytes, files.keyring))
    files.sync_dir()
    made = Manifest(*owner, identity.bootstrap, (entry,))
    made = attrs.evolve(made, cluster_id=identity.cluster_id, is_founded=identity.is_founded)
    manifest.replace_manifest(files, made)


def _check_nothing_was_promised(files: Files) -> None:
    """Without MANIFEST only the remains of a creation that was cut short may be here."""
    where = files.describe(layout.MANIFEST)
    if layout.HARD_STATE in files.list():
        data = files.read(layout.HARD_STATE)
        for start in (0, hard_state.SLOT_BYTES):
            slot = hard_state.decode_slot(data[start : start + hard_state.SLOT_BYTES])
            if slot is not None and slot.sequence > 1:
                raise StorageCorrupt(
                    f"{where} is missing, but hard_state at offset {start} holds {slot.state}: "
                    "restore the file, or rebuild this member from the others"
                )
    for subdir, start in (layout.LOG_DIR, HEADER_BYTES), (layout.SNAPSHOT_DIR, 0):
        for name in own_names(files, subdir):
            if any_but_zero(files.read(f"{subdir}/{name}"), start):
                raise StorageCorrupt(
                    f"{where} is missing, but {files.describe(f'{subdir}/{name}')} holds records: "
                    "restore the file, or rebuild this member from the others"
                )


def is_unused(files: Files) -> bool:
    """Whether nothing has come of a directory yet: no cluster has begun with it, or its server has
    joined one and has got none of the log.
    """
    if layout.MANIFEST not in files.list():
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


def _forget_unused(files: Files, identity: Identity) -> None:
    """Give up a directory of which nothing has come: its server has joined a cluster anew.

    Under the same directory id it has only where it had heard a leader, and was given up.
    """
    if layout.MANIFEST not in files.list():
        return
    found = manifest.load_manifest(files)
    if found.directory_id != identity.directory_id:
        is_forgotten = is_unused(files)
    else:
        is_other = (found.node_id, found.cluster_id) != (identity.node_id, identity.cluster_id)
        is_forgotten = is_other and found.is_founded and has_no_log(files, found)
    if not is_forgotten:
        return
    if layout.NEW_MANIFEST in files.list():
        files.unlink(layout.NEW_MANIFEST)
    # Blank first: after a crash in between, a directory without a hard state is still unused.
    manifest.replace_manifest(files, attrs.evolve(found, cluster_id=NO_CLUSTER, is_founded=False))
    if moved := own_names(files, layout.SNAPSHOT_DIR):  # by an install that was cut short
        for name in moved:
            files.unlink(f"{layout.SNAPSHOT_DIR}/{name}")
        files.sync_dir(layout.SNAPSHOT_DIR)
    first = segment.segment_name(found.segments[0].segment_id)
    for name in own_names(files, layout.LOG_DIR):
        if f"{layout.LOG_DIR}/{name}" < first:  # left by `discard_log`
            files.unlink(f"{layout.LOG_DIR}/{name}")
            files.sync_dir(layout.LOG_DIR)
    for name in (layout.HARD_STATE, layout.MANIFEST):
        if name in files.list():
            files.unlink(name)
            files.sync_dir()


def _identified(files: Files, found: Manifest, identity: Identity) -> Manifest:
    """Check that the directory is the one of this node; bring up to date what it begins with."""
    if identity.node_id and found.node_id != identity.node_id:
        raise StorageError(
            f"{files.describe('')} belongs to node {found.node_id}, this is node "
            f"{identity.node_id}; use the directory of this member, or an empty one"
        )
    if found.identity.is_blank and found.bootstrap != identity.bootstrap:
        found = attrs.evolve(found, bootstrap=identity.bootstrap)
        manifest.replace_manifest(files, found)
    return found


def _remove_leftovers(files: Files, found: Manifest) -> list[str]:
    """Remove what a crash left behind: files that the durable manifest does not list.

    Nothing is removed before everything that is listed was found (bugs F11): an old MANIFEST, put
    back by hand, does not list what has come since.
    """
    unlisted, missing = leftovers(files, found)
    live = {segment.segment_name(entry.segment_id) for entry in found.segments}
    present = [f"{layout.LOG_DIR}/{name}" for name in own_names(files, layout.LOG_DIR)]
    for name in [*sorted(live - set(present)), *missing]:
        raise corrupt(files.describe(name), 0, "the file is missing, and MANIFEST lists it")
    for name in newer_segments(files, found):
        raise corrupt(files.describe(name), HEADER_BYTES, STALE_MANIFEST)
    leftover = sorted((name for name in present if name not in live), reverse=True)
    if layout.NEW_SEGMENT.rpartition("/")[2] in files.list(layout.LOG_DIR):
        leftover.append(layout.NEW_SEGMENT)
    said = []
    if layout.NEW_MANIFEST in files.list():
        files.unlink(layout.NEW_MANIFEST)
        files.sync_dir()
        said.append(f"{layout.NEW_MANIFEST} removed: its replacement was cut short")
    taken = take_back(files, unlisted)
    said += [f"{name} taken back: its installation was cut short" for name in taken]
    for name in [*leftover, *(name for name in unlisted if name not in taken)]:
        files.unlink(name)
        said.append(f"{name} removed: MANIFEST does not list it")
    files.sync_dir(layout.LOG_DIR)
    if unlisted:
        files.sync_dir(layout.SNAPSHOT_DIR)
    return said


def newer_segments(files: Files, found: Manifest) -> list[str]:
    """Return the segments that show this MANIFEST to be an old one: a segment gets records only
    once MANIFEST lists it, and ids rise.
    """
    last = segment.segment_name(found.segments[-1].segment_id)
    names = (f"{layout.LOG_DIR}/{name}" for name in own_names(files, layout.LOG_DIR))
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
    """A sealed segment was durable before the manifest said so: everything must verify."""
    one = Segment.load(files, entry, term, entry.end)
    where = files.describe(one.name)
    data = files.read(one.name, 0, entry.end)
    if len(data) < entry.end:
        raise corrupt(where, len(data), f"the file ends here, {entry.end} bytes are needed")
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
    """Find the end of the last segment; cut a torn tail; make durable what stays."""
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
        # From here on nothing of the tail may parse again: zeros, durable, before any append.
        files.write(one.name, one.end, bytes(used))
    _write_again(files, one, data)
    files.extend(one.name, one.capacity)
    files.sync(one.name)
    return one, torn


def damage_in_tail(one: Segment, data: bytes, why: str) -> str:
    """Say why what `walk` stopped at, for the reason `why`, is no torn write; empty: it may be."""
    if why == FORGED:
        return why
    tail = data[one.end :]
    claim, at = highest_claim(tail, one.tag)
    if claim > one.last_index:
        return f"{why}, and the record at offset {one.end + at} says that index {claim} was durable"
    # A file has its size durably before records are written. Only for its first it may have grown.
    if one.end > HEADER_BYTES and segment.goes_beyond(tail, one.tag):
        return f"{why}: the file was cut short, as by a copy that did not finish"
    return ""


def _write_again(files: Files, one: Segment, data: bytes) -> None:
    """Let the next sync really write what it is to cover."""
    start = one.offset_from(one.known_durable_index + 1)
    if start < one.end:
        files.write(one.name, start, data[start : one.end])


def _check_links(files: Files, found: Manifest, segments: list[Segment]) -> None:
    """The chain runs through the whole log. What stood before it may have been trimmed."""
    link = segments[0].link if found.start.index else (0, 0)
    for one in segments:
        where = files.describe(one.name)
        if one.owner != (found.directory_id, found.node_id):
            owner = f"node {one.owner[1]}, directory {one.owner[0].hex()}"
            raise corrupt(where, 0, f"it is of {owner}, MANIFEST of another")
        if one.link != link:
            said = f"segment {one.link[0]} (chain {one.link[1]:08x})"
            why = f"it was started behind {said}, and is behind {link[0]} ({link[1]:08x})"
            raise corrupt(where, 0, why)
        link = one.segment_id, one.chain


def walk(one: Segment, data: bytes) -> str:
    """Index the records of `data`, the file from its start, up to the first that is not one.

    Returns why it stopped; empty at the end of the data or where only zeros (or a mark) are left.
    """
    offset = HEADER_BYTES
    while offset < len(data):
        record = segment.decode_record(data, offset, one.tag)
        if isinstance(record, str):
            return "" if not any_but_zero(data, offset) else record
        size_bytes, previous, durable, check = record
        one.known_durable_index = max(one.known_durable_index, durable)
        if previous != one.chain:
            return f"chained to {previous:08x}, the record before is {one.chain:08x}"
        if size_bytes == 0:
            one.marked = not any_but_zero(data, offset + RECORD_BYTES)
            return "" if one.marked else "bytes behind a mark are not zero"
        batch = segment.read_batch(data, offset, size_bytes, one.cipher)
        if isinstance(batch, str):
            return batch
        if batch.first_index != one.last_index + 1 or batch.term < one.last_term:
            before = f"index {one.last_index} term {one.last_term}"
            return f"index {batch.first_index} term {batch.term} after {before}"
        if durable >= batch.first_index:
            return f"index {batch.first_index} claims that {durable} was durable before it"
        one.place(batch, offset, check)
        offset = one.end
    return ""


def any_but_zero(data: bytes, offset: int) -> bool:
    """Say whether anything but zeros stands from `offset` on. (A comparison: no loop, no copy.)"""
    return offset < len(data) and not data.startswith(bytes(len(data) - offset), offset)


def highest_claim(tail: bytes, tag: int) -> tuple[int, int]:
    """Return the highest index that a frame in `tail` says was durable, and the frame's offset.

    A frame counts that verifies by itself, wherever it lies: its batch may be torn and the record
    before it damaged, its mark is still what was written. Batches of frames that verify are stepped
    over.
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
