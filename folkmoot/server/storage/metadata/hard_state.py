"""Raft's term and vote, which must be durable before any message reveals them (§3.8).

The file has two slots, in separate disk blocks:

    offset 0     slot 0   magic 8 | version u32 | reserved u32 | sequence u64 | directory_id 16
                          | node_id u64 | term u64 | voted_for u64 (0: no vote) | crc32 u32
    offset 4096  slot 1   the same

A change is written and synced to slot 0, and then to slot 1. Only then does it count as durable.
The second sync costs about 0.2 ms per election.

Alternating between the slots would save that sync, but is unsafe. A torn write looks the same as
later corruption of a durable slot. Falling back to the older slot is right in the first case, but
in the second it forgets a vote, so the server could vote twice. Writing both slots removes the
ambiguity:
- If only slot 0 is valid, it is used. It is written first, so it is at least as new as slot 1.
- If only slot 1 is valid, it is used. Any newer state in slot 0 was never acknowledged.
- If both are valid, the higher sequence number wins. A difference means that a change was
  interrupted.
- If neither is valid, or they differ under the same sequence number, loading raises StorageCorrupt.

The slots cannot reveal that both were rolled back, for example by restoring an old copy of the
file. As a last defence, recovery refuses a log with a term above the stored one (bug A2).
"""

from __future__ import annotations

import struct
import zlib

import attrs

from folkmoot.core import lazy_attrs
from folkmoot.core.errors import StorageCorrupt, StorageError
from folkmoot.core.protocol.log_write import HardState
from folkmoot.runtime import data_layout
from folkmoot.server.storage.disk.files import Files

NAME = data_layout.HARD_STATE
SLOT_BYTES = 4096
_MAGIC = b"FMHARDST"
_VERSION = 1
_SLOT = struct.Struct("<8sIIQ16sQQQ")
_CHECK = struct.Struct("<I")
_USED_BYTES = _SLOT.size + _CHECK.size


@lazy_attrs.frozen
class Slot:
    """The contents of one slot."""

    sequence: int
    directory_id: bytes
    node_id: int
    state: HardState


def encode_slot(slot: Slot) -> bytes:
    """Encode one slot, without its trailing padding."""
    state = slot.state
    body = _SLOT.pack(
        _MAGIC, _VERSION, 0, slot.sequence, slot.directory_id, slot.node_id,
        state.term, state.voted_for or 0,
    )  # fmt: skip
    return body + _CHECK.pack(zlib.crc32(body))


def decode_slot(data: bytes) -> Slot | None:
    """Decode one slot, or return None if it is invalid."""
    if len(data) < _USED_BYTES:
        return None
    body = data[: _SLOT.size]
    if zlib.crc32(body) != _CHECK.unpack_from(data, _SLOT.size)[0]:
        return None
    magic, version, _, sequence, directory_id, node_id, term, voted_for = _SLOT.unpack(body)
    if magic != _MAGIC:
        return None
    if version != _VERSION:
        raise StorageError(
            f"{NAME}: format version {version}, but this release reads {_VERSION}; "
            "use the release that wrote this directory, or a newer one"
        )
    return Slot(sequence, directory_id, node_id, HardState(term, voted_for or None))


class HardStateFile:
    """Reads and updates the `hard_state` file.

    Invariants:
    - `slot` equals the durable contents of both slots.
    - The sequence number increases by one with each change.
    - Slot 0 is never older than slot 1, unless a write to slot 0 was lost or damaged.
    """

    def __init__(self, files: Files, slot: Slot, repaired: str = "") -> None:
        self._files = files
        self.slot = slot
        self.repaired = repaired
        """A description of the repair that `load` made, or ""."""

    @property
    def state(self) -> HardState:
        """The durable term and vote."""
        return self.slot.state

    @classmethod
    def create(cls, files: Files, directory_id: bytes, node_id: int) -> HardStateFile:
        """Create and sync the file with term 0. The caller must sync the directory."""
        slot = Slot(1, directory_id, node_id, HardState())
        files.create(NAME, 2 * SLOT_BYTES)
        files.write(NAME, 0, encode_slot(slot))
        files.write(NAME, SLOT_BYTES, encode_slot(slot))
        files.sync(NAME)
        return cls(files, slot)

    @classmethod
    def load(cls, files: Files) -> HardStateFile:
        """Load the newest valid slot, and durably write it to both slots."""
        if NAME not in files.list():
            raise StorageCorrupt(
                f"{files.describe(NAME)} at offset 0: the file is missing, so term and vote are "
                "unknown and this member must not vote; rebuild it from the others as a new member"
            )
        data = files.read(NAME)
        first = decode_slot(data[:SLOT_BYTES])
        second = decode_slot(data[SLOT_BYTES:])
        slot = _choose(files, first, second)
        # Rewrite the chosen slot too, because it may exist only in the page cache (see
        # `recovery.py`). It goes first, so that a durable copy exists when the other slot is
        # overwritten.
        slots = sorted(enumerate((first, second)), key=lambda one: one[1] != slot)
        repaired = ""
        for number, found in slots:
            files.write(NAME, number * SLOT_BYTES, encode_slot(slot))
            files.sync(NAME)
            if found != slot:
                was = "did not verify" if found is None else f"had sequence {found.sequence}"
                repaired = f"{NAME}: slot {number} {was}, rewritten from the other one"
        return cls(files, slot, repaired)

    def replace(self, state: HardState) -> None:
        """Durably store a new term or vote, by writing and syncing each slot in turn."""
        old = self.slot.state
        assert old.may_become(state.term, state.voted_for), (
            f"hard state {old} cannot become {state}"
        )
        slot = attrs.evolve(self.slot, sequence=self.slot.sequence + 1, state=state)
        data = encode_slot(slot)
        self._files.write(NAME, 0, data)
        self._files.sync(NAME)
        self._files.write(NAME, SLOT_BYTES, data)
        self._files.sync(NAME)
        self.slot = slot


def _choose(files: Files, first: Slot | None, second: Slot | None) -> Slot:
    where = files.describe(NAME)
    if first is None and second is None:
        raise StorageCorrupt(
            f"{where} at offset 0 and at offset {SLOT_BYTES}: neither slot verifies: term and "
            "vote are unknown and this member must not vote; rebuild it from the others as a new "
            "member"
        )
    if first is None or second is None:
        found = first or second
        assert found is not None
        return found
    if first.sequence == second.sequence and first != second:
        raise StorageCorrupt(
            f"{where} at offset 0 and at offset {SLOT_BYTES}: the slots hold {first.state} and "
            f"{second.state}, both with sequence {first.sequence}; rebuild this member "
            "from the others"
        )
    return first if first.sequence >= second.sequence else second
