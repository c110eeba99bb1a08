"""When there is room and when there is not, who knows of it, and what is taken meanwhile."""

from __future__ import annotations

import math
from typing import Any

import attrs
import pytest

from folkmoot.core.budget.disk import NoRoomToCompact
from folkmoot.core.budget.memory import MemoryBudget
from folkmoot.core.budget.reserve import MEASURE_BYTES_MAX, ReserveChanged
from folkmoot.core.errors import RemoteProtocolError, StorageFull
from folkmoot.core.protocol.batch import COMMANDS_HEADER, Group, Kind
from folkmoot.core.protocol.client_frames import FrameType, decode_operations, encode_commands
from folkmoot.core.protocol.frame import FrameReader
from folkmoot.core.protocol.space_shortage import Shortage, SpaceReport, Supply
from folkmoot.core.replica.cluster_space import MEASURE_S, REPORT_TTL_S
from folkmoot.core.replica.member_frames import (
    SHORTAGE,
    decode_shortage,
    decode_space,
    encode_shortage,
    encode_space,
)
from folkmoot.core.replica.storage_full import sift
from folkmoot.core.types import NodeId
from tests.support.core.disks import leave_free
from tests.support.core.members import STORAGE, Members
from tests.support.replica.links import Client

LEADER, OTHER = NodeId(1), NodeId(2)
SHORT = Shortage(LEADER, 900, 1000)
SHORT_OF_MEMORY = Shortage(LEADER, 900, 1000, Supply.MEMORY)


def one_server(reserve_bytes=1 << 16, memory_reserve_bytes=1 << 16, count=1):
    storage = attrs.evolve(
        STORAGE, reserve_bytes=reserve_bytes, memory_reserve_bytes=memory_reserve_bytes
    )
    world = Members(count, storage=storage)
    world.start()
    return world, world.elect()


def measure(member, disk_bytes=1 << 30, memory_bytes=None):
    """Measure with this much free, and return the events."""
    leave_free(member, disk_bytes)
    member.replica.free_memory = lambda: memory_bytes
    member.trace.clear()
    member.replica.space.measure(member.world.now)
    return member.events(ReserveChanged)


def shortage_of(member):
    return member.replica.space.cluster.shortage(member.world.now)


# here


@pytest.mark.parametrize("supply", Supply)
def test_a_shortage_begins_below_the_reserve_and_ends_a_quarter_above_it(supply: Supply) -> None:
    _, member = one_server(100_000, 100_000)
    states = []
    for free_bytes in (500_000, 100_000, 99_999, 100_000, 124_999, 125_000, 100_000, 0):
        found = (free_bytes, 500_000) if supply is Supply.DISK else (500_000, free_bytes)
        changed = measure(member, *found)
        states.append((shortage_of(member) is not None, bool(changed)))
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
    assert shortage_of(member) == Shortage(LEADER, 0, 100_000, supply)


def test_while_both_are_low_the_disk_is_told_and_either_keeps_commands_out() -> None:
    _, member = one_server()
    assert len(measure(member, 900, 900)) == 2
    assert shortage_of(member).supply is Supply.DISK
    measure(member, memory_bytes=900)
    assert shortage_of(member).supply is Supply.MEMORY
    measure(member, memory_bytes=1 << 30)
    assert shortage_of(member) is None


def test_without_a_reserve_no_memory_is_too_little() -> None:
    _, member = one_server(0, 0)
    assert measure(member, memory_bytes=0) == []


def test_memory_of_which_the_system_does_not_say_is_not_low() -> None:
    _, member = one_server()
    assert measure(member) == []
    assert member.replica.space.status()["memory_free_bytes"] is None


@pytest.mark.parametrize(
    ("reserves", "interval_bytes"),
    [((0, 0), MEASURE_BYTES_MAX), ((80_000, 0), 10_000), ((1 << 28, 80_000), 10_000)],
)
def test_space_is_measured_once_a_second_and_after_so_many_bytes(reserves, interval_bytes) -> None:
    world, member = one_server(*reserves)
    member.desk.usage = lambda: attrs.evolve(member.desk.store.usage(), allocated_bytes=1 << 30)
    space, now = member.replica.space, world.now
    measure(member)
    space.admit_proposal(interval_bytes - 200, 1, 0, now + 0.5)
    assert space.measure_at == now + MEASURE_S
    space.admit_proposal(200, 1, 0, now + 0.5)
    assert space.measure_at == now + 0.5 + MEASURE_S


