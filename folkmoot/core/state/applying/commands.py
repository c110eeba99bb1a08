"""Applies each session's commands exactly once and in order.

Pure: no I/O, no clock, no randomness.

The multiplexer passes in one COMMANDS group at a time, which holds one client frame. A command is
applied only if it has the session's next sequence number. Its result is then cached, even if it is
an error, and a duplicate receives the cached result.

A command is refused, without effect and without consuming its sequence number, if:

- an earlier command is missing (SequenceGap, with the expected sequence number);
- the session has too many unacknowledged results (Overloaded);
- the batch has used up its work budget (SequenceGap; the command is resent);
- the session has ended (SessionExpired);
- its group cannot be decoded, or has the wrong number of operations (BadCommand).

A machine that fails breaks its resource (core/state/machine_faults/). Each result is validated
before the next command runs, so the resource breaks at exactly the entry that failed.

The loop in `_run` is the hot path. It inlines unfenced commands that address an open resource by
ID. All other commands go through `_apply_slow`.
"""

from __future__ import annotations

from collections.abc import Iterator
from itertools import islice
from typing import Any

from folkmoot.core.config import LimitsConfig
from folkmoot.core.errors import (
    BadCommand,
    CommandError,
    FolkmootError,
    NotDone,
    Overloaded,
    RemoteProtocolError,
    SequenceGap,
    SessionExpired,
)
from folkmoot.core.protocol.batch import COMMANDS_HEADER, GROUP_ENTRIES_MAX, Group
from folkmoot.core.protocol.client_frames import DIRECTORY, decode_operations, error_fields
from folkmoot.core.protocol.codec_record import CODEC_KEY, claim_in, without_claim
from folkmoot.core.protocol.fault_record import Fault
from folkmoot.core.protocol.idempotency import ONCE
from folkmoot.core.protocol.lease_scope import ATTEMPT_AT, LEASE_AT, acts_for_lease
from folkmoot.core.protocol.levels import PROGRAM, level_of
from folkmoot.core.protocol.unacknowledged_bytes import ANSWER_BYTES, RESULTS_BYTES
from folkmoot.core.state.apply_results import Results, Untaken
from folkmoot.core.state.applying.answers import INT_MAX, INT_MIN, BadAnswer, carry, carry_error
from folkmoot.core.state.applying.context import EntryContext
from folkmoot.core.state.applying.entry_frame import EntryFrame
from folkmoot.core.state.applying.fencing import check_scope
from folkmoot.core.state.applying.keyed_writes import KeyedWrites
from folkmoot.core.state.applying.transactions import (
    TRANSACTION_FAULT_PREFIX,
    Answers,
    TransactionRunner,
)
from folkmoot.core.state.leases.table import Lease
from folkmoot.core.state.machine_faults import (
    FailingName,
    KnownFault,
    MachineFault,
    MachineMissing,
    Unserved,
    check_cause,
)
from folkmoot.core.state.resources.arguments import carried_by, is_binding
from folkmoot.core.state.resources.directory import TOGETHER, Directory
from folkmoot.core.state.resources.resource_types import UnknownType
from folkmoot.core.state.resources.table import deleted
from folkmoot.core.state.sessions.table import Session, SessionTable
from folkmoot.core.state.snapshot_freeze import Changes
from folkmoot.core.state.work_budget import BATCH_WORK_MAX

CODEC_FAULT_LEVEL = 7
"""From this feature level, a machine fault in a transaction also breaks a resource whose codec the
transaction has recorded. Earlier releases kept that resource, so their logs must replay that way.
"""
_SMALL = frozenset({bool, type(None)})
"""Result types that need no validation or copy."""
CHANGED = "published, retained, superseded or touched a deadline"
"""Describes the effects that a command must not have caused before it raises CommandError.

This text becomes part of the replicated fault record of a machine that breaks the rule.
"""


