"""Applies several commands atomically.

Pure: no I/O, no clock, no randomness. Called by `core/state/applying/commands.py`.

A transaction is a marker entry, the directory's `together(count)`, followed by one entry per
command. They share a client frame and therefore a batch, so no other entry or read comes between
them. Each command has its own result.

At the marker, each command gets a trial run up to `Context.accept`, before which it changes
nothing. The commands are applied only if all accept. Several commands for one resource first run in
order on a draft (`Machine.draft`), so each sees the earlier ones; a machine without drafts allows
one command. Fences are checked against the state before the marker.

Returning without accepting also rejects the transaction, as when a condition is false or a lock is
busy. The rejected command then returns its error, the marker returns that command's position, and
the others return `NotDone`.

A machine fault during the trial fails that resource. A later fault also fails every resource that
has applied its part, because there is no rollback. Replay with the recorded faults has the same
outcome.

Common commands take a fast path (`_plain`). Servers may choose different paths, so both must have
the same outcome.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Any

import attrs

from folkmoot.core import lazy_attrs
from folkmoot.core.errors import (
    BadCommand,
    CommandError,
    LimitExceeded,
    NotDone,
    ResourceBroken,
    ResourceTypeError,
    UsageError,
)
from folkmoot.core.protocol.client_frames import DIRECTORY, REQUIRE
from folkmoot.core.protocol.lease_scope import LeaseScope, acts_for_lease
from folkmoot.core.protocol.levels import PROGRAM, level_of
from folkmoot.core.state.applying.answers import BadAnswer, carry, carry_error
from folkmoot.core.state.applying.fencing import check_scope
from folkmoot.core.state.machine_faults import FailingName, KnownFault
from folkmoot.core.state.resources.arguments import Config, carried_by
from folkmoot.core.state.resources.directory import REFUSALS
from folkmoot.core.state.resources.resource import Resource
from folkmoot.core.state.resources.resource_types import UnknownType
from folkmoot.core.state.resources.table import deleted

if TYPE_CHECKING:
    from folkmoot.core.state.applying.context import EntryContext
    from folkmoot.core.state.resources.directory import Directory
    from folkmoot.core.state.sessions.table import Session
    from folkmoot.core.state.snapshot_freeze import Changes

TRANSACTION_FAULT_PREFIX = "was done together with"
"""Starts the fault text of a resource that broke because another failed in its transaction."""
EVENTS_MAX = 100_000
"""The most events that a transaction may publish, as estimated during its dry run.

The work budget can defer ordinary commands, but it cannot interrupt a transaction.
"""
WHOLE_WAITS_LEVEL = 9
"""The feature level from which waiters see only a transaction's result (`folkmoot_until`)."""
PART = 100
"""The work charged for each command's dry run, which may examine a thousand keys."""


@lazy_attrs.define
class Answers:
    """A transaction's results: one for its opening `together` entry, then one per command."""

    values: list[object]
    errors: dict[int, CommandError] = attrs.field(factory=dict)
    """The errors, keyed and ordered by position in `values`."""
    size_bytes: int = 0
    """The approximate size of `values`."""


class _Accepted(BaseException):
    """Stops a command's dry run when it calls `Context.accept`."""


class _TrialContext:
    """The read-only context of a command's dry run, which ends at `accept`."""

    folkmoot_provisional = None
    folkmoot_until = 0

    def __init__(self, entry: EntryContext) -> None:
        self.index = self.time = self.session = 0
        self.client_name, self.lives = entry.client_name, entry.lives
        self.is_overdue = entry.is_overdue
        self.folkmoot_attempt: int | None = None
        self.work = 0
        """The work reported during the dry run, charged only if the transaction is rejected.

        It is not charged if a machine failed. A server that already knows of the fault skips the
        failing call, so servers would otherwise charge different amounts.
        """
        self._entry = entry

    def act_as_in(self, session: Session, operation: list[Any]) -> None:
        """Become the context of a session's operation, which may act for a lease."""
        self.session, self.folkmoot_attempt = session.id, None
        if acts_for_lease(operation):
            scope = LeaseScope(*operation[3])
            self.session, self.folkmoot_attempt = scope.lease, scope.attempt

    def worked(self, count: int) -> None:
        self.work += count

    @property
    def version(self) -> int:
        return self._entry.version

    @property
    def folkmoot_level(self) -> int:
        return self._entry.folkmoot_level

    @property
    def epoch(self) -> int:
        return self._entry.epoch

    @property
    def unix_offset(self) -> int:
        return self._entry.unix_offset

    def accept(self) -> None:
        raise _Accepted

    def __getattr__(self, name: str) -> Any:
        raise UsageError(f"context.{name}() was called before accept(): call accept() first")


