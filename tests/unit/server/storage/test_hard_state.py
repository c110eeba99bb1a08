"""The two slots of term and vote."""

from __future__ import annotations

import pytest

from folkmoot.core.errors import StorageError
from folkmoot.core.protocol.log_write import HardState
from folkmoot.server.storage.metadata.hard_state import NAME, SLOT_BYTES, HardStateFile
from tests.support.storage.faulty_files import FaultyFiles, PowerCut
from tests.support.storage.harness import OWNER, lose_power


def created() -> tuple[FaultyFiles, HardStateFile]:
    files = FaultyFiles()
    made = HardStateFile.create(files, OWNER.directory_id, OWNER.node_id)
    files.sync_dir()
    return files, made


def test_both_slots_are_durable_from_the_beginning() -> None:
    files, made = created()
    lose_power(files)
    loaded = HardStateFile.load(files)
    assert (loaded.slot, loaded.repaired) == (made.slot, "")


@pytest.mark.parametrize("number", [0, 1])
def test_either_slot_is_repaired_from_the_other(number: int) -> None:
    files, made = created()
    made.replace(HardState(5))
    files.flip_bit(NAME, number * SLOT_BYTES + 20)
    loaded = HardStateFile.load(files)
    assert loaded.state == HardState(5)
    assert f"slot {number} did not verify" in loaded.repaired


def test_a_repair_never_touches_the_only_durable_slot() -> None:
    """Slot 0 is newer, and in memory only: with slot 1 first, a power cut could tear both."""
    files, made = created()
    files.cut_power_at = files.operations + 2
    with pytest.raises(PowerCut):
        made.replace(HardState(5))
    files.kill()
    durable = files.read(NAME, SLOT_BYTES)
    files.fail("sync")
    with pytest.raises(StorageError):
        HardStateFile.load(files)
    assert files.read(NAME, SLOT_BYTES) == durable


def test_a_change_syncs_the_first_slot_before_it_writes_the_second() -> None:
    """Otherwise one power cut could tear both."""
    files, made = created()
    second = files.read(NAME, SLOT_BYTES)
    files.fail("sync")
    with pytest.raises(StorageError):
        made.replace(HardState(5))
    assert files.read(NAME, SLOT_BYTES) == second
