"""Limits set with `Queue.limit()` outlive the queue's items and clients."""

import pytest

import folkmoot
from folkmoot.primitives.messaging.queue_machine import QueueMachine
from folkmoot.testing import MachineHarness


@pytest.mark.real_time
async def test_limits_equal_to_the_initial_ones_are_kept(tmp_path):
    async with folkmoot.open(tmp_path) as cluster:
        await cluster.queue("size", size=2).limit(size=2)
        await cluster.queue("attempts", attempts=1).limit(attempts=1)
    async with folkmoot.open(tmp_path) as cluster:
        assert (await cluster.queue("size").describe()).size_max == 2
        assert (await cluster.queue("attempts").describe()).attempts_max == 1


@pytest.mark.parametrize("sizes", [[2], [3, 2]])
def test_version_2_keeps_the_queue_and_version_1_replays_unchanged(sizes):
    harness = MachineHarness(QueueMachine, {"size": 2})
    initial = harness.machine.remainder()
    for harness.version in (1, 2):
        for size in sizes:
            harness.command(1, "limit", size, None)
        harness.restart()
        assert harness.machine.idle() == (harness.version == 1)
        assert (harness.machine.remainder() == initial) == (harness.version == 1)


def test_limit_without_values_does_not_keep_the_queue():
    harness = MachineHarness(QueueMachine)
    harness.command(1, "limit", None, None)
    assert harness.machine.idle()