class CommandRunner:
    """Applies COMMANDS groups.

    - The deferred consequences of a command or transaction are settled before the next one.
    - Cached results are copies, so a machine may keep modifying a value that it returned.
    """

    def __init__(
        self,
        frame: EntryFrame,
        sessions: SessionTable,
        directory: Directory,
        changes: Changes,
        limits: LimitsConfig,
    ) -> None:
        self._frame = frame
        self._context: EntryContext = frame.context
        self._sessions = sessions
        self._directory = directory
        self._changes = changes
        self._limits = limits
        self._keyed = KeyedWrites(self._context, directory, sessions)
        self._transactions = TransactionRunner(
            self._context,
            directory,
            changes,
            self._apply_accepted,
            self._fail,
            self._missing_machine,
        )

    def apply(self, group: Group, index: int) -> None:
        """Apply a group whose first entry is `index`."""
        payload, count, context = group.payload, group.count, self._context
        if len(payload) < COMMANDS_HEADER.size or count > GROUP_ENTRIES_MAX:
            self._frame.leave()  # no client can have sent this group, so none awaits a result
            return
        session_id, sequence, low_water, event_index = COMMANDS_HEADER.unpack_from(payload)
        session = self._sessions.get(session_id)
        if session is None:
            self._refuse(session_id, sequence, index, count, _session_expired(session_id))
            return
        if session.touched < self._changes.period:
            self._changes.touch_session(session)
        session.last_seen = context.time
        self._sessions.acknowledge(session, low_water, event_index, index)
        try:
            operations = group.decoded or decode_operations(payload)
            if len(operations) != count:
                raise BadCommand(f"a group of {count} entries has {len(operations)} operations")
        except (RemoteProtocolError, BadCommand) as error:
            self._refuse(session_id, sequence, index, count, BadCommand(str(error)))
            return
        if context.faults.known:
            operations = self._with_known_faults(operations, index)
        if sequence != session.sequence + 1:
            skipped = self._skip_unexpected(session, sequence, count, index)
            if skipped == count:
                return
            operations, index = operations[skipped:], index + skipped
        self._run(session, operations, index, is_checked=group.is_checked)

    def _skip_unexpected(self, session: Session, sequence: int, count: int, index: int) -> int:
        """Answer a group's commands that are duplicates or follow a gap, and return how many."""
        expected = session.sequence + 1
        if not 1 <= sequence < expected:
            text = f"session {session.id}: sequence {sequence} came where {expected} is next"
            gap = SequenceGap(text, expected)
            self._refuse(session.id, sequence, index, count, gap, Untaken.EARLY)
            return count
        repeated = min(expected - sequence, count)
        self._frame.applied.results += session.cached(sequence, sequence + repeated - 1, index)
        self._frame.leave()
        return repeated

    def _with_known_faults(self, operations: list[Any], index: int) -> list[object]:
        """Return the operations with a `FailingName` for each command that is known to fail.

        `index` is the log index of the first operation.
        """
        operations = list(operations)
        for (entry, _), fault in self._context.faults.known.items():
            if entry >= index + len(operations):
                break
            if fault.is_command and index <= entry:
                reference, name, *rest = operations[entry - index]
                if name == TOGETHER or fault.error.startswith(TRANSACTION_FAULT_PREFIX):
                    continue  # transactions.py reproduces these faults
                operations[entry - index] = [reference, FailingName(fault, name), *rest]
        return operations

    def _run(
        self, session: Session, operations: list[Any], index: int, *, is_checked: bool
    ) -> None:
        """Apply the session's next commands, within the result cache's and the batch's limits."""
        context, sessions = self._context, self._sessions
        if sessions.policy.quotas:
            self._directory.quotas.begin_frame()
        context.session, context.identity = session.id, session.identity
        result_room = sessions.kept.bound(self._limits.session_result_bytes_max)
        result_room -= session.result_bytes
        remaining, size_bytes = islice(operations, self._room(session)), 0
        values: list[object] = []
        errors: list[list[Any]] = []
        for operation in remaining:
            if size_bytes >= result_room:
                break
            context.index = index
            try:
                if sessions.policy.is_active:
                    self._directory.admit(context, operation)
                reference = operation[0]
                if (
                    type(reference) is int
                    and len(operation) == 3
                    and (resource := session.opened.get(reference))
                    and not (resource.is_placeholder or resource.is_contested)
                ):
                    if resource.touched < self._changes.period or resource.tallies:
                        self._changes.touch_resource(resource)
                    context.resource, machine_context = resource, context.machine_context
                    machine_context.index = index
                    machine_context.time = context.time
                    machine_context.session = session.id
                    _, name, args = operation
                    command = resource.commands.get(name)
                    if command and (is_checked or tuple(map(type, args)) in command.plain):
                        value = command.function(resource.machine, machine_context, *args)
                    else:
                        value = resource.call(machine_context, name, args)
                    kind = type(value)
                    if not (INT_MIN <= value <= INT_MAX if kind is int else kind in _SMALL):
                        value, value_bytes = carry(value)
                        size_bytes += value_bytes
                else:
                    is_keyed = reference == DIRECTORY and operation[1] == ONCE
                    apply = self._apply_keyed if is_keyed else self._apply_slow
                    value, value_bytes = apply(session, operation, remaining, values, errors)
                    size_bytes, index = size_bytes + value_bytes, context.index
            except BaseException as error:  # noqa: BLE001 - whatever it is, it breaks the resource
                value, (fields, value_bytes) = None, self._failed(error, operation)
                errors.append([len(values), *fields])
                size_bytes += value_bytes
            values.append(value)
            index += 1
            if context.unsettled:
                self._frame.leave()
                if session.ended or context.budget.is_full:
                    break
        if count := len(values):
            size_bytes += RESULTS_BYTES + ANSWER_BYTES * count
            first = session.sequence + 1
            results = Results(session.id, first, index - 1, values, errors or None, size_bytes)
            session.keep(results)
            self._frame.applied.results.append(results)
        if count < len(operations):
            self._refuse_rest(session, index, len(operations) - count)

    def _apply_slow(
        self,
        session: Session,
        operation: list[Any],
        following: Iterator[list[Any]],
        values: list[object],
        errors: list[list[Any]],
    ) -> tuple[object, int]:
        """Apply a command that cannot take the fast path, or a whole transaction.

        A transaction marker consumes its commands from `following`. Errors, and all results but the
        last, are appended to the given lists. Returns the last result, and the approximate size of
        all of them.
        """
        reference = operation[0]
        if reference != DIRECTORY or operation[1] != TOGETHER:
            if type(reference) is list and CODEC_KEY in reference[3]:
                # Check the client's codec here rather than in `_resolve_and_apply`. That method
                # also applies the commands of an accepted transaction, which must not be rejected.
                self._context.enter(self._directory.itself)
                self._directory.check_claim(self._context, reference, {})
            return self._resolve_and_apply(session, operation)
        count, marker = operation[2][0], self._context.index
        operations = [*islice(following, count)]
        if len(operations) < count:
            cut = BadCommand(f"together: {len(operations)} commands follow, not {count}")
            positions = range(1 + len(operations))
            answers = Answers([None] * len(positions), dict.fromkeys(positions, cut))
        else:
            has_policy = self._sessions.policy.is_active
            self._context.provisional.begin_transaction()
            try:
                answers = self._transactions.do(session, operations, has_policy=has_policy)
            finally:
                self._context.provisional.end_transaction()
        return self._conclude(answers, marker, values, errors)

    def _apply_keyed(
        self,
        session: Session,
        marker: list[Any],
        following: Iterator[list[Any]],
        values: list[object],
        errors: list[list[Any]],
    ) -> tuple[object, int]:
        """Like `_apply_slow`, for an idempotency key's marker and the write that follows it."""
        context, index = self._context, self._context.index
        operations = [*islice(following, marker[2][0])]
        if (answers := self._keyed.instead(marker, operations)) is not None:
            return self._conclude(answers, index, values, errors)
        values.append(None)
        first, failures, rest = len(values), len(errors), iter(operations)
        operation = next(rest)
        context.move_to(index + 1)
        try:
            if self._sessions.policy.is_active:
                self._directory.admit(context, operation)
            value, size_bytes = self._apply_slow(session, operation, rest, values, errors)
        except BaseException as error:  # noqa: BLE001 - as in `_run`
            value, (fields, size_bytes) = None, self._failed(error, operation)
            errors.append([len(values), *fields])
        values.append(value)
        for _ in rest:  # such as the commands of a transaction whose marker was refused
            errors.append([len(values), *error_fields(NotDone("a key covers only one write"))])
            values.append(None)
            context.move_to(context.index + 1)
        if len(errors) == failures:
            self._keyed.record(marker, operations, values[first:])
        return values.pop(), size_bytes

    def _conclude(
        self, answers: Answers, marker: int, values: list[object], errors: list[list[Any]]
    ) -> tuple[object, int]:
        """Pass on the answers of the entries from `marker` on, as `_apply_slow` describes."""
        size_bytes = answers.size_bytes
        for position, error in answers.errors.items():
            fields, error_bytes = carry_error(error)
            errors.append([len(values) + position, *fields])
            size_bytes += error_bytes
        values += answers.values
        self._context.move_to(marker + len(answers.values) - 1)
        return values.pop(), size_bytes

    def _fail(self, operation: list[Any], error: BaseException) -> CommandError:
        """Break the resource of a transaction's command that failed after passing its dry run."""
        if isinstance(error, MachineFault):
            raise error
        what = ""
        if isinstance(error, CommandError | BadAnswer):
            what = f"raised {type(error).__name__} after it was accepted"
        return self._break(operation, error, what)

    def _refuse_rest(self, session: Session, index: int, count: int) -> None:
        """Refuse the `count` commands from the entry `index` on that `_run` did not apply."""
        first = session.sequence + 1
        if session.ended:
            self._refuse(session.id, first, index, count, _session_expired(session.id))
        elif self._context.budget.is_full:
            gap = SequenceGap(f"session {session.id}: {first} is for a later batch", first)
            self._refuse(session.id, first, index, count, gap, Untaken.LATE)
        else:
            overload = self._overloaded(session)
            self._refuse(session.id, first, index, count, overload, Untaken.FULL)

    def _room(self, session: Session) -> int:
        """Return how many more commands the session may run before it must acknowledge results.

        Returns 0 if the session has ended, or the batch has exceeded twice its work budget.
        """
        if session.ended or self._context.budget.used > 2 * BATCH_WORK_MAX:
            return 0
        return max(0, self._limits.session_window - (session.sequence - session.low_water))

    def _resolve_and_apply(self, session: Session, operation: list[Any]) -> tuple[object, int]:
        """Resolve a command's resource and apply it. Return the result and its approximate size.

        This handles fences, leases, names, the directory, placeholders and unopened resources.
        """
        context, directory = self._context, self._directory
        context.enter(directory.itself)
        if len(operation) == 4 and (lease := check_scope(context, directory, operation)):
            return self._act_for(lease, session, operation)
        reference, name, args = operation[:3]
        if type(reference) is list:
            return self._open_and_apply(session, reference, name, args)
        if reference == DIRECTORY:
            return carry(directory.itself.call(context, name, args))
        resource = directory.resources.get(reference)
        if resource is None:
            raise deleted(reference)
        directory.check_open(resource, session)
        given = carried_by(operation, resource, session.id)
        context.carried = context.index, given
        if resource.is_contested:
            directory.arguments.bind(context, resource, given, name)
        self._changes.touch_resource(resource)
        context.enter(resource)
        answer = carry(resource.call(context.for_machine(), name, args))
        directory.placeholders.applied(context, resource, resource, name)
        if reference not in session.opened:
            directory.mark_open(resource, session.id)
        return answer

    def _apply_accepted(self, session: Session, operation: list[Any]) -> tuple[object, int]:
        """Apply a command of a transaction, whose dry run has checked its fence and lease."""
        if acts_for_lease(operation):
            lease = self._sessions.leases.by_number[operation[3][LEASE_AT]]
            return self._act_for(lease, session, operation)
        return self._resolve_and_apply(session, operation[:3])

    def _act_for(self, lease: Lease, session: Session, operation: list[Any]) -> tuple[object, int]:
        """Apply a session's command so that the machine sees it as the lease's.

        The resource is opened for the lease, which owns whatever the command creates there. It is
        also opened for the session, whose client goes on to address it by ID. A directory command
        is the exception: it runs as the session, and finds the lease in `context.lease`.
        """
        context, directory = self._context, self._directory
        attempt = operation[3][ATTEMPT_AT]
        if attempt and session.id not in lease.followers:
            directory.follow_lease(lease, session.id)
        context.enter_lease(lease, attempt, as_owner=operation[0] != DIRECTORY)
        try:
            if operation[0] == DIRECTORY:  # directory commands still run as the session
                return carry(directory.itself.call(context, operation[1], operation[2]))
            answer = self._resolve_and_apply(session, operation[:3])
        finally:
            context.act_as(session)
        resource = directory.referred_to(operation[0])
        assert resource is not None, f"entry {context.index} succeeded without a resource"
        if resource.id not in lease.opened:
            directory.open_for_lease(context, resource, lease)
        return answer

    def _open_and_apply(
        self, session: Session, reference: list[Any], name: str, args: list[object]
    ) -> tuple[object, int]:
        """Open or create a resource by [name, type, version, configuration], and run a command.

        If the machine rejects the command, the resource is not opened, created or adopted.
        """
        context, directory = self._context, self._directory
        if isinstance(name, FailingName) and name.fault.resource_id == context.index:
            context.enter(directory.make_broken(context, *reference, fault=name.fault))
            raise KnownFault(name.fault)  # skip the constructor: this server may not know the type
        resource, note = directory.resolve(*reference)
        directory.check_open(resource, session)
        existing, record = resource is not None, None
        given = reference[3]
        if CODEC_KEY in given:
            claim, given = claim_in(given), without_claim(given)
            record = directory.codecs.after(context.identity, reference[0], resource, claim)
        context.carried = context.index, given
        if resource is None:
            candidate = resource = directory.make(context, *reference)
            directory.placeholders.created(context, resource, name)
        else:
            candidate = directory.placeholders.candidate(context.identity, resource, reference[3])
            if given:
                directory.arguments.bind(context, resource, given, name)
            if note and is_binding(context, resource):
                note = directory.arguments.lower_retention(resource, given, context.folkmoot_level)
            self._changes.touch_resource(resource)
        context.enter(resource)
        value, size_bytes = carry(candidate.call(context.for_machine(), name, args))
        context.record_retaining_resource()
        directory.placeholders.applied(context, resource, candidate, name)
        if not existing:
            directory.add(resource)
        answer = [resource.id, value, note if candidate is resource else None]
        if record is not None:
            directory.codecs.set(context, resource, record)
            if level_of(context.levels, PROGRAM) >= CODEC_FAULT_LEVEL:
                context.enter(resource)  # setting the codec has cleared the current resource
            answer.append(record)
        directory.mark_open(resource, session.id)
        if given or resource.session_limits:
            directory.arguments.opened(context, resource, session.id, given)
        return answer, size_bytes + 24

    def _failed(self, error: BaseException, operation: list[object]) -> tuple[list[object], int]:
        """Return the error fields, and their size, for a command that raised.

        A CommandError is an ordinary rejection, provided that it can be encoded and the command had
        no effect through its context. Any other failure of the machine breaks the resource.
        """
        context, what = self._context, ""
        is_missing = isinstance(error, MachineMissing) and context.resource.id == DIRECTORY
        if is_missing or isinstance(error, MachineFault):
            raise error
        if isinstance(error, UnknownType) and context.resource.id == DIRECTORY:
            raise self._missing_machine(error, operation) from error
        if isinstance(error, BadAnswer):
            what = "answered what no frame can carry"
        elif isinstance(error, CommandError):
            if context.index not in (context.effect, context.retained):
                try:
                    return carry_error(context.resource.refusal(error))
                except BadAnswer:
                    what = f"raised {type(error).__name__} with what no frame can carry"
            else:
                what = f"raised {type(error).__name__} after it had {CHANGED}"
        return carry_error(self._break(operation, error, what))

    def _missing_machine(self, error: UnknownType, operation: list[Any]) -> MachineMissing:
        """Return the error that stops this server at a resource type that it does not know.

        The server that admitted the command knows the type (core/replica/serving/admission.py).
        Rejecting the command here would silently make the replicas diverge.
        """
        index, (reference, _, args, *_) = self._context.index, operation
        name, type_name, *_ = args if reference == DIRECTORY else reference
        fault = Fault.unserved(index, DIRECTORY if reference == DIRECTORY else index)
        return MachineMissing([Unserved(name, type_name, error.here, fault)])

    def _break(self, operation: list[object], error: BaseException, what: str) -> CommandError:
        """Mark the resource whose command failed as broken, and return the client's error.

        A resource that the command was creating is added in the broken state. The directory cannot
        be broken: its failure raises MachineFault, unless the fault was already known.
        """
        context, (reference, name, *_) = self._context, operation
        resource = context.resource
        if resource.id == DIRECTORY:
            if isinstance(error, KnownFault):
                return BadCommand(f"the directory is known to fail {error.fault}: not applied")
            check_cause(context.index, DIRECTORY, "the directory", repr(name), error)
            raise MachineFault(
                f"entry {context.index}: {name!r} of the directory failed: "
                f"{type(error).__name__}: {error}",
                Fault.of(context.index, DIRECTORY, repr(name), f"raised {type(error).__name__}"),
            ) from error
        if type(reference) is list:
            context.record_retaining_resource()
        if resource.id not in self._directory.resources:
            self._directory.add(resource)
        return context.quarantine(resource, repr(name), error, what)

    def _refuse(
        self,
        session_id: int,
        sequence: int,
        index: int,
        count: int,
        error: FolkmootError,
        untaken: Untaken | None = None,
    ) -> None:
        """Fail commands without applying them, consuming sequence numbers or caching results."""
        fields = error_fields(error)
        errors = [[offset, *fields] for offset in range(count)]
        last = index + count - 1
        self._frame.applied.results.append(
            Results(session_id, sequence, last, [None] * count, errors, untaken=untaken)
        )
        self._frame.leave()

    def _overloaded(self, session: Session) -> Overloaded:
        bytes_max = self._sessions.kept.bound(self._limits.session_result_bytes_max)
        return Overloaded(
            f"session {session.id} has {session.sequence - session.low_water} answers of "
            f"{session.result_bytes} bytes that it has not acknowledged "
            f"(session_window is {self._limits.session_window}, "
            f"session_result_bytes_max {bytes_max})"
        )


def _session_expired(session_id: int) -> SessionExpired:
    return SessionExpired(f"session {session_id} has ended; this command was not applied")
