"""Members compare their states. That equal ones raise no alarm, each simulated run shows."""

from __future__ import annotations

from collections import Counter
from typing import Any, ClassVar

import pytest

from folkmoot.core.diagnostics.status import UNNAMED
from folkmoot.core.errors import RemoteProtocolError
from folkmoot.core.replica.maintenance import state_comparison
from folkmoot.core.replica.maintenance.state_comparison import (
    LISTED_MAX,
    ROUND_MS,
    ROUNDS_KEPT,
    UNREAD,
    StatesDiffer,
    _covers,
)
from folkmoot.core.replica.member_frames import DIGESTS, DIGESTS_MAX, decode_digests
from folkmoot.core.state.machine import Context, Machine, Registry, Retention, command
from folkmoot.core.types import NodeId
from folkmoot.primitives import BUILTIN_MACHINES
from folkmoot.primitives.maps.map_machine import MapMachine
from folkmoot.primitives.messaging.topic_machine import TopicMachine
from folkmoot.server.reports.members import merge
from folkmoot.server.reports.problems import MEASURES, State, problems_of
from tests.support.core.members import Members, Wired
from tests.support.core.scratch import named

pytestmark = pytest.mark.slow


class Cell(Machine):
    type_name = "cell"
    read: ClassVar[Counter[Any]] = Counter()

    def __init__(self, config: Any) -> None:
        self.value: Any = 0
        self.size_bytes = 0

    @property
    def stored_bytes(self) -> int:
        return self.size_bytes

    @command
    def put(self, context: Context, value: Any) -> None:
        self.value = value
        assert value != "break"

    def snapshot(self) -> Any:
        self.read[id(self)] += 1
        if self.value == "raise":
            raise SystemExit
        return self.value

    def restore(self, data: Any) -> None:
        self.value = data


class Unsized(Machine):
    """It does not say how large it is."""

    type_name = "unsized"
    retention = Retention.ENTRIES

    @command
    def put(self, context: Context, value: Any) -> None:
        context.retain()

    def snapshot(self) -> Any:
        return 0

    def restore_item(self, context: Any, name: str, args: Any, ordinals: Any) -> None:
        pass


def cluster(count: int = 1) -> Members:
    Cell.read.clear()
    world = Members(3, registry=Registry.of([Cell, Unsized, MapMachine])).with_session()
    world.do(*[[named(f"c{n}", "cell"), "put", [n]] for n in range(count)])
    world.run(0.5)
    return world


def cell(world: Members, node_id: int, name: str = "c0") -> Any:
    resource = world[node_id].replica.multiplexer.directory.named(name)
    assert resource is not None
    return resource.machine


def rounds(world: Members, count: int = 1) -> None:
    for _ in range(count):
        world.run(ROUND_MS / 1000)
        world.open()
        world.run(0.3)


def alarms(world: Members) -> dict[int, Any]:
    found = {one.node_id: [*one.replica.comparison.differing().values()] for one in world.up}
    return {node_id: members for node_id, members in found.items() if members}


def blamed(world: Members, *answering: int) -> str:
    said: Any = [(f"c{i}:1", world[i].replica.report.status(world.now)) for i in answering]
    problems = problems_of(merge(said[0][1]["members"], said), MEASURES)
    (text,) = (one.text for one in problems if one.state is State.CRITICAL and "same" in one.text)
    return text


def test_a_difference_is_told_once_and_ends_when_the_states_are_equal_again() -> None:
    world = cluster()
    cell(world, 2).value = "flipped"
    rounds(world, 2)
    assert alarms(world) == {1: [[2]], 2: [[1, 3]], 3: [[2]]}
    (event,) = world[1].events(StatesDiffer)
    assert "cell 'c0' (resource" in str(event)
    world.do([named("c0", "cell"), "put", ["anew"]])
    rounds(world)
    assert not alarms(world)


def test_operators_are_told_the_resource_and_the_member() -> None:
    world = cluster()
    cell(world, 2).value = "flipped"
    rounds(world)
    expected = "'c0' is not the same on member 2 as on members 1, 3"
    assert blamed(world, 1, 2, 3) == blamed(world, 1, 3) == expected
    counted = world[1].replica.report.metrics(world.now)
    assert counted["differing"] == 1
    assert "'c0'" not in str(counted)
    unnamed = [(f"c{i}:1", world[i].replica.report.status(world.now) | UNNAMED) for i in (1, 2, 3)]
    state, _, text, *_ = problems_of(merge(counted["members"], unnamed), MEASURES)[0]
    assert (state, text) == (State.CRITICAL, "resources whose state differs between members: 1")