class _DraftContext(_TrialContext):
    """The context of a dry run on a scratch copy of a machine (`Machine.draft`).

    The command continues past `accept` and changes the copy, but its effects through this context,
    such as events and deadlines, are ignored.
    """

    is_accepted = False

    def accept(self) -> None:
        self.is_accepted = True

    def __getattr__(self, name: str) -> Any:
        return _ignore if self.is_accepted else super().__getattr__(name)


def _ignore(*args: object, **options: object) -> None:
    """Stand in for any context method that would have an effect."""


@lazy_attrs.define
class Plan:
    """The expected effects of the commands that have passed their dry run so far."""

    session: Session
    operations: Sequence[list[Any]]
    tried: dict[str, Resource | None] = attrs.field(factory=dict)
    """The resources that the commands have used so far, by name.

    The value is None until a second command uses the resource. From then on it is the scratch copy
    (`Machine.draft`) on which that resource's commands are tried.
    """
    made: dict[str, Resource] = attrs.field(factory=dict)
    """The resources that the transaction will create, by name."""
    candidates: dict[str, Resource] = attrs.field(factory=dict)
    """What the commands for each placeholder run on, by name (resources/placeholders.py)."""
    opened: set[str] = attrs.field(factory=set)
    """The names of the resources that the transaction will open for the session."""
    codecs: dict[str, str] = attrs.field(factory=dict)
    """The value that `Resource.codec` will have after the transaction, by resource name."""
    arguments: dict[str, Config] = attrs.field(factory=dict)
    """The arguments that the latest command for each resource carried, by resource name."""
    events: int = 0
    """The estimated number of events that the transaction will publish."""


_Plain = tuple[Resource, Callable[..., object], str, list[Any]]
"""A command's resource, the function of its machine, its name and its arguments."""


def _plain(session: Session, operations: Sequence[list[Any]]) -> list[_Plain] | None:
    """Resolve the commands for the fast path, or return None if any is not eligible.

    Each must address a different open resource by ID, have no fence, and have arguments that need
    no further check.
    """
    found: dict[Resource, _Plain] = {}
    for operation in operations:
        if len(operation) != 3 or type(operation[0]) is not int:
            return None
        reference, name, args = operation
        resource = session.opened.get(reference)
        if resource is None or resource in found:
            return None
        if resource.is_placeholder or resource.is_contested:
            return None
        command = resource.commands.get(name)
        if command is None or tuple(map(type, args)) not in command.plain:
            return None
        found[resource] = resource, command.function, name, args
    return [*found.values()]


