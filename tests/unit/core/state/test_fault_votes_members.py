"""Verdicts about machines that failed, while members come and go: they come, and are the same."""

from __future__ import annotations

from collections.abc import Collection, Iterator
from contextlib import suppress
from random import Random

import pytest

from folkmoot.core.protocol.batch import FLAG_CONFIGURATION, Batch, Group, Kind, encode_batch
from folkmoot.core.protocol.fault_record import Fault
from folkmoot.core.raft import Configuration
from folkmoot.core.raft.membership import as_of
from folkmoot.core.replica.member_frames import FORWARD
from folkmoot.core.state.apply_results import Applied, Found
from folkmoot.core.state.machine_faults import MachineFault, Outvoted
from folkmoot.core.state.machine_faults.votes import (
    REMIND,
    Findings,
    Key,
    Reports,
    decode_findings,
    encode_findings,
)
from folkmoot.core.state.resources.resource import Resource
from folkmoot.core.types import NodeId
from folkmoot.server.startup import quorums_of
from tests.support.core.members import Members
from tests.support.core.scratch import Scratch
from tests.support.raft.network import voters
from tests.support.sampling import scaled
from tests.support.state.fault_votes import (
    BAD,
    FAULT,
    NEW,
    QUORUMS,
    SOUND,
    broken,
    cluster,
    failed,
    restart,
    said,
    settle,
)

pytestmark = pytest.mark.slow


def change(world: Members, voting: Collection[int], learning: Collection[int] = ()) -> None:
    """Change to these members, and wait until that is over. Who is left out is stopped."""
    members = Configuration.bootstrap(world.configs).members
    target = Configuration(
        voters=frozenset(map(NodeId, voting)),
        learners=frozenset(map(NodeId, learning)),
        members={i: members[i] for i in map(NodeId, [*voting, *learning])},
    )
    raft = world.elect().replica.raft
    raft.change_members(target, raft.configuration.index, world.now)

    def is_over() -> bool:
        raft = world.elect().replica.raft
        present = raft.configuration
        is_there = (present.voters, present.learners) == (target.voters, target.learners)
        is_settled = not present.is_joint and raft.commit_index >= present.index
        return is_there and is_settled and raft.node_id in target.voters

    world.until(is_over)
    world.run(1.0)  # until all know that it is committed
    for member in world.up:
        if member.node_id not in target.members:
            member.kill()


def lead(world: Members, node_id: int) -> None:
    """Have leadership handed over to a member."""

    def leads() -> bool:
        raft = world.elect().replica.raft
        if raft.node_id != node_id:
            raft.transfer_leadership(NodeId(node_id), world.now)
            world.run(1.0)
        return world.leader_id == node_id

    world.until(leads)


def test_a_replacement_member_votes_on_an_open_fault() -> None:
    """Reproduces a verdict that was awaited for ever, and with it all compaction."""
    world = cluster(4)
    change(world, [1, 2, 3], [4])
    restart(world, 2, NEW)
    world[3].kill()
    world.do([BAD, "fault", ["raise"]])
    world.run(15.0)
    assert [one.replica.findings.is_open for one in world.up] == [True] * 3
    change(world, [1, 2, 4])
    with pytest.raises(MachineFault, match="this server, 2, finds that nothing failed"):
        world.run(30.0)
    restart(world, 2)
    settle(world)
    assert broken(world) == [["bad"]] * 3


def test_a_member_that_starts_heeds_the_verdict_of_those_who_voted_then() -> None:
    """Reproduces a resource that was broken on all members but one: it counted the findings with
    the voters of its start, who had not spoken.
    """
    world = cluster(5)
    lead(world, 1)
    world[4].kill()
    world[5].kill()
    world.do([BAD, "fault", ["raise"]])
    settle(world)
    world.pass_on = lambda one: [] if one.frame_type == FORWARD else [one]
    world.start(4, 5)
    world.settle()
    change(world, [1, 4, 5])
    assert {node_id for node_id, _ in said(world)} == {1, 2, 3}
    restart(world, 1, NEW)
    world.settle()
    assert not world[1].replica.findings.is_open
    world.pass_on = lambda one: [one]
    settle(world)
    assert broken(world) == [["bad"]] * 3


