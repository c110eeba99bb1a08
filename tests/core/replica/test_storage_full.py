"""When there is room and when there is not, who knows of it, and what is taken meanwhile."""

from __future__ import annotations

import math
from functools import partial
from typing import Any

import attrs
import pytest

from folkmoot.core.budget.disk import DiskBudget, NoRoomToCompact
from folkmoot.core.budget.memory import MemoryBudget
from folkmoot.core.budget.reserve import MEASURE_BYTES_MAX
from folkmoot.core.config import StorageConfig
from folkmoot.core.errors import RemoteProtocolError, StorageFull
from folkmoot.core.protocol.batch import COMMANDS_HEADER, Group, Kind
from folkmoot.core.protocol.client_frames import FrameType, decode_operations, encode_commands
from folkmoot.core.protocol.space_shortage import Shortage, Supply
from folkmoot.core.replica.member_frames import decode_shortage, encode_shortage
from folkmoot.core.replica.space_monitor import ANNOUNCEMENT_TTL_S, MEASURE_S, SpaceMonitor
from folkmoot.core.replica.storage_full import sift
from folkmoot.core.types import NodeId
from folkmoot.transport.frame import FrameReader
from tests.core.members import STORAGE, Members
from tests.core.replica.serving.test_backlog import Client

LEADER, OTHER = NodeId(1), NodeId(2)
SHORT = Shortage(LEADER, 900, 1000)
SHORT_OF_MEMORY = Shortage(LEADER, 900, 1000, Supply.MEMORY)


def room(reserve_bytes: int = 1000, memory_reserve_bytes: int = 0) -> SpaceMonitor:
    config = StorageConfig()
    object.__setattr__(config, "reserve_bytes", reserve_bytes)  # round numbers below the minimum
    object.__setattr__(config, "segment_bytes", 0)
    return SpaceMonitor(DiskBudget(LEADER, config), MemoryBudget(LEADER, memory_reserve_bytes))


def measure(monitor, disk_bytes, now, memory_bytes=None, coming=0):
    events = monitor.disk.observe(disk_bytes) + monitor.memory.observe(memory_bytes, coming)
    monitor.measured(now)
    return events


# here


@pytest.mark.parametrize("supply", Supply)
def test_it_is_low_below_the_reserve_and_until_it_has_a_quarter_more(supply: Supply) -> None:
    here = room(1000, 1000)
    states = []
    for free_bytes in (5000, 1000, 999, 1000, 1249, 1250, 1000, 0):
        found = (free_bytes, 5000) if supply is Supply.DISK else (5000, free_bytes)
        changed = measure(here, found[0], 0.0, found[1])
        states.append((here.shortage is not None, bool(changed)))
    assert states == [
        (False, False),
        (False, False),
        (True, True),
        (True, False),
        (True, False),
        (False, True),
        (False, False),
        (True, True),
    ]
    assert here.shortage == Shortage(LEADER, 0, 1000, supply)


def test_while_both_are_low_the_disk_is_told_and_either_keeps_commands_out() -> None:
    here = room(1000, 1000)
    assert len(measure(here, 900, 0.0, 900)) == 2
    assert here.shortage == SHORT
    measure(here, 5000, 1.0, 900)
    assert here.shortage == SHORT_OF_MEMORY
    assert here.deadline() == 1.0 + MEASURE_S
    here.take_announcement(1)
    measure(here, 5000, 2.0, 5000)
    assert here.shortage is None
    assert here.take_announcement(1), "there is room again"


def test_a_reserve_that_has_grown_takes_no_more_to_end_a_shortage() -> None:
    disk = room(1000).disk
    changes = [bool(disk.observe(free, state_bytes=8250)) for free in (8999, 9249, 9250)]
    assert disk.reserve_bytes == 9000
    assert changes == [True, False, True]


def test_without_a_reserve_nothing_is_low() -> None:
    here = room(0)
    assert measure(here, 0, 0.0, 0) == []
    assert here.shortage is None


def test_memory_of_which_the_system_does_not_say_is_not_low() -> None:
    here = room(1000, 1000)
    assert measure(here, 5000, 0.0, None) == []
    assert here.status()["memory_free_bytes"] is None


