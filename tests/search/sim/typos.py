"""Tests restarting with a newly broken state machine, on a copy of a stopped member's disk."""

import random
from collections import deque
from functools import partial

from folkmoot.core.raft import Raft
from folkmoot.core.state.machine import Context, Registry, command
from folkmoot.core.state.machine_faults import MachineFault
from folkmoot.server.applied_log import AppliedLog
from folkmoot.server.startup import Environment, build_replica
from folkmoot.server.storage.backups.live_copy import open_copy
from tests.search.sim.checks import Violation
from tests.search.sim.fragile import Fragile
from tests.support.core.members import Desk, finish


class Mistyped(Fragile):
    @command
    def watch(self, context: Context) -> None:
        raise NameError("cuont")


def start_with_a_typo(member):
    """Replay a copy of the member's log with a state machine that raises `NameError`.

    The start must be refused, or reach the index at which the member stopped. It must not write to
    the log, or let the new error break a resource at an entry that was already applied.
    """
    stopped = member.multiplexer
    store = open_copy(member.disk.files, member.config.storage)
    if store.applied.last_index != stopped.index:  # a disk fault interrupted the graceful stop
        return
    desk, events = Desk(store), []
    registry = Registry({**stopped.directory.types.machines, Fragile.type_name: Mistyped})
    new_raft = partial(Raft, rng=random.Random(0))
    environment = Environment(desk, member, member.local_now, new_raft, events.append)
    member.world.trace.count("starts with a typo")
    replica = finish(build_replica(store, member.config, registry, environment))
    try:
        deque(AppliedLog(replica, store).replay(), maxlen=0)
    except MachineFault:
        member.world.trace.count("starts with a typo refused")
    else:
        if replica.multiplexer.index < stopped.index:
            raise Violation(f"AppliedStays: server {member.name} starts before {stopped.index}")
    for event in events:
        if str(getattr(event, "cause", "")) == "cuont" and event.fault.index <= stopped.index:
            raise Violation(f"AppliedStays: on server {member.name}, {event}")
    if desk.writes:
        raise Violation(f"AppliedStays: server {member.name} writes during its replay")
