"""What takes long is told: in the log now and then, and a server that cannot restore says why."""

from __future__ import annotations

import logging
from typing import Any

import pytest

from folkmoot.core.config import NodeConfig
from folkmoot.core.errors import StorageCorrupt
from folkmoot.server.node import Node
from folkmoot.server.progress_report import SAY_S, Progress, Reporter, of_snapshot
from folkmoot.server.storage.snapshots.stored_snapshot import file_names
from tests.support.core.members import STORAGE, Members, OneMember
from tests.support.storage.faulty_files import FaultyFiles

RECEIVING = {
    "index": 170,
    "received_bytes": 430,
    "size_bytes": 1000,
    "phase": "receiving",
    "restored_entries": 0,
    "live_entries": None,
}


@pytest.mark.parametrize(
    ("changed", "said"),
    [
        ({}, "receiving the snapshot up to 170: 430 of 1,000 bytes"),
        ({"phase": "restoring"}, "restoring the snapshot up to 170: 0 entries"),
        (
            {"phase": "restoring", "restored_entries": 12_000, "live_entries": 50_000},
            "restoring the snapshot up to 170: 12,000 of 50,000 entries",
        ),
    ],
)
def test_a_snapshot_is_told_in_bytes_and_then_in_entries(changed: Any, said: str) -> None:
    assert str(of_snapshot(RECEIVING | changed)) == said


def test_progress_is_logged_periodically_and_only_for_long_tasks(
    caplog: pytest.LogCaptureFixture,
) -> None:
    caplog.set_level(logging.INFO)
    now = 100.0
    reporter = Reporter(lambda: now)
    for count in range(100):
        now += SAY_S / 10
        reporter.report(Progress("counting", count, 100, "entries"))
    assert 9 <= len(caplog.messages) <= 10
    assert caplog.messages[0] == "counting: 10 of 100 entries"
    caplog.clear()
    reporter.report(None)
    assert reporter.present is None
    for _ in range(10):
        now += SAY_S
        reporter.report(Progress("again", 1, 1, "entries"))
        reporter.report(None)
    assert caplog.messages == []


def compacted() -> tuple[FaultyFiles, NodeConfig]:
    """The disk of a server with a snapshot."""
    config = NodeConfig(storage=STORAGE)
    world = Members(1)
    world.configs = (config.member(),)
    world.start()
    world.open()
    for number in range(100):
        world.do([["count", "counter", 1, {}], "add", [1]])
        world.do([["map", "map", 1, {}], "set", [f"key {number}", b"." * 100]])
    world.run(3)
    assert world[1].desk.store.compaction.index > 0
    damaged = damage(world[1])
    world[1].kill()
    return damaged, config


def damage(one: OneMember) -> FaultyFiles:
    name = file_names(one.desk.store.snapshot.entries)[-1]
    one.files.flip_bit(name, one.files.size(name) // 2)
    return one.files


async def test_a_server_that_cannot_restore_says_why_and_gives_its_directory_up() -> None:
    files, config = compacted()
    for _ in range(2):  # DirectoryLocked, if the first had kept it
        with pytest.raises(StorageCorrupt, match=r"prefix/\d+\.\w+ at offset \d+"):
            async with Node(config, files=files):
                pass
