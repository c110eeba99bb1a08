"""Members compare their states. That equal ones raise no alarm, each simulated run shows."""

from __future__ import annotations

from collections import Counter
from typing import Any, ClassVar

import pytest

from folkmoot.core.errors import RemoteProtocolError
from folkmoot.core.replica import state_comparison
from folkmoot.core.replica.member_frames import DIGESTS, DIGESTS_MAX, decode_digests
from folkmoot.core.replica.state_comparison import ROUND_MS, ROUNDS_KEPT, StatesDiffer
from folkmoot.core.replica.status import metrics, status
from folkmoot.core.state.machine import Context, Machine, Registry, command
from folkmoot.views.members import merge
from folkmoot.views.problems import MEASURES, State, problems_of
from tests.core.members import Members, Wired
from tests.core.scratch import named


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

    def snapshot(self) -> Any:
        self.read[id(self)] += 1
        if self.value == "raise":
            raise SystemExit
        return self.value

    def restore(self, data: Any) -> None:
        self.value = data


class NextCell(Cell):
    """The next release has another command, and another form of its state."""

    @command
    def clear(self, context: Context) -> None:
        self.value = 0

    def snapshot(self) -> Any:
        return [self.value]


def cluster(count: int = 1, third: type[Machine] = Cell) -> Members:
    Cell.read.clear()
    world = Members(3, registry=Registry.of([Cell]))
    world.registries[3] = Registry.of([third])
    world.start()
    world.open()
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
    said: Any = [(f"c{i}:1", status(world[i].replica, world.now)) for i in world.members]
    ((state, text, _),) = problems_of(merge(said[0][1]["members"], said), MEASURES)
    assert (state, text) == (State.CRITICAL, "'c0' is not the same on member 2 as on members 1, 3")
    counted = metrics(world[1].replica, world.now)
    assert counted["differing"] == 1
    assert "'c0'" not in str(counted)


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


def test_each_of_many_resources_has_its_turn() -> None:
    count = 2 * DIGESTS_MAX + 1
    world = cluster(count)
    for n in range(count):
        cell(world, 2, f"c{n}").value = "flipped"
    rounds(world)
    assert len(alarms(world)[1]) <= DIGESTS_MAX
    rounds(world, 3)
    assert len(alarms(world)[1]) == count


def test_each_has_its_turn_where_there_is_time_for_only_one(monkeypatch: Any) -> None:
    monkeypatch.setattr(state_comparison, "ROUND_WORK_S", 0.0)
    world = cluster(3)
    for n in range(3):
        cell(world, 2, f"c{n}").value = "flipped"
    rounds(world)
    assert len(alarms(world)[1]) == 1
    rounds(world, 3)
    assert len(alarms(world)[1]) == 3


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


def test_another_release_of_a_machine_is_not_compared() -> None:
    world = cluster(third=NextCell)
    cell(world, 2).value = "flipped"
    rounds(world)
    assert alarms(world) == {1: [[2]], 2: [[1]]}


def test_of_a_large_resource_only_the_size_is_read() -> None:
    world = cluster()
    for node_id in world.members:
        cell(world, node_id).size_bytes = state_comparison.STATE_BYTES_MAX + 1 + (node_id == 2)
    Cell.read.clear()
    rounds(world)
    assert alarms(world)[2] == [[1, 3]]
    assert not Cell.read


def test_one_that_turns_out_to_be_large_is_read_once() -> None:
    world = cluster()
    for node_id in world.members:
        cell(world, node_id).value = bytes(state_comparison.STATE_BYTES_MAX)
    Cell.read.clear()
    rounds(world, 3)
    assert [*Cell.read.values()] == [1, 1, 1]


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


@pytest.mark.parametrize("size_bytes", [0, 7, 9, 8 + 20 * (DIGESTS_MAX + 1)])
def test_a_frame_of_another_size_is_refused(size_bytes: int) -> None:
    with pytest.raises(RemoteProtocolError, match=f"DIGESTS: {size_bytes} bytes"):
        decode_digests(bytes(size_bytes))
