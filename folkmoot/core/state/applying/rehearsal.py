"""Predicts whether a command or a transaction would succeed, without changing the state.

Pure: no I/O, no clock, no randomness. It runs on one server, outside the log, and uses the trial
that transactions run before they are applied (transactions.py).
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Any, TypeVar

from folkmoot.core.errors import BadCommand, CommandError, NotDone, text_of
from folkmoot.core.protocol.client_frames import DIRECTORY
from folkmoot.core.protocol.levels import Levels
from folkmoot.core.state.apply_results import Applied
from folkmoot.core.state.applying.context import EntryContext
from folkmoot.core.state.applying.transactions import Plan, TransactionDryRun
from folkmoot.core.state.deadlines import Deadlines
from folkmoot.core.state.machine_faults import broken
from folkmoot.core.state.resources.resource import Resource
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


class LevelDryRun(TransactionDryRun):
    """Dry-runs a session's validated commands as if the feature levels `levels` were active."""

    def __init__(self, state: Multiplexer, session: Session, levels: Levels) -> None:
        deadlines = Deadlines()
        context = _DetachedContext(state.sessions, deadlines, Changes(deadlines), state.limits, {})
        context.begin_batch(state.index, state.time, Applied(), work_allowance=0)
        context.act_as(session)
        context.set_epoch(state.epoch)
        context.set_levels(levels)
        context.set_unix_offset(state.unix_offset or 0)
        super().__init__(context, state.directory)
        self._trial.time = state.time
        self._session = session
        self._policy = state.sessions.policy

    def check(self, operations: Sequence[list[Any]], *, is_transaction: bool) -> None:
        """Raise the CommandError that would keep these commands from being applied.

        A machine without `can_be_tried` is assumed to accept its command. So is the directory,
        outside a transaction, for any command but `open`.
        """
        first = operations[0]
        if not is_transaction and first[0] == DIRECTORY and first[1] != "open":
            self._directory.authorizer.check(self._session.identity, first)
            return
        # Rewrite the directory's `open` as an empty command that addresses the resource by name, so
        # that the dry run checks only whether the resource can be opened.
        named = [[one[2], "", []] if one[:2] == [DIRECTORY, "open"] else one for one in operations]
        plan = Plan(self._session, operations if is_transaction else named)
        try:
            for position in range(len(operations)):
                if not self._would_act(plan, position) and is_transaction:
                    raise NotDone(f"the condition at position {position} does not hold")
        except (CommandError, KeyboardInterrupt):
            raise
        except BaseException as error:  # a faulty custom machine must not stop this server
            raise BadCommand(f"not applied: a machine raised {text_of(error, repr)}") from error

    def _make(self, reference: list[Any], number: int, pending: int) -> Resource:
        """Construct a temporary resource for the dry run.

        Unlike `Directory.make`, this adds no broken resource if the machine's constructor fails.
        """
        name, type_name, version, config = reference
        self._directory.check_creation(self._context, pending)
        machine = self._directory.types.try_machine(type_name, config)
        return Resource(number, name, type_name, version, config, self._session.id, machine)

    def _would_act(self, plan: Plan, position: int) -> bool:
        directory, identity = self._directory, self._session.identity
        operation = plan.operations[position]
        if self._policy.is_on:
            directory.authorizer.check(identity, operation, may_create=True)
        resource = self._resource_of(plan, position)
        self._context.enter(resource)
        if resource.fault is not None:
            raise broken(resource.describe(), resource.fault)
        if self._policy.quotas:
            directory.quotas.predict(identity, resource, *operation[1:3])
        if not operation[1] or not directory.types.can_be_tried(resource.type_name):
            return True
        return self._is_accepted(plan, resource, position)
