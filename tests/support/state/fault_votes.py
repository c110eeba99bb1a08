"""Clusters in which a state machine fails on some of the members."""

from __future__ import annotations

from folkmoot.core.protocol.batch import Kind
from folkmoot.core.protocol.fault_record import Fault
from folkmoot.core.state.apply_results import Applied
from folkmoot.core.state.machine import Context, Registry, command
from folkmoot.core.state.machine_faults import ResourceFailed
from folkmoot.core.state.machine_faults.votes import decode_findings
from folkmoot.core.types import NodeId
from tests.support.core.members import Members
from tests.support.core.scratch import Scratch


class Mended(Scratch):
    """A fixed `Scratch`, whose `fault` command increments the total instead of failing."""

    @command
    def fault(self, context: Context, how: str) -> int:
        self.total += 1
        return self.total


OLD, NEW = Registry.of([Scratch]), Registry.of([Mended])
BAD = ["bad", "scratch", 1, {}]


def cluster(count: int = 3) -> Members:
    return Members(count, registry=OLD).with_session()


def broken(world: Members) -> list[list[str]]:
    """Which resources are broken, on each member that is up."""
    directories = [one.replica.multiplexer.directory for one in world.up]
    return [[resource.name for resource in one.broken.values()] for one in directories]


def said(world: Members) -> list[tuple[int, list[tuple[int, str]]]]:
    """Return the fault reports in the leader's log, as (node ID, [(index, error), ...])."""
    found = [
        decode_findings(group.payload)
        for batch in world.leader.desk.store.batches()
        for group in batch.groups
        if group.kind == Kind.FINDINGS
    ]
    return sorted(
        (one.node_id, [(fault.index, fault.error) for fault in one.faults]) for one in found
    )


def restart(world: Members, node_id: int, registry: Registry | None = None) -> None:
    world[node_id].kill()
    if registry is not None:
        world.registries[node_id] = registry
    world.start(node_id)


def settle(world: Members) -> None:
    """Run until all members have the same state, and no vote on a fault is open."""
    world.until(
        lambda: world.are_equal() and not any(one.replica.findings.is_open for one in world.up)
    )
    world.settle()


FAULT, SOUND = Fault(17, 5, "'set'", "raised KeyError"), Fault(17, 5, "", "")
QUORUMS = [frozenset(map(NodeId, (1, 2, 3)))]


def failed(fault: Fault) -> Applied:
    return Applied(notices={ResourceFailed: [ResourceFailed("map 'm'", fault, None)]})
