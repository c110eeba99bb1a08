"""Checks deadlock detection, waits for any one of several locks, and transactions.

The checks inspect the replicated state after every batch.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Any

import attrs

from folkmoot.core.protocol.choice import NUMBER_BITS
from folkmoot.core.state.multiplexer import Multiplexer
from folkmoot.core.state.sessions.deadlock import BlockedTask
from tests.search.sim.across import EITHER, SOLD
from tests.search.sim.checks import Checker, Step

Claim = Sequence[int]
"""A request for a lock, as (resource ID, request number)."""


def holder(state: Multiplexer, resource_id: int) -> Any:
    """Return the claim that holds a lock, or None."""
    resource = state.directory.resources.get(resource_id)
    return None if resource is None else resource.machine._grants.holder  # type: ignore[attr-defined]


def reaches(
    state: Multiplexer, session: int, waits: Iterable[Claim], holds: Iterable[Claim]
) -> bool:
    """Return whether a task that waits for `waits` transitively waits for one of its `holds`."""
    wanted = {(session, *one) for one in holds}
    seen: set[tuple[int, ...]] = set()
    tasks = [BlockedTask.of(session, 0, [*waits], [])]
    for task in tasks:  # breadth-first search: the loop extends `tasks`
        for resource_id, request in task.waits:
            found = holder(state, resource_id)
            if found is None or (found.session, found.request) == (task.session, request):
                continue
            machine: Any = state.directory.resources[resource_id].machine
            if not machine.has_claim(task.session, request):
                # The task no longer waits for this lock, but its client has yet to report that.
                continue
            claim = found.session, resource_id, found.request
            if claim in wanted:
                return True
            if claim not in seen:
                seen.add(claim)
                others = state.sessions.get(found.session)
                blocked = [] if others is None else others.blocked.values()
                tasks += [one for one in blocked if claim[1:] in one.holds]
    return False


@attrs.define(eq=False, slots=False)
class NoCircles(Checker):
    rule = "a task is refused if, and only if, it would wait for itself"

    def step(self, step: Step) -> None:
        for session in step.multiplexer.sessions:
            for task in session.blocked.values():
                if reaches(step.multiplexer, session.id, task.waits, task.holds):
                    self.fail(f"{task} waits for itself")
        # A rejection can be checked only if no later entry of the batch has changed the state.
        if step.done and step.done[-1].index == step.batch.last_index:
            last = step.done[-1]
            if last.error == "deadlock":
                _, waits, holds = last.operation[2]
                if not reaches(step.multiplexer, last.session, waits, holds):
                    self.fail(f"{last} was refused, and waits for nobody who waits for it")


@attrs.define(eq=False, slots=False)
class OneOfSeveral(Checker):
    rule = "of several requests of one choice one is granted"
    over: set[tuple[int, int]] = attrs.field(factory=set)
    """(session, choice number) of each choice that its client has ended. A choice is a group of
    lock requests of which at most one may be granted. The check skips ended choices: if a
    withdrawal is rejected, a client ends its choice while another request can still be granted.
    """

    def step(self, step: Step) -> None:
        for done in step.done:
            if done.operation[1] == "choice_over" and not done.error:
                self.over.add((done.session, done.operation[2][0]))
        rows = [step.multiplexer.directory.named(name) for name in EITHER]
        found = [holder(step.multiplexer, one.id) for one in rows if one is not None]
        chosen = [(one.session, one.request >> NUMBER_BITS) for one in found if one is not None]
        if any(chosen.count(one) > 1 for one in chosen if one not in self.over):
            self.fail(f"{chosen} were granted")


@attrs.define(eq=False, slots=False)
class SoldTogether(Checker):
    rule = "what a transaction changes changes as a whole, whatever kinds it is of"

    def step(self, step: Step) -> None:
        sold = step.ask(SOLD, "get", otherwise=0)
        names = step.ask(f"{SOLD} names", "size", otherwise=0)
        parcels = step.ask(f"{SOLD} parcels", "describe", otherwise={"ready": 0})["ready"]
        if not sold == names == parcels:
            self.fail(f"{sold} were sold, and there are {names} names and {parcels} parcels")
