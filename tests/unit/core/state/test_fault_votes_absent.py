"""What members find of resources that some of them have not: deleted, collected, or never made."""

from __future__ import annotations

from unittest import mock

import attrs
import pytest

from folkmoot.core.errors import BadCommand
from folkmoot.core.protocol.batch import (
    FLAG_CONFIGURATION,
    FLAG_UNSETTLED,
    Group,
    Kind,
    encode_batch,
)
from folkmoot.core.protocol.client_frames import encode_commands
from folkmoot.core.state.apply_results import Applied, Found
from folkmoot.core.state.machine import Context, Registry, command
from folkmoot.core.state.machine_faults import MachineFault
from folkmoot.core.state.machine_faults.votes import (
    KEYS_MAX,
    SETTLED_MS,
    Findings,
    Reports,
    decode_findings,
)
from folkmoot.core.types import NodeId
from tests.support.core.scratch import Scratch
from tests.support.state.fault_votes import (
    BAD,
    FAULT,
    NEW,
    OLD,
    QUORUMS,
    SOUND,
    broken,
    cluster,
    failed,
    restart,
    settle,
)


class Refusing(Scratch):
    """Refuses what makes the others fail."""

    @command
    def fault(self, context: Context, how: str) -> int:
        raise BadCommand("not that")


@pytest.mark.parametrize("most_fail", [True, False])
def test_refusing_a_creation_that_faults_on_other_members_counts_as_divergence(
    most_fail: bool,
) -> None:
    """Reproduces a broken resource on some members that others never had, and nobody knew."""
    world = cluster()
    odd = next(one for one in world.up if one is not world.leader).node_id
    for node_id in (1, 2, 3):
        if (node_id == odd) is most_fail:
            restart(world, node_id, Registry.of([Refusing]))
    world.settle()
    world.do([BAD, "fault", ["raise"]])
    with pytest.raises(MachineFault, match=f"this server, {odd}, finds that"):
        world.run(20.0)
    restart(world, odd, OLD if most_fail else Registry.of([Refusing]))
    settle(world)
    assert broken(world) == [["bad"] if most_fail else []] * 3


class Harmless(Scratch):
    """Does nothing where the others fail, and is idle."""

    @command
    def fault(self, context: Context, how: str) -> None:
        pass


def test_removing_a_resource_that_is_broken_elsewhere_counts_as_divergence() -> None:
    """One frame does both, so that no member has said before what it found."""
    world = cluster()
    odd = next(one for one in world.up if one is not world.leader).node_id
    restart(world, odd, Registry.of([Harmless]))
    world.settle()
    world.do([BAD, "echo", [1, 1]])
    number = world.leader.replica.multiplexer.index
    world.do([number, "fault", ["raise"]], [0, "close", [[number]]])
    with pytest.raises(MachineFault, match=f"this server, {odd}, finds that nothing failed"):
        world.run(20.0)
    restart(world, odd, OLD)
    settle(world)
    assert broken(world) == [["bad"]] * 3


def test_a_broken_resource_that_is_deleted_at_once_is_no_difference() -> None:
    """Whether a member hears of it before or after, also when it starts again."""
    world = cluster()
    world.do([BAD, "fault", ["raise"]])
    world.do([0, "delete", [world.leader.replica.multiplexer.index]])
    settle(world)
    for node_id in (1, 2, 3):
        restart(world, node_id, NEW)
        settle(world)
    assert broken(world) == [[], [], []]


@pytest.mark.parametrize("where", ["failed here", "before the start", "told before", "nowhere"])
def test_a_fault_of_an_absent_resource_is_disputed_only_if_it_never_occurred_here(
    where: str,
) -> None:
    """Only where it failed here, too, there is nothing left that could differ."""
    base = FAULT.index if where == "before the start" else 0
    known = [(FAULT.index, FAULT.resource_id)] if where == "told before" else []
    findings = Findings(NodeId(1), 1.0, base, known)
    if where == "failed here":
        findings.applied(failed(FAULT), {}, QUORUMS)
    findings.applied(Applied(notices={Found: [Found(2, [FAULT], [])]}), {}, QUORUMS)
    group = findings.next_report(0.0)
    assert group is not None
    assert decode_findings(group.payload).faults == [SOUND if where == "nowhere" else FAULT]


