"""The past that a member keeps through compaction: how far it reaches, and when it gives way."""

import itertools
import random

import attrs
import pytest

from folkmoot.core.config import NodeConfig
from folkmoot.core.errors import StorageCorrupt, StorageError, UsageError
from folkmoot.core.replica.maintenance.rescue import PastUnavailable
from folkmoot.server.replay import Replay, cut_before
from folkmoot.server.storage.backups.live_copy import open_copy, restore_points
from folkmoot.server.storage.backups.rescue_folder import SMALL_PARTS_MAX
from folkmoot.server.storage.keyring import Key, Keyring
from tests.support.core.members import REGISTRY, STORAGE, Members, finish
from tests.support.storage.faulty_files import FaultyFiles, PowerCut

CONFIG = attrs.evolve(STORAGE, segment_bytes=16 << 10, compaction_log_bytes=12 << 10)
REACH_BYTES = 34 << 10
OLD_KEY, NEW_KEY = Key(b"o" * 32), Key(b"n" * 32)


def started(config=CONFIG, keys=()):
    world = Members(1, config)
    world.is_persistent = True
    world[1].files.keyring = Keyring(keys)
    world.start()
    world.open()
    return world


def write_and_compact(world, value="x"):
    """Return the index of a write, and the digest of the state before it."""
    replica = world.elect().replica
    index, digest = replica.multiplexer.index + 1, replica.multiplexer.digest()
    world.put(f"key {index % 3}", value)
    world.until(lambda: replica.compacting.request(index))
    return index, digest


def digest_before(world, index):
    store = open_copy(world[1].files, CONFIG, index)
    cut_before(store, index)
    replay = Replay(store, NodeConfig(), REGISTRY)
    finish(replay.restore())
    finish(replay.apply())
    return replay.state.digest()


def restart(world):
    world[1].kill()
    world.start()
    world.elect()


def refuse_links(files, name, new):
    raise StorageError("this file system has no hard links")


@pytest.mark.heavy
@pytest.mark.parametrize("value_bytes", [300, 3000])
@pytest.mark.parametrize("disk", ["plain", "encrypted", "without hard links"])
def test_the_past_reaches_back_by_the_threshold_and_is_bounded(disk, value_bytes, monkeypatch):
    if disk == "without hard links":
        monkeypatch.setattr(FaultyFiles, "link", refuse_links)
    world, writes = started(keys=[OLD_KEY] if disk == "encrypted" else []), []
    files, within_reach = world[1].files, CONFIG.compaction_log_bytes // (value_bytes + 70)
    for number in range(80):
        writes.append(write_and_compact(world, "x" * value_bytes))
        if number % 7 == 0:
            restart(world)
            index, digest = writes[-within_reach:][0]
            assert digest_before(world, index) == digest
        assert len(files.list("rescue")) <= 40
        assert sum(files.size(f"rescue/{one}") for one in files.list("rescue")) < 4 * REACH_BYTES
    status = world[1].desk.status()
    assert status["rescue_bytes"] == 0
    assert status["past_bytes"] >= REACH_BYTES
    with pytest.raises(UsageError, match="the earliest entry here is"):
        digest_before(world, writes[0][0])


@pytest.mark.heavy
@pytest.mark.parametrize("earlier_writes", [0, SMALL_PARTS_MAX], ids=["first point", "joining"])
def test_a_power_cut_during_a_compaction_loses_none_of_the_past(earlier_writes):
    for step in itertools.count(1):
        world = started()
        state, files = world[1].replica.multiplexer, world[1].files
        index, digest = state.index + 1, state.digest()
        for _ in range(earlier_writes):
            write_and_compact(world)
        files.cut_power_at = files.operations + step
        try:
            write_and_compact(world)
        except PowerCut:
            world[1].cut_power(random.Random(step))
        else:
            break
        world.start()
        world.open()
        write_and_compact(world)
        assert digest_before(world, index) == digest
    assert step > 20


def test_a_power_cut_does_not_give_a_part_its_unused_end_back():
    world = started()
    index, digest = write_and_compact(world)
    for _ in range(SMALL_PARTS_MAX):
        world[1].files.crash(random.Random(), survive=0.0)
        restart(world)
        write_and_compact(world)
    assert digest_before(world, index) == digest


@pytest.mark.parametrize("keys", [[], [OLD_KEY]], ids=["plaintext", "old key"])
def test_the_past_goes_if_it_lacks_the_current_key(keys):
    world = started(keys=keys)
    files = world[1].files
    for _ in range(3):
        write_and_compact(world, "a secret")
    old = set(files.list("rescue"))
    files.keyring = Keyring([*keys, NEW_KEY])
    restart(world)
    world.run(2.0)
    assert old
    assert not files.list("rescue")
    files.keyring = Keyring([NEW_KEY])
    index, digest = write_and_compact(world)
    assert digest_before(world, index) == digest
    assert not any(b"a secret" in data for data in files.contents().values())


def test_the_past_gives_way_before_the_disk_is_low_and_then_returns(caplog):
    world = started(attrs.evolve(CONFIG, reserve_bytes=1 << 20))
    files, disk = world[1].files, world[1].replica.space.disk
    write_and_compact(world)
    files.capacity_bytes = files._used_bytes() + disk.reserve_bytes + 4 * CONFIG.segment_bytes
    world.run(2.0)
    write_and_compact(world)
    assert disk.shortage is None
    assert not files.list("rescue")
    assert caplog.text.count("drops its oldest restore points") == 1
    files.capacity_bytes = None
    world.run(2.0)
    index, digest = write_and_compact(world)
    assert digest_before(world, index) == digest


@pytest.mark.heavy
def test_on_a_small_disk_the_past_shrinks_and_warns_once(caplog):
    world = started(attrs.evolve(CONFIG, reserve_bytes=1 << 20))
    files = world[1].files
    for _ in range(40):
        write_and_compact(world, "x" * 1000)
    points = restore_points(files)
    files.capacity_bytes = files._used_bytes() + (5 << 18) + CONFIG.log_room_bytes - 1000
    world.run(2.0)
    assert restore_points(files) == points[1:]
    files.capacity_bytes -= REACH_BYTES  # less is left than two points at the usual spacing need
    writes = [write_and_compact(world, "x" * 1000) for _ in range(20)]
    for _ in range(40):
        writes.append(write_and_compact(world, "x" * 1000))
        index, digest = writes[-2]
        assert digest_before(world, index) == digest
    assert caplog.text.count("drops its oldest restore points") == 1
    assert not world[1].events(PastUnavailable)
    files.capacity_bytes = 1 << 20
    world.run(2.0)
    assert not files.list("rescue")
    assert len(world[1].events(PastUnavailable)) == 1


def test_a_gap_that_another_release_left_ends_the_past():
    world = started()
    for world.is_persistent in (True, False, True):
        restart(world)
        start = world[1].desk.store.compaction.index
        index, digest = write_and_compact(world)
    assert restore_points(world[1].files) == [start, index]
    assert digest_before(world, index) == digest


@pytest.mark.parametrize("offset", [20, 515, 560, -1])
def test_damage_in_the_past_is_reported_and_stops_no_start(offset):
    world = started()
    index, _ = write_and_compact(world)
    files = world[1].files
    world.run(2.0)
    (part,) = (f"rescue/{name}" for name in files.list("rescue") if name.endswith(".part"))
    files.flip_bit(part, offset % files.size(part))
    restart(world)
    with pytest.raises(StorageCorrupt, match=part):
        digest_before(world, index)