def test_only_a_disk_that_is_low_is_watched_while_nothing_happens() -> None:
    world, member = one_server()
    measure(member)
    assert member.replica.storage_tasks.deadline(world.now) == math.inf
    measure(member, 10)
    assert member.replica.storage_tasks.deadline(world.now) == world.now + MEASURE_S


def test_a_change_says_what_it_is_in_words_for_the_log() -> None:
    _, member = one_server(100_000, 500)
    assert [str(change) for change in measure(member, 10, 20)] == [
        "the disk is low: 10 bytes are free, the reserve is 100000; "
        "new data is refused while writes need this server",
        "the memory is low: 20 bytes are free, the reserve is 500; "
        "new data is refused while this server leads",
    ]
    assert [str(change) for change in measure(member, 200_000, 20)] == [
        "the disk is no longer low: 200000 bytes are free, the reserve is 100000"
    ]


# among the servers


def announcements(world, seconds):
    """Run, and return what the leader announced to member 2."""
    frames = []
    world.pass_on = lambda one: frames.append(one) or [one]
    world.run(seconds)
    bodies = [one.body for one in frames if (one.frame_type, one.target) == (SHORTAGE, 2)]
    return [decode_shortage(LEADER, body)[1] is not None for body in bodies]


def test_a_leader_announces_a_change_and_repeats_it_only_while_it_is_short() -> None:
    world, leader = one_server(count=3)
    assert announcements(world, 3) == []
    measure(leader, memory_bytes=10)
    assert announcements(world, 2.7) == [True] * 3, "a frame may have been lost"
    assert shortage_of(world[2]) == shortage_of(leader)
    measure(leader, memory_bytes=1 << 30)
    assert announcements(world, 3) == [False]
    assert shortage_of(world[2]) is None


def test_a_leaders_shortage_report_expires_unless_it_is_repeated() -> None:
    world, _ = one_server(count=3)
    there, term = world[2].replica.space.cluster, world[2].replica.raft.term
    there.heard_shortage(LEADER, term, SHORT, 10.0)
    there.heard_shortage(LEADER, term, SHORT, 11.0)
    assert there.shortage(11.0 + REPORT_TTL_S - 0.01) == SHORT
    assert there.shortage(11.0 + REPORT_TTL_S) is None
    assert REPORT_TTL_S >= 4 * MEASURE_S


def test_an_announcement_counts_only_while_its_sender_leads_in_that_term() -> None:
    world, _ = one_server(count=3)
    there, state = world[3].replica.space.cluster, world[3].replica.raft.state
    there.heard_shortage(LEADER, 4, SHORT, 10.0)
    there.heard_shortage(OTHER, 3, None, 10.0)  # late
    found = []
    for state.leader, state.term in ((OTHER, 3), (LEADER, 4), (None, 5), (OTHER, 5), (LEADER, 5)):
        found.append(there.shortage(10.0))
    assert found == [None, SHORT, None, None, None]


@pytest.mark.parametrize("shortage", [None, Shortage(OTHER, 5, 9, Supply.DISK, True, 70)])
def test_a_report_survives_its_frame(shortage) -> None:
    ((_, _, body),) = FrameReader(1 << 10).feed(encode_space(SpaceReport(OTHER, -3, 5, shortage)))
    assert attrs.astuple(decode_space(OTHER, body)) == attrs.astuple(
        SpaceReport(OTHER, -3, 5, shortage)
    )
    with pytest.raises(RemoteProtocolError, match="SPACE: 33 bytes, 34 are needed"):
        decode_space(OTHER, body[1:])


@pytest.mark.parametrize("shortage", [None, SHORT, SHORT_OF_MEMORY])
def test_a_shortage_is_unchanged_by_encoding_and_decoding(shortage: Shortage | None) -> None:
    ((_, _, body),) = FrameReader(1 << 10).feed(encode_shortage(7, shortage))
    assert decode_shortage(LEADER, body) == (7, shortage)


@pytest.mark.parametrize("body", [b"", bytes(24), bytes(26)])
def test_a_frame_of_another_length_is_refused(body: bytes) -> None:
    with pytest.raises(RemoteProtocolError, match=r"SHORTAGE: \d+ bytes, 25 are needed"):
        decode_shortage(LEADER, body)


