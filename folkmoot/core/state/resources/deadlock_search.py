"""The queries that a deadlock search makes of machines, and the work that they are charged.

Pure: no I/O, no clock, no randomness. The search itself is in core/state/sessions/deadlock.py.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from typing import TYPE_CHECKING

from folkmoot.core.errors import (
    BadCommand,
)
from folkmoot.core.state.access.usage import stored_bytes
from folkmoot.core.state.resources.resource import Resource
from folkmoot.core.state.sessions.deadlock import Claim
from folkmoot.core.state.work_budget import HOOK_WORK

if TYPE_CHECKING:
    from folkmoot.core.state.applying.context import EntryContext
    from folkmoot.core.state.sessions.table import Session

SEARCH_WORK_MAX = 20_000
"""The work, in units of the batch's budget, after which a search is abandoned."""
WALK_WORK_MAX = 500
"""The most work units charged for one scan of a machine's holders and waiters.

The scan's cost is estimated as one unit per KiB that the machine stores.
"""


def has_claim(context: EntryContext, session: Session, claim: Sequence[int]) -> bool:
    """Return whether the session holds or awaits a claim, given as [resource ID, request]."""
    if len(claim) != 2:
        raise BadCommand("a claim is [resource id, request]")
    context.budget.count_work(1)
    resource = session.opened.get(claim[0])
    return resource is not None and context.ask(
        resource, "has_claim", session.id, claim[1], answer=bool
    )


def is_before(
    resources: Mapping[int, Resource],
    context: EntryContext,
    resource_id: int,
    claim: Claim,
    waiting: Sequence[Claim],
) -> bool:
    """Return whether a claim is granted, or is queued ahead of one in `waiting`."""
    context.budget.count_work(1 + len(waiting) // 10)
    resource = resources.get(resource_id)
    return resource is not None and context.ask(resource, "is_before", *claim, waiting, answer=bool)


def held_up(
    resources: Mapping[int, Resource],
    context: EntryContext,
    resource_id: int,
    waiting: Sequence[Claim],
    others: Sequence[Claim],
) -> Collection[Claim]:
    """Return the claims in `waiting` that cannot be granted while `others` remain."""
    context.budget.count_work(HOOK_WORK + len(waiting) + len(others))
    resource = resources.get(resource_id)
    if resource is None:
        return ()
    context.budget.count_work(max(0, min(stored_bytes(resource) >> 10, WALK_WORK_MAX)))
    found: set[Claim] = context.ask(resource, "held_up", waiting, others, answer=set)
    return found


def charge_search(context: EntryContext, work_before: int, claims: int) -> bool:
    """Charge for the claims that a search visits, and return whether it may continue."""
    context.budget.count_work((claims + 1) // 2)
    return context.budget.used - work_before <= SEARCH_WORK_MAX