def test_the_disk_is_looked_at_once_a_second_and_after_so_many_bytes() -> None:
    here = room(1 << 30)
    assert here.is_due(0.0), "nobody knows yet"
    measure(here, 5000, 0.0)
    assert not here.is_due(MEASURE_S - 0.01)
    assert here.is_due(MEASURE_S)
    here.wrote(MEASURE_BYTES_MAX - 1, 0)
    assert not here.is_due(0.5)
    here.wrote(1, 0)
    assert here.is_due(0.5)
    measure(here, 5000, 0.5)
    assert not here.is_due(0.5)


@pytest.mark.parametrize("reserves", [(8000, 0), (0, 8000), (1 << 30, 8000)])
def test_a_small_reserve_is_not_written_away_between_two_looks(reserves: tuple[int, int]) -> None:
    here = room(*reserves)
    measure(here, 9000, 0.0)
    here.wrote(999, 0)
    assert not here.is_due(0.0)
    here.wrote(1, 0)
    assert here.is_due(0.0)


def test_only_a_disk_that_is_low_is_watched_while_nothing_happens() -> None:
    here = room()
    measure(here, 5000, 3.0)
    assert here.deadline() == math.inf
    measure(here, 10, 3.0)
    assert here.deadline() == 3.0 + MEASURE_S


def test_a_change_says_what_it_is_in_words_for_the_log() -> None:
    here = room(1000, 500)
    assert [str(change) for change in measure(here, 10, 0.0, 20)] == [
        "the disk is low: 10 bytes are free, the reserve is 1000; "
        "commands are refused while this server leads",
        "the memory is low: 20 bytes are free, the reserve is 500; "
        "commands are refused while this server leads",
    ]
    assert [str(change) for change in measure(here, 2000, 1.0, 20)] == [
        "the disk is no longer low: 2000 bytes are free, the reserve is 1000"
    ]


# among the servers


def test_a_leader_that_has_room_says_nothing() -> None:
    here = room()
    measure(here, 5000, 0.0)
    here.peer_up()
    assert not here.take_announcement(1)


def test_a_leader_tells_of_a_change_and_repeats_while_it_is_low() -> None:
    here = room()
    measure(here, 10, 0.0)
    assert here.take_announcement(1)
    assert not here.take_announcement(1), "not in every turn"
    measure(here, 10, 1.0)
    assert here.take_announcement(1), "a frame may have been lost"
    measure(here, 5000, 2.0)
    assert here.take_announcement(1), "there is room again"
    measure(here, 5000, 3.0)
    assert not here.take_announcement(1)


def test_a_new_leader_and_a_member_that_comes_up_are_reasons_to_tell() -> None:
    here = room()
    measure(here, 10, 0.0)
    here.take_announcement(1)
    assert here.take_announcement(2)
    assert not here.take_announcement(2)
    here.peer_up()
    assert here.take_announcement(2)


def test_a_follower_knows_what_its_leader_says() -> None:
    there = room()
    there.heard(3, SHORT, 10.0)
    assert there.of_leader(LEADER, 3, 10.0) == SHORT
    there.heard(3, None, 11.0)
    assert there.of_leader(LEADER, 3, 11.0) is None


def test_what_a_leader_said_lapses_so_that_a_lost_all_clear_keeps_nobody_out() -> None:
    there = room()
    there.heard(3, SHORT, 10.0)
    there.heard(3, SHORT, 11.0)
    assert there.of_leader(LEADER, 3, 11.0 + ANNOUNCEMENT_TTL_S - 0.01) == SHORT
    assert there.of_leader(LEADER, 3, 11.0 + ANNOUNCEMENT_TTL_S) is None


def test_a_leader_repeats_itself_often_enough_to_be_heard_through_losses() -> None:
    assert ANNOUNCEMENT_TTL_S >= 4 * MEASURE_S


def test_what_an_earlier_leader_said_does_not_hold_for_the_next() -> None:
    there = room()
    there.heard(3, SHORT, 10.0)
    assert there.of_leader(OTHER, 4, 10.0) is None
    assert there.of_leader(None, 4, 10.0) is None, "nobody leads: commands wait"
    assert there.of_leader(LEADER, 4, 10.0) is None, "again it, and it has not looked yet"