def test_a_frame_about_an_unknown_supply_is_refused() -> None:
    with pytest.raises(RemoteProtocolError, match="SHORTAGE: 3 is not a valid Supply"):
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
def test_a_partly_refused_frame_keeps_its_sequence_numbers(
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


def test_the_leader_checks_forwarded_commands_for_disk_space_again() -> None:
    """The frames that three servers had taken filled disks whose reserve was smaller than those."""
    world = Members(3, storage=attrs.evolve(STORAGE, reserve_bytes=1 << 16)).with_leader()
    leader = world.leader
    other = next(one for one in world.up if one is not leader)
    client = Client(world, other.node_id)
    client.send(client.commands([["m", "map", 1, {}], "set", ["a", b"1"]]))
    world.until(lambda: client.answered == 1)
    world.pass_on = lambda one: [] if one.frame_type == SHORTAGE else [one]
    for member in world.up:
        measure(member, 50_000)
    resource = client.answers[1][0]
    client.send(client.commands([resource, "set", ["b", b"2"]], [resource, "delete", ["a"]]))
    world.until(lambda: client.answered == 3)
    assert leader.replica.multiplexer.query(0, [resource, "size", []]) == 0
    codes = [
        error[1] for _, _, _, errors in client.heard(FrameType.RESULTS) for error in errors or ()
    ]
    assert codes == ["storage_full"]


@pytest.mark.parametrize(
    ("disk", "memory", "left"), [(50_000, None, 0), (12_000, None, 1), (1 << 30, 100, 0)]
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
    for member in world.up:
        leave_free(member, disk)
    leader.replica.free_memory = lambda: memory
    world.run(2 * MEASURE_S)
    resource = client.answers[1][0]
    client.send(client.commands(*([resource, "delete", [key]] for key in keys)))
    world.until(lambda: client.answered == 4)
    assert leader.replica.space.cluster.shortage(world.now)
    assert leader.replica.multiplexer.query(0, [resource, "size", []]) == left


def test_a_disk_without_room_for_a_compaction_is_told_once_in_each_shortage() -> None:
    """Reproduces an operator who deleted keys, as the error advised, and nothing became free."""
    world = Members(1, storage=attrs.evolve(STORAGE, reserve_bytes=1 << 20))
    world.start()
    member = world.elect()
    needed = STORAGE.log_room_bytes
    low, plenty = 1 << 19, 1 << 30
    for free_bytes, warnings in ((low, 0), (10, 1), (low, 1), (10, 1), (plenty, 1), (0, 2)):
        leave_free(member, free_bytes)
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
    assert member.replica.space.cluster.shortage(world.now) is None
    member.desk.usage = lambda: attrs.evolve(member.desk.store.usage(), state_bytes=1 << 20)
    world.until(lambda: member.replica.space.cluster.shortage(world.now))


def test_entries_that_are_still_to_be_applied_count_as_if_each_made_a_lock() -> None:
    """Small commands passed in thousands before the memory that they took was seen."""
    budget = MemoryBudget(LEADER, 10 << 20)
    budget.observe(20 << 20, unapplied=100)
    assert budget.shortage is None
    budget.observe(20 << 20, unapplied=10_000)
    assert budget.shortage is not None
    world, member = one_server(0, 10 << 20)
    member.replica.space.admit_proposal(10, 1, 1000, world.now + 0.5)
    assert member.replica.space.measure_at == world.now + 0.5 + MEASURE_S


def test_low_memory_rejects_writes_but_allows_deletes():
    world, member = one_server()
    client = Client(world)
    client.send(client.commands([["m", "map", 1, {}], "set", ["a", b"1"]]))
    world.until(lambda: client.answered == 1)
    resource = client.answers[1][0]
    measure(member, memory_bytes=900)
    client.send(client.commands([resource, "set", ["b", b"2"]], [resource, "delete", ["a"]]))
    world.until(lambda: client.answered == 3)
    errors = [error for *_, errors in client.heard(FrameType.RESULTS) for error in errors or ()]
    assert [error[:2] for error in errors] == [[0, "storage_full"]]
    assert member.replica.multiplexer.query(0, [resource, "size", []]) == 0
