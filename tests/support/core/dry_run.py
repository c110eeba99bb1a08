"""Predicts whether a transaction would commit, without changing the state."""

from __future__ import annotations

from collections.abc import Callable
from copy import copy
from typing import TYPE_CHECKING, Any, TypeVar

from folkmoot.core.errors import CommandError
from folkmoot.core.state.apply_results import Applied
from folkmoot.core.state.applying.context import EntryContext
from folkmoot.core.state.applying.transactions import Plan, TransactionDryRun
from folkmoot.core.state.deadlines import Deadlines
from folkmoot.core.state.resources.resource import Resource
from folkmoot.core.state.resources.result_checksums import ResultChecksums
from folkmoot.core.state.snapshot_freeze import Changes

if TYPE_CHECKING:
    from folkmoot.core.state.multiplexer import Multiplexer
    from folkmoot.core.state.sessions.table import Session

T = TypeVar("T")


class _DetachedContext(EntryContext):
    """The context of an entry that is never applied."""

    __slots__ = ()

    def ask(self, resource: Resource, question: str, *args: object, answer: Callable[..., T]) -> T:
        """Call a hook without marking the resource as changed, or breaking it."""
        return answer(getattr(resource.hooks, question)(*args))


class _DryRun(TransactionDryRun):
    def __init__(self, state: Multiplexer, session: Session) -> None:
        deadlines = Deadlines()
        changes, records = Changes(deadlines), (state.directory.arguments, ResultChecksums(()))
        context = _DetachedContext(state.sessions, deadlines, changes, state.limits, {}, *records)
        context.begin_batch(state.index, state.time, Applied(), work_allowance=0)
        context.act_as(session)
        context.set_epoch(state.epoch)
        context.set_levels(state.levels)
        context.set_unix_offset(state.unix_offset or 0)
        directory = copy(state.directory)
        directory.arguments = copy(directory.arguments)
        directory.arguments.bind = lambda *_: None  # it would change the real resource's settings
        super().__init__(context, directory)
        self._trial.time = state.time

    def _make(self, reference: list[Any], number: int, pending: int) -> Resource:
        """Unlike `Directory.make`, add no broken resource if the machine's constructor fails."""
        name, type_name, version, config = reference
        self._directory.check_creation(self._context, pending)
        machine = self._directory.types.try_machine(type_name, config)
        return Resource(number, name, type_name, version, config, self._context.session, machine)

    def would_act(self, plan: Plan, position: int) -> bool:
        resource = self._resource_of(plan, position)
        self._context.enter(resource)
        if resource.fault is not None:
            return False
        can_be_tried = self._directory.types.can_be_tried(resource.type_name)
        return not can_be_tried or self._is_accepted(plan, resource, position)


def would_commit(state: Multiplexer, session: Session, commands: list[list[Any]]) -> bool:
    """Access rules and quotas are ignored."""
    run, plan = _DryRun(state, session), Plan(session, commands)
    try:
        return all(run.would_act(plan, position) for position in range(len(commands)))
    except CommandError:
        return False