def test_a_member_that_starts_again_does_not_repeat_what_the_log_has(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """However long it takes to come there."""
    monkeypatch.setattr("folkmoot.core.replica.applier.APPLY_ENTRIES_PER_TURN", 1)
    world = cluster()
    world.do([BAD, "fault", ["raise"]])
    settle(world)
    for node_id in (1, 2, 3):
        restart(world, node_id)
        settle(world)
    world.run(1.0)
    assert [node_id for node_id, _ in said(world)] == [1, 2, 3]


def test_a_finding_that_the_log_has_lost_is_told_again() -> None:
    """Reproduces a member that was silent, as it had read its finding in its log at the start."""
    world = cluster()
    world.do([BAD, "fault", ["raise"]])
    cut_off = world.leader_id
    world.pass_on = lambda one: [] if cut_off in (one.sender, one.target) else [one]
    world.run(0.1)
    assert [node_id for node_id, _ in said(world)] == [cut_off]
    world[cut_off].kill()
    world.elect()
    world.pass_on = lambda one: [one]
    world.start(cut_off)
    settle(world)
    world.run(1.0)
    assert [node_id for node_id, _ in said(world)] == [1, 2, 3]


# -- what is counted -------------------------------------------------------------------------------


def test_a_verdict_stands_whoever_votes_later() -> None:
    reports = Reports()
    reports.take(Found(1, [FAULT], []), QUORUMS)
    reports.take(Found(2, [FAULT], []), QUORUMS)
    reports.take(Found(4, [SOUND], []), [{NodeId(4)}])
    assert reports.faults() == [FAULT]


def test_while_voters_change_a_majority_of_the_old_and_of_the_new_ones_is_needed() -> None:
    quorums = voters(1, 2, 3).towards(voters(3, 4, 5)).quorums
    for first, then in (((1, 2, 4), 5), ((3, 4, 5), 1)):
        reports = Reports()
        for node_id in first:
            reports.take(Found(node_id, [FAULT], []), quorums)
        assert reports.faults() == []
        reports.take(Found(then, [FAULT], []), quorums)
        assert reports.faults() == [FAULT]


def test_a_fault_report_is_repeated_until_there_is_a_verdict() -> None:
    """Who votes since then may have begun with a newer state, and not have heard of it."""
    findings = Findings(NodeId(1), 1.0, 0)
    findings.applied(failed(FAULT), {}, QUORUMS)
    for now in (0.0, REMIND, 2 * REMIND):
        group = findings.next_report(now)
        assert group is not None
        found = decode_findings(group.payload)
        assert found.faults == [FAULT]
        findings.applied(Applied(notices={Found: [found]}), {}, QUORUMS)
        assert findings.next_report(now + REMIND - 1) is None
    findings.applied(Applied(notices={Found: [Found(2, [FAULT], [])]}), {}, QUORUMS)
    assert findings.next_report(10 * REMIND) is None


def test_a_member_without_the_faulty_resource_accepts_any_verdict() -> None:
    """Reproduces a member that stopped, as it agreed with whoever spoke last."""
    findings = Findings(NodeId(1), 1.0, base=FAULT.index)
    for node_id, fault in ((2, FAULT), (1, FAULT), (3, SOUND)):
        findings.applied(Applied(notices={Found: [Found(node_id, [fault], [])]}), {}, QUORUMS)


def test_a_member_that_starts_from_a_diverged_snapshot_learns_the_verdict() -> None:
    """A low disk does not wait for a verdict: what was said before may be gone from the log."""
    first, late = Findings(NodeId(1), 1.0, 0), Findings(NodeId(3), 1.0, base=20)
    first.applied(failed(FAULT), {}, QUORUMS)
    first.applied(Applied(notices={Found: [Found(1, [FAULT], [])]}), {}, QUORUMS)
    resource = Resource(FAULT.resource_id, "bad", "scratch", 1, {}, 1, Scratch({}))
    found = Found(2, [FAULT], [])
    for speaker, expected in ((late, SOUND), (first, FAULT)):
        first.applied(Applied(notices={Found: [found]}), {}, QUORUMS)
        late.applied(Applied(notices={Found: [found]}), {resource.id: resource}, QUORUMS)
        group = speaker.next_report(0.0)
        assert group is not None
        found = decode_findings(group.payload)
        assert found.faults == [expected]
    with pytest.raises(Outvoted):
        late.applied(Applied(notices={Found: [found]}), {resource.id: resource}, QUORUMS)


# -- the same for all ------------------------------------------------------------------------------


class Story:
    """A log in which members change, and tell at random what they found."""

    def __init__(self, seed: int) -> None:
        self.draw = Random(seed)
        self.base = present = voters(1, 2, 3)
        self.batches: list[Batch] = []
        for index in range(1, 400):
            if present.is_joint:
                present = self.change(index, present.settled())
            elif self.draw.random() < 0.1:
                voting = self.draw.sample(range(1, 7), self.draw.randint(1, 5))
                present = self.change(index, present.towards(voters(*voting)))
            else:
                self.append(index, self.findings(index))

    def append(self, index: int, group: Group, flags: int = 0) -> None:
        self.batches.append(encode_batch(1, index, index, [group], flags))

    def change(self, index: int, configuration: Configuration) -> Configuration:
        group = Group(Kind.CONFIGURATION, 1, configuration.to_payload())
        self.append(index, group, FLAG_CONFIGURATION)
        return configuration

    def findings(self, index: int) -> Group:
        at = max((index - 1) // 8 * 8 - self.draw.choice([0, 8]), 0)
        error = self.draw.choice(["", "raised KeyError"])
        return encode_findings(self.draw.randint(1, 6), [Fault(at, 1, "'set'", error)])

    def configuration_at(self, index: int) -> Configuration:
        changes = [batch for batch in self.batches if batch.flags & FLAG_CONFIGURATION]
        return as_of(index, self.base, changes)

    def read_from(self, index: int) -> dict[Key, Fault]:
        """What a server comes to that starts with a snapshot up to `index`."""
        reports, quorums = Reports(), self.configuration_at(index).quorums
        for _ in reports.reading(self.batches[index:], quorums, quorums_of):
            pass
        return dict(verdicts(reports, index))

    def apply_from(self, index: int) -> dict[Key, Fault]:
        """What a server comes to that applies what is behind `index`."""
        findings = Findings(NodeId(9), 1.0, index)
        for batch in self.batches[index:]:
            found = [
                decode_findings(one.payload) for one in batch.groups if one.kind == Kind.FINDINGS
            ]
            quorums = self.configuration_at(batch.last_index).quorums
            with suppress(Outvoted):
                findings.applied(Applied(notices={Found: found}), {}, quorums)
        return dict(verdicts(findings.reports, index))


def verdicts(reports: Reports, index: int) -> Iterator[tuple[Key, Fault]]:
    """The verdicts about entries behind `index`."""
    for key, case in reports.cases.items():
        if key[0] > index and case.verdict is not None:
            yield key, case.verdict


@pytest.mark.parametrize("seed", range(scaled(2, 8)))
def test_all_that_have_read_a_log_have_the_same_verdicts(seed: int) -> None:
    """Wherever their snapshots end, and whether they read the log at the start or applied it."""
    story = Story(seed)
    everything = story.read_from(0)
    assert len(everything) > 10
    for index in range(0, 399, 19):
        expected = {key: fault for key, fault in everything.items() if key[0] > index}
        assert story.read_from(index) == expected
        assert story.apply_from(index) == expected


def test_a_pending_fault_report_is_sent_to_a_new_leader_at_once() -> None:
    """Reproduces a member that was alone by then, and took its own fault for a changed machine."""
    world = Members(3)
    world.start()
    old = world.elect()
    findings = next(one for one in world.up if one is not old).replica.findings
    findings.retry_s = 1000
    findings.could_not_save(99)
    assert findings.next_report(world.now) is not None  # and lost on its way
    old.kill()
    world.elect()
    world.run(1.0)
    assert findings.is_quiet
