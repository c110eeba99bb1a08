"""Planted bugs of what goes across primitives."""

from __future__ import annotations

from typing import Any

from folkmoot.core.errors import NotDone
from folkmoot.core.state.applying import transactions as together
from folkmoot.core.state.applying.context import EntryContext
from folkmoot.core.state.applying.transactions import TransactionRunner
from folkmoot.core.state.sessions.deadlock import BlockedTask, BlockedTasks
from tests.search.planted.registry import plants

find_cycle, attempt = BlockedTasks.find_cycle, TransactionRunner._try_all


@plants(BlockedTasks, "find_cycle")
def circles_not_seen(*_: Any) -> list[Any]:
    """Everybody may wait for everybody."""
    return []


@plants(BlockedTasks, "find_cycle")
def whoever_holds_something_is_refused(
    self: BlockedTasks, task: BlockedTask, *ask: Any
) -> list[Any]:
    """As if a lock that is held were never given back."""
    found = find_cycle(self, task, *ask)
    return found or [(task.waits[0][0], task)]


@plants(EntryContext, "fulfilled")
def choices_forgotten(*_: Any) -> None:
    """Of several requests each is granted."""


@plants(TransactionRunner, "_try_all")
def refusals_beside_others_passed_over(self: TransactionRunner, *args: Any) -> Any:
    """The rest is done all the same."""
    found = attempt(self, *args)
    return found if found and isinstance(found[1], NotDone) else None


@plants(together, "_plain", part_of="refusals_beside_others_passed_over")
def no_short_way(*_: Any) -> None:
    """Or most transactions would not come to `_try_all`."""
