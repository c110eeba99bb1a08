"""The power goes at every file operation of every durable step, and the disk loses what it may."""

from __future__ import annotations

import itertools
import random
from collections.abc import Iterator

import pytest

from folkmoot.core.protocol.log_write import HardState
from tests.support.storage.crash_points import (
    FIRST,
    SCENARIOS,
    A,
    Step,
    check,
)
from tests.support.storage.faulty_files import FaultyFiles, PowerCut
from tests.support.storage.harness import Log, batches

SURVIVE = (0.0, 1.0, 0.8, 0.5, 0.5, 0.5, 0.2)
"""The chance of each unsynced change to survive."""


def prepared() -> Log:
    log = Log(FaultyFiles())
    log.commit(FIRST, term=A.term, vote=A.voted_for)
    return log


def disk_of(log: Log) -> FaultyFiles:
    files = log.store._files
    assert isinstance(files, FaultyFiles)
    return files


def power_cuts(name: str) -> Iterator[tuple[int, FaultyFiles, Step]]:
    """Run a scenario with the power cut at each operation in turn, and finally without a cut.

    Yield the number of the operation, the disk, and the last step that began.
    """
    for at in itertools.count(1):
        log = prepared()
        files = disk_of(log)
        files.cut_power_at = files.operations + at
        try:
            for step in SCENARIOS[name]:
                step.act(log)
        except PowerCut:
            yield at, files, step
        else:
            assert at > 2, "the power was never cut"
            yield at, files, step
            return


@pytest.mark.heavy
@pytest.mark.parametrize("survive", range(len(SURVIVE)))
@pytest.mark.parametrize("name", SCENARIOS)
def test_crash_at_every_operation(name: str, survive: int) -> None:
    for at, files, step in power_cuts(name):
        files.crash(random.Random(at * 10 + survive), SURVIVE[survive])
        check(files, step)


@pytest.mark.heavy
@pytest.mark.parametrize("name", SCENARIOS)
def test_killed_at_every_operation_and_the_power_cut_after_recovery(name: str) -> None:
    """What a restarted server saw, and has spoken of since, a power cut must not take back."""
    for at, files, step in power_cuts(name):
        files.kill()
        log = Log(files)
        found, state = log.all(), log.store.hard_state
        assert found in [list(one) for one in step.logs]
        files.crash(random.Random(at), survive=0.0)
        check(files, Step(lambda _: None, [found], (state,)))


@pytest.mark.parametrize("survive", range(len(SURVIVE)))
def test_crash_at_every_operation_of_making_a_directory(survive: int) -> None:
    for at in itertools.count(1):
        files = FaultyFiles()
        files.cut_power_at = at
        try:
            Log(files)
        except PowerCut:
            files.crash(random.Random(at * 10 + survive), SURVIVE[survive])
            check(files, Step(lambda _: None, [[]], (HardState(),)))
        else:
            assert at > 15, "the power was never cut"
            return


@pytest.mark.parametrize("survive", range(len(SURVIVE)))
def test_crash_at_every_operation_of_a_recovery(survive: int) -> None:
    """Of one that has everything to do: tear, repair, remove what is left over."""
    for at in itertools.count(1):
        log = prepared()
        log.store.prepare()
        log.write(batches(9, 9))
        contents = disk_of(log).contents()
        torn = bytearray(contents["log/0000000001.seg"])
        torn[log.store._log.active.end - 1] ^= 1
        slot = bytearray(contents["hard_state"])
        slot[4096 + 20] ^= 1
        files = FaultyFiles(
            contents
            | {"log/0000000001.seg": bytes(torn), "hard_state": bytes(slot), "MANIFEST.new": b"x"}
        )
        files.cut_power_at = at
        try:
            recovered = Log(files).store.recovered
        except PowerCut:
            files.crash(random.Random(at * 10 + survive), SURVIVE[survive])
            check(files, Step(lambda _: None, [FIRST]))
        else:
            assert at > 8, "the power was never cut"
            assert recovered.torn_tail is not None
            assert len(recovered.repaired) == 3
            return
