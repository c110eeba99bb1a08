"""Clusters in which one member is far behind, for tests of snapshot transfers."""

from __future__ import annotations

import functools
import itertools
from collections.abc import Sequence
from typing import Any

import attrs
import pytest

from folkmoot.core.protocol.frame import FrameReader
from folkmoot.core.snapshot import frames as snapshot_frames
from folkmoot.core.snapshot import receiver as snapshot_receiver
from folkmoot.core.snapshot.frames import Ask, Chunk, decode_snapshot, encode_snapshot, is_snapshot
from folkmoot.server.storage.snapshots.stored_snapshot import file_names
from tests.support.core.members import STORAGE, Members, OneMember, Wired

CHUNK_BYTES = 250
"""Small enough that a 10 kB snapshot needs several rounds of requests."""
WINDOW_BYTES = snapshot_receiver.WINDOW_CHUNKS * CHUNK_BYTES
KEEPS_LITTLE = attrs.evolve(STORAGE, log_keep_bytes_max=0)
WHOLE_LOG = attrs.evolve(STORAGE, log_keep_bytes=1 << 30, log_keep_bytes_max=1 << 30)


def set_chunk_bytes(monkeypatch: pytest.MonkeyPatch, size_bytes: int = CHUNK_BYTES) -> None:
    monkeypatch.setattr(snapshot_frames, "CHUNK_BYTES", size_bytes)
    monkeypatch.setattr(snapshot_receiver, "CHUNK_BYTES", size_bytes)


@functools.cache
def grown(keys: int = 60, rounds: int = 3) -> dict[int, dict[str, bytes]]:
    """Return disks on which members 1 and 2 have compacted and trimmed, and 3 has never run."""
    world = Members()
    world.start(1, 2)
    world.open()
    for number in range(rounds * keys):
        world.put(f"key {number % keys}", [number, "." * 100])
    world.do([["scratch", "scratch", 1, {}], "add", [7]])
    world.run(3)
    assert world.leader.desk.store.start.index > 80
    return world.disks()


def world_of(**options: Any) -> Members:
    """Start three members on the disks from `grown`, so that member 3 needs a snapshot."""
    world = Members(disks=grown(), **options)
    world.start()
    return world


def messages(frames: Sequence[Wired], kind: type) -> list[Any]:
    found = [
        decode_snapshot(one.frame_type, one.body) for one in frames if is_snapshot(one.frame_type)
    ]
    return [one for one in found if type(one) is kind]


class Recorder:
    """Delivers all frames, and records those of snapshot transfers."""

    def __init__(self, world: Members) -> None:
        self.frames: list[Wired] = []
        world.pass_on = self

    def __call__(self, one: Wired) -> Sequence[Wired]:
        if is_snapshot(one.frame_type):
            self.frames.append(one)
        return [one]

    def asked(self) -> list[tuple[bytes, int, int]]:
        """Return the (archive, file, offset) of each requested chunk."""
        asks: list[Ask] = messages(self.frames, Ask)
        return [(a.archive_id, a.file_number, a.offset) for a in asks if a.size_bytes]

    def sent_bytes(self) -> int:
        return sum(len(chunk.data) for chunk in messages(self.frames, Chunk))


def deliver(world: Members, sender: int, target: int, message: Any) -> None:
    """Put a message into a member's inbox."""
    ((frame_type, _, body),) = FrameReader(64 << 20).feed(encode_snapshot(message))
    world[target].inbox.append(Wired(sender, target, frame_type, body))


def halfway(world: Members, share: float = 0.5, follower: int = 3) -> None:
    """Run until the follower has received the fraction `share` of the snapshot."""

    def is_there() -> bool:
        found = world[follower].receiving
        return found is not None and found["received_bytes"] >= share * found["size_bytes"]

    world.until(is_there)


@functools.cache
def disks_with_a_whole_log_at_2() -> dict[int, dict[str, bytes]]:
    world = Members()
    world.storage[2] = WHOLE_LOG
    world.start(1, 2)
    world.open()
    for number in range(180):
        world.put(f"key {number % 60}", [number, "." * 100])
    world.run(3)
    assert world[1].desk.store.start.index > 100
    assert world[2].desk.store.start.index == 0
    return world.disks()


def hold_in(world: Members, phase: str) -> None:
    """Run until member 3 reaches a phase of the snapshot install, and stall it there."""
    follower = world[3]
    install = follower.replica.snapshots.install
    if phase == "receiving":
        halfway(world)
        follower.desk.holds_jobs = True
        return
    world.until(lambda: install.phase == "restoring")
    if phase == "restoring":
        install._steps = itertools.repeat(0)  # a restore that never finishes
        return
    follower.desk.holds_jobs = True
    world.until(lambda: install.phase == "stopping")


def isolated(world: Members, node_id: int) -> None:
    world.pass_on = lambda one: [] if node_id in (one.sender, one.target) else [one]


def grow(world: Members, count: int) -> None:
    """Have the leader write so much that it compacts and trims."""
    before = world.leader.desk.store.compaction.index
    world.open()
    for number in range(count):
        world.put(f"more {number}", "." * 150)
    world.until(lambda: world.leader.desk.store.compaction.index > before)
    world.run(2.5)


def churn(world: Members) -> None:
    """Overwrite every key, until compaction replaces some of the snapshot's files."""
    leader = world.leader
    _, *before = leader.desk.store.snapshot.entries
    world.open()
    for number in range(150):
        world.put(f"key {number % 60}", [number, "," * 100])
    world.until(lambda: set(before) - set(leader.desk.store.snapshot.entries))


def pinned(one: OneMember) -> set[str]:
    return set(one.desk.store.snapshot._pins)


def listed(one: OneMember) -> set[str]:
    return set(file_names(one.desk.store.snapshot.entries))


def used_bytes(one: OneMember) -> int:
    return sum(map(one.files.size, one.files.contents()))
