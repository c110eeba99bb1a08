"""Checks a step's `applied == "no"` against the commands that the step has sent."""

import asyncio
from contextlib import contextmanager
from unittest.mock import patch

import folkmoot
from folkmoot.client.resource import Call
from folkmoot.core.protocol.lease_scope import LeaseScope
from tests.search.programs.world import LOSSES

WITHOUT_LASTING_EFFECT = {
    *(f"{kind}.acquire" for kind in ("lock", "semaphore", "read_write_lock")),
    *("semaphore.drain", "election.campaign", "queue.take", "schedule.fire"),
    *("latch.wait", "counter.wait_for", "schedule.folkmoot_enrol"),
}
"""A session's requests, which either their withdrawal or the end of the session removes.

An enrolment also leaves the schedule's timing on record, but starts no run and is safe to repeat.
"""
_IGNORED = {"together", "inspect_lease", "subscribe"}


@contextmanager
def recording(commands):
    """Append each new command to `commands[task]`, if its task is in that dictionary."""
    create = Call.__init__

    def record(call, resource, name, args, fence):
        create(call, resource, name, args, fence)
        if (found := commands.get(asyncio.current_task())) is not None and name not in _IGNORED:
            is_harmless = f"{resource.type_name}.{name}" in WITHOUT_LASTING_EFFECT
            found.append((name, call, isinstance(fence, LeaseScope) or not is_harmless))

    with patch.object(Call, "__init__", record):
        yield


def check_applied(world, step, error, commands):
    """Look for a command of the failed call that was sent, with no answer to it or to a later one.

    A loss is exempt, because it can replace the error of a call inside the block. So is a
    deletion, after which no effect remains.
    """
    if getattr(error, "applied", None) != "no":
        return
    if isinstance(error, (*LOSSES, folkmoot.ResourceDeleted)):
        world.counts["exempt denials"] += 1
        return
    world.counts["denials"] += 1
    for name, call, may_last in reversed(commands):
        if call.answered and call.error is None:
            return
        is_unanswered = not call.answered or isinstance(call.error, folkmoot.OutcomeUnknown)
        if call.sequence and is_unanswered and may_last and not call.keeps_place:
            world.demand(False, f'{step}: {error!r} says "no", but {name} is unanswered')