class TransactionDryRun:
    """Finds the resources of commands, and runs each command up to its `accept`."""

    def __init__(self, context: EntryContext, directory: Directory) -> None:
        self._context = context
        self._directory = directory
        self._trial = _TrialContext(context)

    def _is_accepted(self, plan: Plan, resource: Resource, position: int) -> bool:
        """Dry-run a command, and return whether it calls `accept`. Its exceptions propagate."""
        context, operation = self._context, plan.operations[position]
        name, args = operation[1], operation[2]
        if context.faults.known:
            if any(type(one[1]) is FailingName for one in plan.operations):
                # This replays a transaction whose commands all passed the dry run, and one of which
                # then failed when it was applied.
                return True
            context.faults.raise_if_known(context.index, resource, _call(name, position))
        if resource.is_placeholder:
            resource = self._candidate(plan, resource, operation[0])
        if resource.name not in plan.tried:
            plan.events = _checked_events(plan.events + resource.hooks.count_claims())
        plan.events = _checked_events(plan.events + resource.hooks.events_of(name, args))
        if type(operation[0]) is list or resource.name not in plan.arguments:
            plan.arguments[resource.name] = carried_by(operation, resource, plan.session.id)
        if resource.name in plan.tried and resource.id != DIRECTORY:
            return self._run_on_draft(plan, resource, position)
        plan.tried[resource.name] = None
        if given := plan.arguments[resource.name]:
            self._directory.arguments.bind(context, resource, given, name)
        self._trial.index = context.index + 1 + position
        self._trial.act_as_in(plan.session, operation)
        try:
            resource.call(self._trial, name, args)
        except _Accepted:
            return True
        return False

    def _candidate(self, plan: Plan, placeholder: Resource, reference: Any) -> Resource:
        """Return a placeholder with the settings of the transaction's first command for it."""
        if placeholder.name not in plan.candidates:
            config = reference[3] if type(reference) is list else {}
            plan.candidates[placeholder.name] = self._directory.placeholders.candidate(
                plan.session.identity, placeholder, config
            )
        return plan.candidates[placeholder.name]

    def _run_on_draft(self, plan: Plan, resource: Resource, position: int) -> bool:
        """Dry-run a command on a resource that the transaction has already used.

        The command must see the earlier commands' changes, so they all run on a scratch copy of the
        machine (`Machine.draft`). Returns whether the command calls `accept`. Raises BadCommand if
        the machine cannot make such a copy.
        """
        draft, positions = plan.tried[resource.name], [position]
        if draft is None:
            commands = {
                at: (name, args)
                for at, (reference, name, args, *_) in enumerate(plan.operations)
                if _refers_to(reference, resource)
            }
            machine = self._directory.types.new_machine(resource.type_name, resource.config)
            if not resource.hooks.draft(machine, [*commands.values()]):
                names = ", ".join(repr(name) for name, _ in [*commands.values()][:5])
                raise BadCommand(
                    f"{resource.describe()} cannot do {names} in one transaction: give it one "
                    "of them"
                )
            draft = plan.tried[resource.name] = attrs.evolve(resource, machine=machine)
            positions = [min(commands), position]
        context = _DraftContext(self._context)
        context.time = self._context.time
        for at in positions:
            context.act_as_in(plan.session, plan.operations[at])
            context.index, (name, args) = self._context.index + 1 + at, plan.operations[at][1:3]
            if at == position and (given := plan.arguments[resource.name]):
                context.is_accepted = True  # a change of settings may have effects
                self._directory.arguments.bind_draft(self._context, context, draft, given, name)
            context.is_accepted = False
            draft.call(context, name, args)
        self._trial.work += context.work
        return context.is_accepted

    def _resource_of(self, plan: Plan, position: int) -> Resource:
        """Return the resource of the command at `position`, checking any fence or lease first.

        A resource that does not exist yet is constructed and kept in `plan.made`, without being
        added to the directory.
        """
        context, directory, session = self._context, self._directory, plan.session
        reference, name, _, *fence = plan.operations[position]
        if type(reference) is int and not fence and reference in session.opened:
            return session.opened[reference]
        context.enter(directory.itself)
        if type(name) is FailingName:
            return directory.itself  # the dry run is skipped, and the type may be unknown here
        if fence:
            check_scope(context, directory, plan.operations[position])
        if reference == DIRECTORY:
            if name != REQUIRE and name not in REFUSALS:
                raise BadCommand(f"{name!r} of the directory is not done together with others")
            return directory.itself
        if type(reference) is int:
            found = directory.resources.get(reference)
            if found is None:
                raise deleted(reference)
        else:
            directory.check_claim(context, reference, plan.codecs)
            found, _ = directory.resolve(*reference)
            found = found or plan.made.get(reference[0])
            if found is not None and found.type_name != reference[1]:
                text = f"{found.name!r} is of type {found.type_name}, not {reference[1]}"
                raise ResourceTypeError(text)
        where = reference[0] if found is None else found.name
        if where not in plan.opened and (found is None or found.id not in session.opened):
            directory.check_open(found, session, pending=len(plan.opened))
            plan.opened.add(where)
        if found is None:
            index = context.index + 1 + position
            found = plan.made[where] = self._make(reference, index, len(plan.made))
        return found

    def _make(self, reference: list[Any], number: int, pending: int) -> Resource:
        return self._directory.make(self._context, *reference, number=number, pending=pending)