def test_the_alarm_ends_with_the_resource_and_with_the_member() -> None:
    world = cluster(2)
    wrong = next(i for i in world.members if i != world.leader_id)
    cell(world, wrong, "c0").value = cell(world, wrong, "c1").value = "flipped"
    rounds(world)
    leader = world.leader.replica
    first, second = leader.comparison.differing()
    world.do([0, "delete", [first]])
    assert [*leader.comparison.differing()] == [second]
    seen = leader.raft.configuration.index
    world.until(lambda: leader.member_changes.remove(world.now, wrong, seen, is_forced=True))
    world.until(lambda: not leader.comparison.differing())


def flip(world: Members, count: int) -> None:
    for n in range(count):
        cell(world, 2, f"c{n}").value = "flipped"


@pytest.mark.parametrize("idle_rounds", [0, 1, 2])
def test_each_of_many_resources_has_its_turn(idle_rounds: int) -> None:
    count = 2 * DIGESTS_MAX + 1
    world = cluster(count)
    flip(world, count)
    for _ in range(6):
        world.run(idle_rounds * ROUND_MS / 1000)
        rounds(world)
    assert len(alarms(world)[1]) == count
    said: Any = world[1].replica.report.status(world.now)
    assert (said["differing"], len(said["differing_resources"])) == (count, LISTED_MAX)


def test_each_has_its_turn_where_there_is_time_for_only_one(monkeypatch: Any) -> None:
    monkeypatch.setattr(state_comparison, "ROUND_WORK_S", 0.0)
    world = cluster(3)
    flip(world, 3)
    rounds(world)
    assert len(alarms(world)[1]) == 1
    rounds(world, 5)
    assert len(alarms(world)[1]) == 3


def test_only_so_many_differences_are_remembered(monkeypatch: Any) -> None:
    monkeypatch.setattr(state_comparison, "DIFFERING_MAX", 2)
    world = cluster(3)
    flip(world, 3)
    rounds(world)
    assert alarms(world)[2] == [[1, 3]] * 2


@pytest.mark.rotating
@pytest.mark.parametrize("count", [1, 3, 100])
@pytest.mark.parametrize("share", [0.0, 0.5, 0.99])
def test_a_resource_that_one_member_lacks_is_noticed_and_no_other(count: int, share: float) -> None:
    world = cluster(count)
    resources = world[2].replica.multiplexer.directory.resources
    lost = resources.pop([*resources][int(share * count)])
    rounds(world, 4)
    assert alarms(world) == {1: [[2]], 3: [[2]]}
    assert [*world[1].replica.comparison.differing()] == [lost.id]
    assert blamed(world, 1, 3) == f"{lost.name!r} is not the same on member 2 as on members 1, 3"


@pytest.mark.parametrize("first", [0, 50])
def test_a_resource_absent_from_the_range_of_a_members_digests_is_missing(first: int) -> None:
    ids = [*range(10, 210, 2)]
    window = dict.fromkeys((ids[first:] + ids[:first])[:DIGESTS_MAX], UNREAD)
    missing = [one for one in (1, 11, 81, 111, 151, 301) if _covers(window, one)]
    assert missing == ([1, 11, 111, 151, 301] if first else [11, 81, 111])


def test_a_server_that_is_alone_reads_nothing() -> None:
    world = Members(1, registry=Registry.of([Cell])).with_session()
    world.do([named("c0", "cell"), "put", [1]])
    Cell.read.clear()
    rounds(world, 2)
    assert not Cell.read


def test_a_difference_that_has_ended_makes_room_for_another(monkeypatch: Any) -> None:
    monkeypatch.setattr(state_comparison, "DIFFERING_MAX", 1)
    world = cluster(2)
    flip(world, 1)
    rounds(world)
    world.do([named("c0", "cell"), "put", ["anew"]])
    rounds(world)
    assert not alarms(world)
    cell(world, 2, "c1").value = "flipped"
    rounds(world)
    assert alarms(world)[1] == [[2]]


def test_nothing_is_read_between_two_rounds() -> None:
    world = cluster()
    rounds(world)
    Cell.read.clear()
    for _ in range(10):
        world.open()
    assert sum(Cell.read.values()) <= 3


def test_digests_of_another_entry_say_nothing() -> None:
    world = cluster()
    rounds(world)
    comparison = world[1].replica.comparison
    comparison.on_received(NodeId(2), 1, {})
    world.pass_on = lambda one: [] if one.frame_type == DIGESTS else [one]
    rounds(world)
    assert not alarms(world)


