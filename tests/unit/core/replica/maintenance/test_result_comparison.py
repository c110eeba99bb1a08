"""A custom resource whose results differ between members stops serving, and no other does."""

from __future__ import annotations

import json
import math
from typing import Any

import pytest

from folkmoot.core.errors import CommandError, ConfigError, RemoteProtocolError
from folkmoot.core.protocol.codec import pack
from folkmoot.core.protocol.levels import PROGRAM
from folkmoot.core.replica.maintenance import result_comparison
from folkmoot.core.replica.maintenance.result_comparison import PATIENCE
from folkmoot.core.replica.maintenance.state_comparison import ROUND_MS
from folkmoot.core.replica.member_frames import CHECKSUMS, decode_checksums
from folkmoot.core.state.machine import Context, Machine, Registry, command
from folkmoot.core.state.machine_faults.votes import decode_findings, encode_findings
from folkmoot.core.state.resources import result_checksums
from tests.support.core.members import Members
from tests.support.core.scratch import named

pytestmark = pytest.mark.slow


def registry(choice: int) -> Registry:
    """Return one member's machine, which takes `choices[choice]` wherever it is given several."""

    class Picker(Machine):
        type_name = "picker"
        can_be_tried = True

        def __init__(self, config: Any) -> None:
            self.count = 0

        @command
        def answer(self, context: Context, choices: Any) -> Any:
            if choices[choice] == "reject":
                raise CommandError(f"not on {choice}")
            context.accept()
            assert choices[choice] != "fail"
            self.count += 1
            return choices[choice]

        @command
        def tell(self, context: Context, choices: Any) -> None:
            context.accept()
            for payload in choices[choice]:
                context.publish(context.session, "told", payload)

        def snapshot(self) -> Any:
            return self.count

        def restore(self, data: Any) -> None:
            self.count = data

    return Registry.of([Picker])


def cluster(count: int = 3) -> Members:
    world = Members(count)
    world.registries = {node_id: registry(node_id - 1) for node_id in world.members}
    return world.with_session()


def answer(*choices: Any, name: str = "a") -> list[Any]:
    return [named(name, "picker"), "answer", [list(choices)]]


def tell(*choices: Any) -> list[Any]:
    return [named("a", "picker"), "tell", [list(choices)]]


def rounds(world: Members, count: int = 1) -> None:
    for _ in range(count):
        world.run(ROUND_MS / 1000)
        world.open()
        world.run(0.5)


def broken(world: Members) -> list[list[str]]:
    states = [one.replica.multiplexer for one in world.up]
    return [sorted(one.name for one in state.directory.broken.values()) for state in states]


def spy(world: Members) -> list[tuple[int, Any, Any]]:
    """Collect the sender, range and checksums of the frames that are sent from now on."""
    sent = []

    def pass_on(one: Any) -> list[Any]:
        if one.frame_type == CHECKSUMS:
            sent.append((one.sender, *decode_checksums(one.body)))
        return [one]

    world.pass_on = pass_on
    return sent


@pytest.mark.parametrize(
    "operations",
    [
        [answer("seat-1", "seat-2", "seat-3")],
        [answer({"a": 1, "b": 2}, {"a": 2, "b": 1}, {"a": 1})],
        [answer(1, 2, 3), answer(2, 3, 1), answer(3, 1, 2)],
        [answer(None, "reject", 0.5)],
        [tell([1], [2], [])],
        [[0, "together", [2]], answer(1, 2, 3), answer(1, 1, 1, name="b")],
    ],
    ids=["results", "dicts", "swapped", "rejection", "events", "transaction"],
)
def test_without_a_majority_only_that_resource_breaks(operations: Any) -> None:
    world = cluster()
    world.do(answer(0, 0, 0), answer(0, 0, 0, name="b"))
    world.do(*operations)
    rounds(world)
    assert broken(world) == [["a"]] * 3
    (resource,) = world.leader.replica.multiplexer.directory.broken.values()
    assert "its results differed between members" in str(resource.fault)
    assert all(one.replica.findings.is_quiet for one in world.up)
    world[2].kill()
    world[2].start()
    rounds(world, 2)
    assert broken(world) == [["a"]] * 3


