"""The file in which an operator marks broken resources."""

import random

import pytest

from folkmoot.core.errors import StorageCorrupt
from folkmoot.core.protocol.fault_record import Fault
from folkmoot.server.storage.metadata.known_faults import (
    NAME,
    read_known_faults,
    write_known_faults,
)
from tests.support.storage.faulty_files import FaultyFiles, PowerCut

FAULTS = [Fault(7, 3, "'set'", "raised MemoryError"), Fault(9, 0, "'open'", "raised KeyError")]


def test_known_faults_read_back_unchanged() -> None:
    files = FaultyFiles()
    assert read_known_faults(files) == []
    for faults in (FAULTS, FAULTS[:1], []):
        write_known_faults(files, faults)
        assert read_known_faults(files) == faults


def test_a_power_cut_leaves_the_old_list_or_the_new_one() -> None:
    seen = set()
    for step in range(1, 12):
        files = FaultyFiles()
        write_known_faults(files, FAULTS[:1])
        files.cut_power_at = files.operations + step
        try:
            write_known_faults(files, FAULTS)
        except PowerCut:
            files.crash(random.Random(step))
        files.cut_power_at = None
        found = read_known_faults(files)
        assert found in (FAULTS[:1], FAULTS)
        seen.add(len(found))
        write_known_faults(files, FAULTS)
        assert read_known_faults(files) == FAULTS
    assert seen == {1, 2}


def test_a_damaged_file_is_refused_with_what_to_do() -> None:
    files = FaultyFiles()
    write_known_faults(files, FAULTS)
    files.write(NAME, 20, b"?")
    with pytest.raises(StorageCorrupt, match="the checksum differs; remove the file"):
        read_known_faults(files)