def test_a_resource_that_is_deleted_before_the_digests_come_raises_no_alarm() -> None:
    world = cluster()
    rounds(world)
    replica = world[1].replica
    world.do([0, "delete", [*replica.multiplexer.directory.resources]])
    world.run(0.3)
    replica.comparison.on_received(NodeId(2), max(replica.comparison._own), {})
    assert not world[1].events(StatesDiffer)


@pytest.mark.parametrize("is_late", [False, True])
def test_digests_are_compared_whichever_member_comes_to_the_entry_first(is_late: bool) -> None:
    world = cluster()
    follower, held = next(i for i in world.members if i != world.leader_id), []
    cell(world, follower).value = "flipped"

    def hold(one: Wired) -> list[Wired]:
        if one.target == follower and (one.frame_type == DIGESTS) == is_late:
            held.append(one)
            return []
        return [one]

    world.run(ROUND_MS / 1000)
    world.pass_on = hold
    world.open()
    world.run(0.1)
    assert follower not in alarms(world)
    world.pass_on = lambda one: [one]
    world.wire += held
    world.run(0.5)
    assert len(alarms(world)[follower][0]) == 2


def test_a_map_is_compared_also_where_it_is_empty() -> None:
    world = cluster()
    world.do([named("m", "map"), "set", ["key", b"value"]])
    world.run(0.3)
    resource: Any = world[2].replica.multiplexer.directory.named("m")
    resource.machine = MapMachine({})
    rounds(world)
    assert alarms(world)[2] == [[1, 3]]


@pytest.mark.parametrize("kind", [MapMachine, TopicMachine])
def test_filters_make_a_resource_large(kind: Any) -> None:
    """Reproduces all servers standing still for a second, at a map with 600,000 filters."""
    machine = kind({})
    for subscriber in range(1, 3000):
        machine._subscriptions.add(subscriber, "prefix", "")
    assert machine.snapshot_bytes > state_comparison.STATE_BYTES_MAX


def test_all_built_in_machines_are_compared() -> None:
    assert all(
        kind.retention is Retention.STATE or kind.snapshot_bytes is not Machine.snapshot_bytes
        for kind in BUILTIN_MACHINES
    )


def test_broken_and_unsized_resources_are_not_hashed() -> None:
    world = cluster()
    world.do([named("u", "unsized"), "put", [1]], [named("c", "cell"), "put", ["break"]])
    rounds(world)
    *_, digests = world[1].replica.comparison._own.values()
    assert [digests[i] == UNREAD for i in sorted(digests)] == [False, True, True]


def test_a_large_resource_is_compared_only_by_size() -> None:
    world = cluster()
    for node_id in world.members:
        cell(world, node_id).size_bytes = state_comparison.STATE_BYTES_MAX + 1 + (node_id == 2)
    Cell.read.clear()
    rounds(world)
    assert alarms(world)[2] == [[1, 3]]
    assert not Cell.read


def test_equal_sizes_do_not_end_an_alarm() -> None:
    world = cluster()
    cell(world, 2).value = "flipped"
    rounds(world, 2)
    for node_id in world.members:
        cell(world, node_id).size_bytes = state_comparison.STATE_BYTES_MAX + 1
    rounds(world, 2)
    assert alarms(world)[2] == [[1, 3]]


def test_one_that_was_slow_to_read_rests_for_a_while(monkeypatch: Any) -> None:
    monkeypatch.setattr(state_comparison, "SLOW_S", 0.0)
    monkeypatch.setattr(state_comparison, "SKIP_MS", 5 * ROUND_MS)
    world = cluster()
    Cell.read.clear()
    rounds(world, 7)
    assert [*Cell.read.values()] == [2, 2, 2]


def test_a_machine_that_cannot_say_its_state_stops_no_server() -> None:
    world = cluster()
    cell(world, 2).value = "raise"
    rounds(world)
    assert not alarms(world)


def test_a_server_that_applies_an_old_log_takes_no_digests_of_it() -> None:
    world = cluster()
    rounds(world, 3 * ROUNDS_KEPT)
    assert len(world[2].replica.comparison._own) == ROUNDS_KEPT
    world[2].kill()
    Cell.read.clear()
    world.start(2)
    world.until(lambda: world[2].replica.multiplexer.index == world[1].replica.multiplexer.index)
    assert 0 < sum(Cell.read.values()) <= ROUNDS_KEPT + 1


@pytest.mark.parametrize("size_bytes", [0, 7, 9, 8 + 16 * (DIGESTS_MAX + 1)])
def test_a_frame_of_another_size_is_refused(size_bytes: int) -> None:
    with pytest.raises(RemoteProtocolError, match=f"DIGESTS: {size_bytes} bytes"):
        decode_digests(bytes(size_bytes))