@pytest.mark.parametrize("odd", [1, 2, 3])
def test_a_member_that_differs_from_the_majority_stops(odd: int) -> None:
    world = cluster()
    world.do(answer(*[node_id == odd for node_id in world.members]))
    others = ", ".join(str(node_id) for node_id in world.members if node_id != odd)
    with pytest.raises(ConfigError, match=f"'a' .* other results .* than on members {others},"):
        rounds(world)
    world[odd].kill()
    rounds(world, PATIENCE + 1)
    assert broken(world) == [[], []]


def test_a_new_voter_does_not_undo_an_earlier_majority() -> None:
    world = cluster()
    odd = next(i for i in world.members if i != world.leader_id)
    world.do(answer(*[node_id == odd for node_id in world.members]))
    world.pass_on = lambda one: [] if (one.frame_type, one.target) == (CHECKSUMS, odd) else [one]
    rounds(world)
    world.join()
    world.until(lambda: len(world.leader.replica.raft.configuration.voters) == 4)
    rounds(world, PATIENCE + 1)
    assert broken(world) == [[]] * 4


def test_resources_with_different_majorities_break_instead_of_stopping_every_member() -> None:
    world = cluster()
    world.do(answer(1, 0, 0), answer(0, 1, 0, name="b"), answer(0, 0, 1, name="c"))
    rounds(world)
    assert broken(world) == [["a", "b", "c"]] * 3


def test_a_missing_voter_is_awaited_for_a_while() -> None:
    world = cluster()
    world[3].kill()
    world.do(answer(1, 2, 1))
    rounds(world)
    assert broken(world) == [[], []]
    rounds(world, PATIENCE)
    assert broken(world) == [["a"], ["a"]]


def test_a_learner_that_differs_stops_only_itself() -> None:
    world = cluster(2)
    world.registries[1] = registry(2)  # for the newcomer: the first member has started
    world.join(votes=False)
    rounds(world)
    world.do(answer(1, 1, 2))
    with pytest.raises(ConfigError, match="than on members 1, 2,"):
        rounds(world)
    world[3].kill()
    rounds(world, PATIENCE + 1)
    assert broken(world) == [[], []]


def test_order_rounding_and_the_text_of_a_rejection_are_no_difference() -> None:
    world = cluster()
    sent = spy(world)
    dicts = {"x": [1, 2], "y": 3}, {"y": 3, "x": [1, 2]}, {"y": 3, "x": [2, 1]}
    world.do(
        answer(*dicts),
        answer(*map(json.dumps, dicts)),
        answer(*map(pack, dicts)),
        answer(0.1 + 0.2 + 0.3, 0.3 + 0.2 + 0.1, 0.6),
        answer(0.0, -0.0, 0.0),
        answer("reject", "reject", "reject"),
        tell([1, dicts[0]], [dicts[1], 1], [1, dicts[2]]),
    )
    rounds(world, PATIENCE + 1)
    assert {sender for sender, _, checksums in sent if checksums} == {1, 2, 3}
    assert broken(world) == [[]] * 3


TOTALS = 20123.45, math.nextafter(20123.45, 0), 20123.45  # they differ if rounded to six digits


@pytest.mark.parametrize("totals", [TOTALS, (0.0, 5.5e-17, -1e-17)])
def test_the_last_bits_of_a_float_are_no_difference(totals: Any) -> None:
    world = cluster()
    sent = spy(world)
    texts = [json.dumps({"total": total}) for total in totals]
    world.do(answer(*totals), answer(*texts), tell(*[[total] for total in totals]))
    rounds(world, PATIENCE + 1)
    assert {sender for sender, _, checksums in sent if any(checksums.values())} == {1, 2, 3}
    world.do(answer(*[[total, seat] for seat, total in enumerate(totals)]))
    rounds(world)
    assert broken(world) == [["a"]] * 3


def test_addresses_and_versions_are_not_taken_for_floats() -> None:
    world = cluster()
    world.do(answer("10.0.0.1", "10.0.0.2", "10.0.0.3"))
    rounds(world, PATIENCE + 1)
    assert broken(world) == [["a"]] * 3