def test_a_word_of_an_earlier_term_that_comes_late_changes_nothing() -> None:
    there = room()
    newer = Shortage(OTHER, 5, 1000)
    there.heard(4, newer, 10.0)
    there.heard(3, None, 10.0)
    assert there.of_leader(OTHER, 4, 10.0) == newer


def test_a_word_that_comes_before_its_term_is_known_counts_from_then_on() -> None:
    there = room()
    there.heard(4, SHORT, 10.0)
    assert there.of_leader(OTHER, 3, 10.0) is None
    assert there.of_leader(LEADER, 4, 10.1) == SHORT


@pytest.mark.parametrize("shortage", [None, SHORT, SHORT_OF_MEMORY])
def test_it_travels_in_a_frame_of_its_own(shortage: Shortage | None) -> None:
    ((_, _, body),) = FrameReader(1 << 10).feed(encode_shortage(7, shortage))
    assert decode_shortage(LEADER, body) == (7, shortage)


@pytest.mark.parametrize("body", [b"", bytes(24), bytes(26)])
def test_a_frame_of_another_length_is_refused(body: bytes) -> None:
    with pytest.raises(RemoteProtocolError, match=r"ROOM: \d+ bytes, 25 are needed"):
        decode_shortage(LEADER, body)


def test_a_frame_about_an_unknown_supply_is_refused() -> None:
    with pytest.raises(RemoteProtocolError, match="ROOM: 3 is not a valid Supply"):
        decode_shortage(LEADER, bytes(8) + b"\3" + bytes(16))


# what is taken


def frame(*operations: Any) -> Group:
    payload = encode_commands(7, 5, 3, 99, list(operations))
    return Group(Kind.COMMANDS, len(operations), payload, list(operations))


def is_freeing(operation: list[Any]) -> bool:
    return str(operation[1]) == "free"


FREE, GROW = [3, "free", []], [["n", "map", 1, {}], "grow", [b"x" * 100]]
BY_NAME = [["n", "map", 1, {}], "free", [], [3, 9]]
MARKER = [0, "no_room", [1, 900, 1000, 1]]


def test_a_frame_of_which_everything_frees_is_taken_as_it_is() -> None:
    group = frame(FREE, FREE)
    assert sift(group, SHORT, is_freeing, is_new=True) is group


def test_a_frame_of_which_nothing_frees_is_refused_as_a_whole() -> None:
    assert sift(frame(GROW, GROW), SHORT, is_freeing, is_new=True) is None


@pytest.mark.parametrize(
    ("operations", "is_new", "expected"),
    [
        ([GROW, FREE, GROW], True, [MARKER, FREE, MARKER]),
        ([GROW, FREE], False, [MARKER, FREE]),
        ([GROW, GROW], False, [MARKER, MARKER]),
        ([FREE], False, [FREE]),
        ([BY_NAME, FREE], True, [[["n", "map", 0, {}], "free", [], [3, 9]], FREE]),
    ],
    ids=["mixed", "mixed and perhaps repeated", "perhaps repeated", "freeing", "by name"],
)
def test_what_cannot_be_refused_as_a_whole_keeps_its_sequences(
    operations: list[Any], is_new: bool, expected: list[Any]
) -> None:
    taken = sift(frame(*operations), SHORT, is_freeing, is_new=is_new)
    assert taken is not None
    assert (taken.kind, taken.count, taken.decoded) == (Kind.COMMANDS, len(expected), expected)
    assert COMMANDS_HEADER.unpack_from(taken.payload) == (7, 5, 3, 99)
    assert decode_operations(taken.payload) == expected


def test_a_marker_is_small_whatever_it_stands_for() -> None:
    taken = sift(frame(FREE, *[GROW] * 100), SHORT, is_freeing, is_new=True)
    assert taken is not None
    assert len(taken.payload) < 100 * 32


def test_the_message_names_the_server_its_room_its_reserve_and_what_to_do() -> None:
    text = str(StorageFull(SHORT.message()))
    for part in ("server 1", "900 bytes are free", "reserve is 1000", "storage.reserve_bytes"):
        assert part in text
    assert "free space on that disk" in text
    text = str(StorageFull(SHORT_OF_MEMORY.message()))
    for part in ("server 1", "900 more bytes of memory", "storage.memory_reserve_bytes"):
        assert part in text
    assert "disk" not in text
    assert StorageFull.applied == "no"