class TransactionRunner(TransactionDryRun):
    """Applies either all commands of a transaction or none."""

    def __init__(
        self,
        context: EntryContext,
        directory: Directory,
        changes: Changes,
        apply: Callable[[Session, list[Any]], tuple[object, int]],
        fail: Callable[[list[Any], BaseException], CommandError],
        miss: Callable[[UnknownType, list[Any]], Exception],
    ) -> None:
        """Take the callbacks of `CommandRunner`.

        `apply` applies one command, `fail` breaks the resource of a command that failed, and `miss`
        returns the error that stops this server at an unknown type.
        """
        super().__init__(context, directory)
        self._changes = changes
        self._apply = apply
        self._fail = fail
        self._miss = miss

    def do(self, session: Session, operations: Sequence[list[Any]], *, has_policy: bool) -> Answers:
        """Run a transaction. The context must be at the `together` entry that starts it.

        `has_policy` is whether access rules or quotas must be checked.
        """
        context, count, trial = self._context, len(operations), self._trial
        context.budget.count_work(PART * count)
        trial.time, trial.session, trial.work = context.time, session.id, 0
        trial.folkmoot_attempt = None
        plain = None if has_policy or context.faults.known else _plain(session, operations)
        refused = self._try_plain(plain) if plain else self._try_all(Plan(session, operations))
        if refused is None:
            return self._apply_all(session, operations, plain)
        position, error = refused
        context.enter(self._directory.itself)
        context.budget.count_work(0 if type(error) is ResourceBroken else trial.work)
        errors = _not_done(position, range(count)) | {1 + position: error}
        return Answers([position, *[None] * count], errors)

    def _apply_all(
        self, session: Session, operations: Sequence[list[Any]], plain: list[_Plain] | None
    ) -> Answers:
        """Apply the commands, all of which have passed their dry run."""
        context, answers = self._context, Answers([None])
        done: dict[Resource, str] = {}
        untils = {} if plain else self._untils(operations)
        for position, operation in enumerate(operations):
            context.move_to(context.index + 1)
            context.folkmoot_until = untils.get(position, 0)
            reference, name, args = operation[0], operation[1], operation[2]
            try:
                resource = session.opened.get(reference) if type(reference) is int else None
                if resource is None or (
                    plain is None
                    and (
                        resource.is_placeholder
                        or resource.is_contested
                        or acts_for_lease(operation)
                    )
                ):
                    value, size_bytes = self._apply(session, operation)
                else:
                    if resource.touched < self._changes.period or resource.tallies:
                        self._changes.touch_resource(resource)
                    context.enter(resource)
                    size_bytes = 0
                    if plain is None:
                        value = resource.call(context.for_machine(), name, args)
                    else:
                        value = plain[position][1](resource.machine, context.for_machine(), *args)
                    if value is not context.index:  # the most common result needs no validation
                        value, size_bytes = carry(value)
            except BaseException as error:  # noqa: BLE001 - it was accepted, so it is a fault
                rest = _not_done(position, range(position + 1, len(operations)))
                answers.errors = {1 + position: self._fail(operation, error)} | rest
                answers.values += [None] * len(answers.errors)
                self._break(done, name, error)
                break
            answers.values.append(value)
            answers.size_bytes += size_bytes
            if reference != DIRECTORY:
                done[context.resource] = name
        context.folkmoot_until = 0
        return answers

    def _untils(self, operations: Sequence[list[Any]]) -> dict[int, int]:
        """Return `folkmoot_until`, by position, for the commands that share a resource."""
        if level_of(self._context.levels, PROGRAM) < WHOLE_WAITS_LEVEL:
            return {}
        positions: dict[str, list[int]] = {}
        for position, (reference, *_) in enumerate(operations):
            if type(reference) is list:
                positions.setdefault(reference[0], []).append(position)
            elif (resource := self._directory.resources.get(reference)) is not None:
                positions.setdefault(resource.name, []).append(position)
        first = self._context.index + 1
        return {at: first + one[-1] for one in positions.values() if len(one) > 1 for at in one}

    def _try_plain(self, commands: list[_Plain]) -> tuple[int, CommandError] | None:
        """The fast path of `_try_all`, for commands that need no `Plan`."""
        context, trial, events = self._context, self._trial, 0
        for position, (resource, function, name, args) in enumerate(commands):
            context.enter(resource)
            trial.index = context.index + 1 + position
            try:
                events = _checked_events(events + resource.hooks.count_claims())
                events = _checked_events(events + resource.hooks.events_of(name, args))
                function(resource.machine, trial, *args)
            except _Accepted:
                continue
            except BaseException as error:  # noqa: BLE001 - a refusal, or the resource's end
                return position, self._refusal(resource, name, position, error)
            return position, _nothing_to_do(resource, name)
        return None

    def _try_all(self, plan: Plan) -> tuple[int, CommandError] | None:
        """Dry-run each command. Return the position and error of the first rejection, if any."""
        context = self._context
        for position, operation in enumerate(plan.operations):
            resource = self._directory.itself
            try:
                self._directory.admit(context, operation, position)
                resource = self._resource_of(plan, position)
                context.enter(resource)
                if not self._is_accepted(plan, resource, position):
                    return position, _nothing_to_do(resource, operation[1])
            except BaseException as error:
                if isinstance(error, UnknownType) and resource.id == DIRECTORY:
                    context.move_to(context.index + 1 + position)
                    raise self._miss(error, operation) from error
                return position, self._refusal(resource, operation[1], position, error)
        return None

    def _refusal(
        self, resource: Resource, name: str, position: int, error: BaseException
    ) -> CommandError:
        """Return the error for a command whose dry run raised. A fault breaks its resource."""
        if isinstance(error, CommandError):
            refusal = resource.refusal(error)
            try:
                carry_error(refusal)
            except BadAnswer as bad:
                error = bad
            else:
                return refusal
        if resource.id not in self._directory.resources:
            self._directory.add(resource)  # a new resource is created as broken
        return self._context.quarantine(resource, _call(name, position), error)

    def _break(self, done: dict[Resource, str], failed: str, error: BaseException) -> None:
        """Break the resources that had applied their commands before a later command failed."""
        context = self._context
        for resource, name in done.items():
            if resource.fault is None:
                fault = context.faults.known.get((context.index, resource.id))
                cause = error if fault is None else KnownFault(fault)
                what = f"{TRANSACTION_FAULT_PREFIX} {str(failed)!r}, which failed"
                context.quarantine(resource, repr(name), cause, what)


def _checked_events(count: int) -> int:
    """Return a transaction's event count, or raise LimitExceeded if it is too high."""
    if count > EVENTS_MAX:
        raise LimitExceeded(
            f"this transaction may be more than {EVENTS_MAX} events for those who watch or "
            "wait: do less at once"
        )
    return count


def _nothing_to_do(resource: Resource, name: str) -> NotDone:
    what = f"{name!r} of {resource.describe()} has nothing to do"
    return NotDone(f"{what}: a condition does not hold, or it is so already")


def _refers_to(reference: int | list[Any], resource: Resource) -> bool:
    if isinstance(reference, int):
        return reference == resource.id
    return reference[:2] == [resource.name, resource.type_name]


def _call(name: str, position: int) -> str:
    """Return the text that identifies a command's dry run in a fault record.

    All dry runs of a transaction happen at one log index, so the text includes the position.
    """
    return f"{name!r} at position {position}"


def _not_done(refused: int, positions: range) -> dict[int, CommandError]:
    """Return `NotDone` errors for the commands at `positions`, keyed as in `Answers.errors`."""
    error = NotDone(f"not done, as the command at position {refused} beside it was refused")
    return {1 + position: error for position in positions}