def test_floats_are_compared_only_in_rounds_that_lie_wholly_at_level_10() -> None:
    class Older(Members):
        @property
        def levels(self) -> dict[str, int]:
            return super().levels | {PROGRAM: 9}

    def compared() -> set[int]:
        sent.clear()
        rounds(world)
        return {sum(map(bool, checksums.values())) for _, _, checksums in sent if checksums}

    world = Older(3)
    world.registries = {node_id: registry(node_id - 1) for node_id in world.members}
    world.start(1, 2)  # the third member holds the level back
    sent = spy(world)
    world.open()
    operations = answer(*TOTALS), answer(1, 1, 1, name="b")
    world.do(*operations)
    assert compared() == {1}
    world.do(*operations)
    world.start(3)
    world.until(lambda: world.leader.replica.multiplexer.levels[PROGRAM] >= 10)
    world.do(*operations)
    assert compared() == {1}
    world.do(*operations)
    assert compared() == {2}


def test_restarts_snapshots_and_new_members_are_no_difference() -> None:
    world = cluster()
    sent = spy(world)

    def write(count: int) -> None:
        for number in range(count):
            world.do([0, "together", [2]], answer(*[number] * 3), answer(*["x" * 99] * 3, name="b"))

    write(3)
    away = world[next(i for i in world.members if i != world.leader_id)]
    away.kill()
    write(60)
    assert world.leader.replica.raft.log.start_index > away.replica.raft.last_index
    away.start()
    world.join()
    for node_id in (1, 2, 3, 4):
        write(2)
        world[node_id].kill()
        world[node_id].start()
        world.settle()
        write(2)
        rounds(world)
    sent.clear()
    write(2)
    rounds(world, PATIENCE + 1)
    assert len({(span, *checksums.items()) for _, span, checksums in sent if checksums}) == 1
    assert {sender for sender, _, checksums in sent if checksums} == {1, 2, 3, 4}
    assert broken(world) == [[]] * 4


def test_results_that_new_code_only_replays_are_no_difference() -> None:
    world = cluster()
    world.do(answer(1, 1, 1, "new"))
    world.settle()
    world[3].kill()
    world.registries[3] = registry(3)
    world[3].start()
    rounds(world, PATIENCE + 1)
    assert broken(world) == [[]] * 3


def test_a_fault_on_one_member_is_left_to_the_vote_on_faults() -> None:
    world = cluster(2)
    world.do(answer(0, 0), answer(1, "fail"))
    rounds(world, PATIENCE + 1)
    assert broken(world) == [[], ["a"]]


def test_a_resource_for_which_a_member_had_no_room_is_not_compared(monkeypatch: Any) -> None:
    for module in (result_checksums, result_comparison):
        monkeypatch.setattr(module, "RESOURCES_MAX", 1)
    world = cluster(2)
    world.do(answer(0, 0), answer(0, 0, name="b"))
    rounds(world)
    world.do([0, "together", [1]], answer("reject", 0))
    world.do(answer(1, 1, name="b"))
    rounds(world)
    assert ["b" in names for names in broken(world)] == [False, False]


def test_nothing_is_sent_below_level_9() -> None:
    class Older(Members):
        @property
        def levels(self) -> dict[str, int]:
            return super().levels | {PROGRAM: 8}

    world = Older(3)
    world.registries = {node_id: registry(node_id - 1) for node_id in world.members}
    world.start(1, 2)  # the third member holds the level back
    sent = spy(world)
    world.open()
    world.do(answer(1, 1, 1))
    rounds(world)
    assert (world.leader.replica.multiplexer.levels[PROGRAM], sent) == (8, [])
    world.start(3)
    world.until(lambda: world.leader.replica.multiplexer.levels[PROGRAM] >= 9)
    world.do(answer(2, 2, 2))
    rounds(world, PATIENCE + 1)
    assert {sender for sender, _, checksums in sent if checksums} == {1, 2, 3}
    assert broken(world) == [[]] * 3


def test_a_sole_server_computes_no_checksums() -> None:
    world = cluster(1)
    world.do(answer(1))
    assert not world.leader.replica.multiplexer.directory.types.checksums.sums


def test_malformed_frames_and_reports_are_refused() -> None:
    assert decode_findings(encode_findings(1, [], [], 5, [7]).payload).diverged == [7]
    for fields in ([1, [], [], 5, ["7"]], [1, [], [], 5, 7], [1, [], [], 5, [7], [8]]):
        with pytest.raises(RemoteProtocolError):
            decode_findings(pack(fields))
    for body in (b"", bytes(17)):
        with pytest.raises(RemoteProtocolError):
            decode_checksums(body)