def test_what_was_taken_before_the_leader_ran_short_is_judged_again_when_it_is_proposed() -> None:
    """The frames that three servers had taken filled disks whose reserve was smaller than those."""
    world = Members(3, storage=attrs.evolve(STORAGE, reserve_bytes=1 << 16))
    world.start()
    world.elect()
    leader = world.leader
    other = next(one for one in world.up if one is not leader)
    client = Client(world, other.node_id)
    client.send(client.commands([["m", "map", 1, {}], "set", ["a", b"1"]]))
    world.until(lambda: client.answered == 1)
    leader.desk.free_bytes = lambda: 100  # the others have not heard of it
    leader.replica.reserves._measure_at = 0.0
    leader.replica.timer.look()
    resource = client.answers[1][0]
    client.send(client.commands([resource, "set", ["b", b"2"]], [resource, "delete", ["a"]]))
    world.until(lambda: client.answered == 3)
    assert leader.replica.multiplexer.query(0, [resource, "size", []]) == 0
    codes = [
        error[1] for _, _, _, errors in client.heard(FrameType.RESULTS) for error in errors or ()
    ]
    assert codes == ["storage_full"]


@pytest.mark.parametrize(
    ("disk", "memory", "left"), [(50_000, None, 0), (48_000, None, 1), (1 << 30, 100, 0)]
)
def test_large_commands_that_free_do_not_use_up_the_reserve(
    disk: int, memory: int | None, left: int
) -> None:
    """Reproduces servers that `list.remove(value)` stopped for good, as it filled their disks."""
    storage = attrs.evolve(STORAGE, reserve_bytes=1 << 16, memory_reserve_bytes=1 << 16)
    world = Members(3, storage=storage)
    world.start()
    leader = world.elect()
    client = Client(world, next(one for one in world.up if one is not leader).node_id)
    keys = "small", "x" * 1100
    client.send(client.commands(*([["m", "map", 1, {}], "set", [key, b"1"]] for key in keys)))
    world.until(lambda: client.answered == 2)
    leader.desk.free_bytes = lambda: disk
    leader.replica.free_memory = lambda: memory
    world.run(2 * MEASURE_S)
    resource = client.answers[1][0]
    client.send(client.commands(*([resource, "delete", [key]] for key in keys)))
    world.until(lambda: client.answered == 4)
    assert leader.replica.storage_tasks.shortage(world.now)
    assert leader.replica.multiplexer.query(0, [resource, "size", []]) == left


def test_a_disk_without_room_for_a_compaction_is_told_once_in_each_shortage() -> None:
    """Reproduces an operator who deleted keys, as the error advised, and nothing became free."""
    world = Members(1, storage=attrs.evolve(STORAGE, reserve_bytes=1 << 20))
    world.start()
    member = world.elect()
    needed = STORAGE.log_room_bytes
    low, plenty = 1 << 19, 1 << 30
    for free_bytes, warnings in ((low, 0), (10, 1), (low, 1), (10, 1), (plenty, 1), (0, 2)):
        member.desk.free_bytes = partial(int, free_bytes)
        world.run(3 * MEASURE_S)
        assert len(member.events(NoRoomToCompact)) == warnings
    text = str(member.events(NoRoomToCompact)[-1])
    assert text.startswith(f"0 bytes are free on the disk, and a compaction needs {needed}")


def test_a_disk_is_low_sooner_beside_large_records() -> None:
    world = Members(1, storage=attrs.evolve(STORAGE, reserve_bytes=1 << 16))
    world.start()
    member = world.elect()
    member.files.capacity_bytes = 1 << 20
    world.run(2 * MEASURE_S)
    assert member.replica.storage_tasks.shortage(world.now) is None
    member.desk.state_bytes = lambda: 1 << 20
    world.until(lambda: member.replica.storage_tasks.shortage(world.now))


def test_entries_that_are_still_to_be_applied_count_as_if_each_made_a_lock() -> None:
    """Small commands passed in thousands before the memory that they took was seen."""
    found = room(0, 10 << 20)
    measure(found, 1 << 40, 0.0, 20 << 20, coming=100)
    assert found.shortage is None
    measure(found, 1 << 40, 0.0, 20 << 20, coming=10_000)
    assert found.shortage is not None
    found.wrote(10, 1000)
    assert found.is_due(0.0)