def test_a_member_that_starts_again_knows_all_verdicts_in_its_log(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Reproduces a member with a mended machine that stopped at each start, as more resources had
    broken than a member remembers while it runs.
    """
    monkeypatch.setattr("folkmoot.core.state.machine_faults.votes.KEYS_MAX", 3)
    world = cluster()
    names = [f"bad {number}" for number in range(8)]
    for name in names:
        world.do([[name, "scratch", 1, {}], "fault", ["raise"]])
        settle(world)
    for node_id in (1, 2, 3):
        restart(world, node_id, NEW)
        settle(world)
        assert broken(world) == [names] * 3


def test_a_new_version_that_fails_at_old_entries_costs_no_data() -> None:
    """Reproduces a resource that was lost, as a bug came with an upgrade: what had been sound was
    applied again, failed, and was given up.
    """
    world = cluster(1)
    restart(world, 1, NEW)
    for _ in range(2):
        world.do([BAD, "fault", ["raise"]])
        world.run(3.0)
    restart(world, 1, OLD)
    with pytest.raises(MachineFault, match=r"its machine has changed\. Nothing is lost"):
        world.run(20.0)
    restart(world, 1, NEW)
    settle(world)
    assert broken(world) == [[]]


@pytest.mark.parametrize("is_applied", [False, True])
def test_a_lone_server_that_stalled_before_it_told_of_a_fault_starts_again(
    is_applied: bool,
) -> None:
    """Reproduces a server that never started again: by the time in its log it took the entry for
    one that had been applied without a fault, and its machine for changed.
    """
    world = cluster(1)
    member, client = world[1], world.session
    failing, later = (
        Group(Kind.COMMANDS, 1, encode_commands(client, sequence, 0, 0, [operation]))
        for sequence, operation in [(1, [BAD, "fault", ["raise"]]), (2, [BAD, "echo", [1, 1]])]
    )
    member.replica.router.take_forwarded(NodeId(2), [failing])
    member.turn()
    member.write()
    if is_applied:
        member.turn()
    world.now += 2.0 * SETTLED_MS / 1000
    member.replica.router.take_forwarded(NodeId(2), [later])
    with mock.patch.object(Findings, "next_report", return_value=None):
        member.turn()
    member.write()
    restart(world, 1)
    settle(world)
    assert broken(world) == [["bad"]]


def test_only_what_a_leader_proposed_when_it_was_up_to_date_settles_old_entries() -> None:
    def settled(term: int, flags: int) -> int:
        tick, reports = [Group(Kind.TICK, 1, b"")], Reports()
        log = [encode_batch(1, 1, 0, tick), encode_batch(1, 2, SETTLED_MS, tick, FLAG_UNSETTLED)]
        log.append(encode_batch(term, 3, SETTLED_MS, tick, flags))
        assert list(reports.reading(log, QUORUMS, lambda _: QUORUMS)) == log
        return reports.settled

    assert settled(1, 0) == 1
    assert settled(1, FLAG_UNSETTLED) == settled(1, FLAG_CONFIGURATION) == settled(2, 0) == 0


def test_a_fault_that_was_forgotten_here_is_not_denied() -> None:
    findings = Findings(NodeId(1), 1.0, 0)
    for index in range(17, 17 + KEYS_MAX + 1):
        findings.applied(failed(attrs.evolve(FAULT, index=index)), {}, QUORUMS)
    findings.applied(
        Applied(notices={Found: [Found(2, [FAULT], [])]}), {}, [{NodeId(1), NodeId(2)}]
    )
    assert findings.reports.cases[17, 5].votes == {2: FAULT}
