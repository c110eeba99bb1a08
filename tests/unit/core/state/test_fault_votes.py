"""Members tell one another in the log where machines failed, and none goes its own way."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

import attrs
import pytest

from folkmoot.core.errors import ConfigError, RemoteProtocolError
from folkmoot.core.protocol.codec import pack
from folkmoot.core.protocol.fault_record import Fault
from folkmoot.core.replica.member_frames import FORWARD
from folkmoot.core.state.apply_results import Applied, Found
from folkmoot.core.state.machine import Registry
from folkmoot.core.state.machine_faults import MachineFault, NotSaved, ResourceFailed
from folkmoot.core.state.machine_faults.votes import (
    FAULTS_MAX,
    KEYS_MAX,
    Findings,
    Reports,
    decode_findings,
    encode_findings,
)
from folkmoot.core.types import NodeId
from tests.support.core.disks import leave_free
from tests.support.core.members import STORAGE, Members
from tests.support.core.scratch import Other, Scratch
from tests.support.state.fault_votes import (
    BAD,
    FAULT,
    NEW,
    OLD,
    QUORUMS,
    SOUND,
    Mended,
    broken,
    cluster,
    failed,
    restart,
    said,
    settle,
)


class Unsaved(Mended):
    """Cannot say what its state is while its total is odd."""

    def snapshot(self) -> Any:
        return self.total if self.total % 2 == 0 else {1}


class Calm(Mended):
    def on_deadline(self, context: Any, key: str) -> None:
        self.total += 1


@pytest.mark.parametrize("count", [1, 3])
def test_each_member_says_once_what_it_found(count: int) -> None:
    world = cluster(count)
    world.do([BAD, "fault", ["raise"]])
    index = world.leader.replica.multiplexer.index
    settle(world)
    world.run(5.0)
    assert said(world) == [(n, [(index, "raised KeyError")]) for n in range(1, count + 1)]
    assert broken(world) == [["bad"]] * count
    assert all(len(one.events(ResourceFailed)) == 1 for one in world.up)
    assert not any(one.replica.counts.stalls for one in world.up), "a turn was due in the past"


def test_a_fault_costs_nothing_once_all_have_said_what_they_found() -> None:
    """Each later turn asked the findings, until the server was started again."""
    world = cluster()
    world.do([BAD, "fault", ["raise"]])
    assert not world.leader.replica.findings.is_quiet
    settle(world)
    assert all(one.replica.findings.is_quiet for one in world.up)
    assert not any(one.replica.compacting.is_held for one in world.up)


def test_installing_a_snapshot_ends_the_wait_for_verdicts_on_older_faults() -> None:
    findings = Findings(NodeId(1), 1.0, 0)
    findings.applied(failed(FAULT), {}, QUORUMS)
    findings.applied(Applied(notices={Found: [Found(1, [FAULT], [])]}), {}, QUORUMS)
    assert not findings.is_quiet
    findings.begin_from(FAULT.index)
    assert findings.is_quiet


def test_members_that_start_again_with_a_mended_machine_come_to_the_same_state() -> None:
    world = cluster()
    world.do([BAD, "add", [5]], [BAD, "fault", ["raise"]], [BAD, "add", [1]])
    settle(world)
    for node_id in (1, 2, 3):
        restart(world, node_id, NEW)
        settle(world)
    assert broken(world) == [["bad"]] * 3
    world.do([["good", "scratch", 1, {}], "fault", ["raise"]])
    settle(world)
    assert broken(world) == [["bad"]] * 3


def test_a_member_that_was_away_finds_the_same() -> None:
    world = cluster()
    away = next(one for one in world.up if one is not world.leader).node_id
    world[away].kill()
    world.do([BAD, "fault", ["raise"]])
    settle(world)
    world.start(away)
    settle(world)
    assert broken(world) == [["bad"]] * 3


def test_a_member_that_was_away_and_comes_back_with_a_mended_machine_stops_once() -> None:
    world = cluster()
    away = next(one for one in world.up if one is not world.leader).node_id
    world[away].kill()
    world.do([BAD, "fault", ["raise"]])
    settle(world)
    world.registries[away] = NEW
    world.start(away)
    text = rf"this server, {away}, finds that nothing failed at entry \d+; a majority .* 'fault'"
    with pytest.raises(MachineFault, match=text):
        world.run(20.0)
    restart(world, away)
    settle(world)
    assert broken(world) == [["bad"]] * 3


@pytest.mark.parametrize("leads", [False, True])
def test_the_one_member_whose_machine_fails_stops_and_the_others_go_on(leads: bool) -> None:
    world = cluster()
    odd = next(one for one in world.up if (one is world.leader) is leads).node_id
    for node_id in {1, 2, 3} - {odd}:
        restart(world, node_id, NEW)
    world.until(
        lambda: (world.leader_id and (world.leader_id == odd) is leads) or _lead(world, odd, leads)
    )
    world.do([BAD, "fault", ["raise"]])
    with pytest.raises(MachineFault, match="a majority of the members finds that nothing failed"):
        world.run(20.0)
    world[odd].kill()
    world.do([BAD, "add", [1]])
    world.settle()
    assert broken(world) == [[], []]
    for _ in range(2):  # it stops again until it has the others' version
        world.start(odd)
        with pytest.raises(MachineFault):
            world.run(20.0)
        world[odd].kill()
    world.registries[odd] = NEW
    world.start(odd)
    settle(world)
    assert broken(world) == [[], [], []]


def _lead(world: Members, odd: int, leads: bool) -> bool:
    """Have leadership handed over, if it is not where the test wants it."""
    target = odd if leads else next(n for n in (1, 2, 3) if n != odd)
    if world.leader_id and world.leader.replica.raft.is_leader_ready:
        world.leader.replica.raft.transfer_leadership(NodeId(target), world.now)
    return False


class Strict(Scratch):
    """Does not take the configuration that the others take."""

    def __init__(self, config: Mapping[str, Any]) -> None:
        super().__init__(config)
        if config:
            raise ConfigError("a strict one has no settings")


def test_members_whose_machines_take_other_configurations_notice_it() -> None:
    """Reproduces a resource that existed on two members of three, and nobody knew."""
    world = cluster()
    odd = next(one for one in world.up if one is not world.leader).node_id
    restart(world, odd, Registry.of([Strict]))
    world.settle()
    world.do([["new", "scratch", 1, {"start": 1}], "add", [1]])
    with pytest.raises(MachineFault, match="a majority of the members finds that nothing failed"):
        world.run(20.0)
    restart(world, odd, OLD)
    settle(world)
    assert broken(world) == [[], [], []]


def test_a_resource_whose_constructor_failed_stays_broken_after_a_fix() -> None:
    world = Members(3, registry=Registry.of([Strict])).with_session()
    world.do([["new", "scratch", 1, {"start": 1}], "add", [1]])
    settle(world)
    for node_id in (1, 2, 3):
        restart(world, node_id, OLD)
        settle(world)
    assert broken(world) == [["new"]] * 3


def test_a_leader_that_dies_with_its_finding_unsaid_does_no_harm() -> None:
    world = cluster()
    world.do([BAD, "fault", ["raise"]])
    old = world.leader
    assert said(world) == []
    old.kill()
    settle(world)
    old.start()
    settle(world)
    assert broken(world) == [["bad"]] * 3
    assert [node_id for node_id, _ in said(world)] == [1, 2, 3]


def test_a_fault_that_is_fixed_everywhere_before_any_report_breaks_nothing() -> None:
    world = cluster()
    world.do([BAD, "fault", ["raise"]])
    assert said(world) == []
    for node_id in (1, 2, 3):
        world[node_id].kill()
        world.registries[node_id] = NEW
    world.start()
    settle(world)
    assert broken(world) == [[], [], []]


def test_two_verdicts_at_one_entry_and_one_at_another() -> None:
    world = cluster()
    for name in ("one", "two"):
        world.do([[name, "scratch", 1, {}], "later", ["fault", 5000]])
    world.do([["three", "scratch", 1, {}], "fault", ["raise"]])
    world.run(6.0)
    settle(world)
    assert broken(world) == [["three", "one", "two"]] * 3
    assert [len(faults) for _, faults in said(world)] == [1, 2] * 3, "two broke at one entry"
    for node_id in (1, 2, 3):
        restart(world, node_id, Registry.of([Calm]))
        settle(world)
    assert broken(world) == [["three", "one", "two"]] * 3


@pytest.mark.heavy
def test_no_state_is_compacted_that_may_be_nobody_elses() -> None:
    """Or a member that was wrong would have nothing right to start from."""
    world = cluster()
    world.pass_on = lambda one: [] if one.frame_type == FORWARD else [one]  # nobody is heard
    world.do([BAD, "fault", ["raise"]])
    member = world.leader
    write = [["good", "scratch", 1, {}], "echo", [bytes(1000), 1]]
    for _ in range(40):
        world.do(write)
    assert member.replica.findings.is_open
    assert member.replica.multiplexer.freezing is None
    assert member.replica.compacting.index == 0
    world.pass_on = lambda one: [one]
    settle(world)
    for _ in range(40):
        world.do(write)
    world.until(lambda: all(one.replica.compacting.index for one in world.up))
    for node_id in (1, 2, 3):
        restart(world, node_id, NEW)
        settle(world)
    assert broken(world) == [["bad"]] * 3


WRITE = [["good", "other", 1, {}], "echo", [bytes(1000), 1]]


def test_a_machine_that_cannot_say_its_state_breaks_on_all_members_at_one_entry() -> None:
    """It stopped each server at its next compaction."""
    world = Members(3, registry=Registry.of([Unsaved, Other])).with_session()
    world.do([BAD, "add", [1]])
    while not all(broken(world)):
        world.do(WRITE)
    settle(world)
    found = {one.events(ResourceFailed)[0].fault.call for one in world.up}
    assert found == {"snapshot()"}
    assert any(one.events(NotSaved) for one in world.up)
    while not all(one.replica.compacting.index for one in world.up):
        world.do(WRITE)
    for node_id in (1, 2, 3):
        restart(world, node_id)
        settle(world)
    assert broken(world) == [["bad"]] * 3


def test_a_machine_that_cannot_say_its_state_is_not_asked_again_at_once_on_a_low_disk() -> None:
    """The server froze its state again in every turn, without end, until all had looked at it."""
    storage = attrs.evolve(STORAGE, reserve_bytes=1 << 30)
    world = Members(3, storage, registry=Registry.of([Unsaved, Other]))
    for member in world.members.values():
        member.files.capacity_bytes = 1 << 30
    world.start()
    world.open()
    world.do([BAD, "add", [1]])
    world.pass_on = lambda one: [] if one.frame_type == FORWARD else [one]  # nobody hears of it
    follower = next(one for one in world.up if one is not world.leader)
    follower.replica.compacting.request(follower.replica.multiplexer.index)  # as a backup does
    world.run(5.0)
    assert len(follower.events(NotSaved)) == 1
    world.pass_on = lambda one: [one]
    settle(world)
    assert broken(world) == [["bad"]] * 3


def test_a_full_disk_does_not_repeat_a_failed_freeze_at_the_same_index():
    world = Members(
        3, attrs.evolve(STORAGE, reserve_bytes=1 << 20), registry=Registry.of([Unsaved, Other])
    )
    world.start()
    world.open()
    follower = next(one for one in world.up if one is not world.leader)
    world.pass_on = lambda one: [] if one.frame_type == FORWARD else [one]
    world.do([BAD, "add", [1]])
    world.until(world.are_equal)
    follower.replica.compacting.request(follower.replica.multiplexer.index)
    follower.replica.timer.request()
    world.until(lambda: follower.events(NotSaved))
    leave_free(follower, STORAGE.log_room_bytes)
    world.run(3)
    assert len(follower.events(NotSaved)) == 1


def test_a_low_disk_retries_a_failed_freeze_as_its_log_grows():
    """A lagging member receives its own report only after a backlog that may fill its disk."""
    storage = attrs.evolve(STORAGE, compaction_log_bytes=1 << 20)
    world = Members(3, storage, registry=Registry.of([Unsaved, Other])).with_session()
    follower = next(one for one in world.up if one is not world.leader)
    follower.files.capacity_bytes = 1 << 30
    world.storage[follower.node_id] = attrs.evolve(STORAGE, reserve_bytes=1 << 30)
    restart(world, follower.node_id)
    world.pass_on = lambda one: [] if one.frame_type == FORWARD else [one]
    world.do([BAD, "add", [1]])
    while not follower.events(NotSaved):
        world.do(WRITE)
    before = follower.replica.compacting.index
    for _ in range(30):
        world.do(WRITE)
    assert 2 <= len(follower.events(NotSaved)) <= 5, "one attempt per 8 KiB of log"
    world.do([BAD, "add", [1]])
    for _ in range(15):
        world.do(WRITE)
    assert follower.replica.compacting.index > before


# -- what is said ---------------------------------------------------------------------------------


def test_a_majority_of_the_voters_that_found_the_same_is_a_verdict() -> None:
    reports = Reports()
    for node_id, fault, verdict in (
        (9, FAULT, None),
        (1, SOUND, None),
        (1, FAULT, None),
        (1, FAULT, None),
        (2, SOUND, None),
        (3, FAULT, FAULT),
        (1, SOUND, FAULT),
    ):
        reports.take(Found(node_id, [fault], []), QUORUMS)
        assert reports.cases[17, 5].verdict == verdict
    assert reports.faults() == [FAULT]


def test_half_of_the_voters_are_no_majority() -> None:
    reports = Reports()
    for node_id in (1, 2):
        reports.take(Found(node_id, [FAULT], []), [QUORUMS[0] | {NodeId(4)}])
    assert reports.faults() == []


def test_a_verdict_is_awaited_only_while_there_can_be_one() -> None:
    """Or a member whose cluster cannot agree would never compact again."""
    findings = Findings(NodeId(1), 1.0, 0)
    findings.applied(failed(FAULT), {}, QUORUMS)
    for node_id, error in ((2, "raised ValueError"), (3, "raised TypeError")):
        assert findings.is_open
        other = attrs.evolve(FAULT, error=error)
        findings.applied(Applied(notices={Found: [Found(node_id, [other], [])]}), {}, QUORUMS)
    assert findings.is_open, "it has not said itself what it found"
    findings.applied(Applied(notices={Found: [Found(1, [FAULT], [])]}), {}, QUORUMS)
    assert not findings.is_open


def test_only_marked_faults_in_the_snapshot_await_a_verdict() -> None:
    for fault, is_open in ((FAULT, False), (FAULT.marked(), True)):
        findings = Findings(NodeId(1), 1.0, base=FAULT.index)
        findings.applied(failed(fault), {}, QUORUMS)
        assert findings.is_open is is_open


def test_a_low_disk_does_not_wait_for_a_verdict() -> None:
    findings = Findings(NodeId(1), 1.0, 0)
    findings.applied(Applied(notices={Found: [Found(2, [FAULT], [])]}), {}, QUORUMS)
    assert findings.forbids_freeze(is_disk_low=False)
    assert not findings.forbids_freeze(is_disk_low=True)
    findings.could_not_save(5)
    assert findings.forbids_freeze(is_disk_low=True), "the next freeze would fail like the last"


def test_the_number_of_remembered_verdicts_is_bounded() -> None:
    findings = Findings(NodeId(1), 1.0, 0)
    faults = [Fault(index, 5, "", "") for index in range(KEYS_MAX + 5)]
    findings.applied(Applied(notices={Found: [Found(1, faults, [])]}), {}, QUORUMS)
    assert len(findings.reports.cases) == KEYS_MAX + 5, "they await a verdict"
    findings.applied(Applied(notices={Found: [Found(2, faults, [])]}), {}, QUORUMS)
    assert next(iter(findings.reports.cases)) == (5, 5)
    assert len(findings.reports.cases) == KEYS_MAX


def test_a_fault_report_that_is_in_the_log_is_not_repeated() -> None:
    findings = Findings(NodeId(1), 1.0, 0)
    findings.applied(failed(FAULT), {}, QUORUMS)
    assert findings.next_report(now=0.0) is not None
    findings.applied(Applied(notices={Found: [Found(1, [FAULT], [])]}), {}, QUORUMS)
    assert findings.next_report(now=1.0) is None


def test_many_faults_at_once_are_told_at_once() -> None:
    """Reproduces members that differed after a mend: of 1,100 faults the log had 32 a second."""
    findings = Findings(NodeId(1), 1.0, 0)
    faults = [attrs.evolve(FAULT, index=index) for index in range(KEYS_MAX + 76)]
    findings.applied(
        Applied(notices={ResourceFailed: [ResourceFailed("bad", one, None) for one in faults]}),
        {},
        QUORUMS,
    )
    told = []
    while (group := findings.next_report(now=1.0)) is not None:
        told += decode_findings(group.payload).faults
    assert told == faults
    assert findings.deadline() == 2.0
    group = findings.next_report(now=2.0)
    assert group is not None
    assert decode_findings(group.payload).faults == faults[:FAULTS_MAX], "until the log has them"


def test_fault_reports_are_split_into_entries_of_bounded_size() -> None:
    count = FAULTS_MAX + 5
    findings = Findings(NodeId(1), 1.0, 0)
    faults = [Fault(index, 5, "'set'", "raised KeyError") for index in range(1, count + 1)]
    findings.applied(Applied(notices={Found: [Found(2, faults, [])]}), {}, QUORUMS)
    for resource_id in range(count):
        findings.could_not_save(resource_id)
    told = []
    for now in (0.0, 2.0):
        group = findings.next_report(now)
        assert group is not None
        said = decode_findings(group.payload)
        told.append((len(said.faults), len(said.unsaved)))
        findings.applied(Applied(notices={Found: [said]}), {}, [{NodeId(1), NodeId(3)}])
    assert told == [(FAULTS_MAX, FAULTS_MAX), (5, 5)]
    assert findings.next_report(4.0) is None


@pytest.mark.parametrize(
    "fields", [1, [1], [1, 2], ["a", []], [1, [[1, 2, "a"]]], [1, [[1, 2, 3, "a"]]]]
)
def test_findings_that_are_none_are_refused(fields: Any) -> None:
    with pytest.raises(RemoteProtocolError, match="FINDINGS is"):
        decode_findings(pack(fields))
    assert decode_findings(encode_findings(1, [FAULT], [5]).payload) == Found(1, [FAULT], [5])
