"""Handles calls that mention a feature whose feature level is not active yet.

Pure: no I/O, no clock, no randomness.

Raising the level makes a rollback to the previous release impossible, so only a call that would
really use the feature raises it. Other calls are rewritten into a form that the previous release
can apply:

    a creation setting that would have no effect    the same command without that setting
    a command that would not use the feature        the older command of `LevelRule.instead`
    a command that would fail                       a marker with its error

A transaction is decided as a whole. The decision needs the current state, so the call is deferred
until this server has caught up with the log and applied the session's earlier commands. The client
resends it meanwhile. The common case, a creation setting for an existing resource, never waits.

Another client can still write between the decision and the entry. The level may then rise for a
call that fails, or a resource may be created without the setting, which the client warns about.
"""

from __future__ import annotations

import math
from collections.abc import Iterator
from contextlib import suppress
from functools import partial
from typing import Any, NamedTuple

from folkmoot.core.errors import BadCommand, CommandError
from folkmoot.core.protocol.batch import COMMANDS_HEADER, Group
from folkmoot.core.protocol.client_frames import DIRECTORY, encode_commands
from folkmoot.core.protocol.levels import PROGRAM, PROGRAM_LEVEL, RAISING, higher, level_of
from folkmoot.core.protocol.releases import oldest_release
from folkmoot.core.replica.local_member import LocalMember
from folkmoot.core.replica.membership.machine_versions import MemberTypes
from folkmoot.core.replica.membership.upgrade import Upgrade
from folkmoot.core.replica.serving.admission import behind_marker, command_rule, refusal
from folkmoot.core.replica.serving.connection import ClientConnection
from folkmoot.core.replica.serving.corrections import Correction
from folkmoot.core.replica.serving.read_gate import ReadGate
from folkmoot.core.replica.serving.read_queue import PendingRead
from folkmoot.core.state.applying.rehearsal import LevelDryRun
from folkmoot.core.state.machine import LevelRule
from folkmoot.core.state.resources.directory import TOGETHER, Directory
from folkmoot.core.state.sessions.table import Session

CURRENT_S = 5.0
"""After catching up with the log for a deferred command, the server treats its state as current for
that command for this long. The time is limited because the client may cancel the command and reuse
its sequence number for a later one.
"""


class _Rewrite(NamedTuple):
    operation: list[Any]
    correction: Correction | None = None


class _Call:
    """One command, with the rules by which it or its settings need an inactive feature level."""

    def __init__(self, directory: Directory, operation: list[Any], active_level: int) -> None:
        self._directory = directory
        self._operation = operation
        reference, name, args = operation[:3]
        self._name_at = 2 if (reference, name) == (DIRECTORY, "open") else 0
        self._target = target = operation[self._name_at]
        self._resource = directory.referred_to(target)
        rule = command_rule(directory, reference, name)
        self._rule = rule if rule is not None and rule.level_for(args) > active_level else None
        self._settings: dict[str, LevelRule] = {}
        if type(target) is list:
            self._settings = directory.level_rules.settings_above(
                active_level, target[1], target[3]
            )
        self.is_gated = bool(self._rule or self._settings)

    @property
    def may_use_feature(self) -> bool:
        return bool(self._rule or self._creation_rules())

    def features(self) -> list[str]:
        """Return the inactive features that the command would use if it succeeded.

        May raise CommandError if the command would fail.
        """
        rules = self._creation_rules()
        if self._rule is not None and self._older_command() is None:
            rules.append(self._rule)
        return [rule.feature for rule in rules]

    def rewritten(self, failure: CommandError | None) -> _Rewrite:
        """Rewrite the command so that it can be applied at the active feature level.

        The command must either use no new feature, or be expected to fail with `failure`.
        """
        operation = [*self._operation]
        if self._rule is not None:
            if failure is not None:
                return _Rewrite(refusal(failure), failure)
            older = self._older_command()
            assert older is not None, f"{operation[1]!r} uses {self._rule.feature}"
            operation[1:3] = older
        if not self._settings:
            return _Rewrite(operation)
        *identity, config = self._target
        kept = {name: value for name, value in config.items() if name not in self._settings}
        operation[self._name_at] = [*identity, kept]
        return _Rewrite(operation, partial(_note, self._directory, self._target))

    def _creation_rules(self) -> list[LevelRule]:
        if self._resource is not None:
            return []
        return [rule for rule in self._settings.values() if rule.is_used_by(self._target[3])]

    def _older_command(self) -> tuple[str, list[Any]] | None:
        if self._rule is None or self._rule.instead is None:
            return None
        if self._resource is None:
            machine = self._directory.types.try_machine(self._target[1], self._target[3])
        else:
            machine = self._resource.machine
        return self._rule.instead(machine, *self._operation[2])


class FeatureGate:
    """Keeps new features out of the log until their feature level is active."""

    def __init__(
        self, local: LocalMember, members: MemberTypes, upgrade: Upgrade, read_gate: ReadGate
    ) -> None:
        self._member = local
        self._members = members
        self._upgrade = upgrade
        self._read_gate = read_gate
        self.is_needed = True
        """Whether commands must pass through this gate. False once the newest feature level is
        active, because feature levels never decrease.
        """
        self.warning = ""
        """The warning for the client, if the latest call of `sift` has requested a higher level."""

    def sift(self, connection: ClientConnection, group: Group, now: float) -> Group:
        """Return the leading commands that may enter the log now, rewritten where necessary.

        The rest of the frame is deferred.
        """
        state, self.warning = self._member.multiplexer, ""
        active_level = level_of(state.levels, PROGRAM)
        self.is_needed = active_level < PROGRAM_LEVEL
        if not self.is_needed or not state.directory.level_rules.may_apply(
            group.decoded, active_level
        ):
            return group
        calls = [_Call(state.directory, one, active_level) for one in group.decoded]
        if not any(call.is_gated for call in calls):
            return group
        rewrites = [*self._rewrites(connection, group, calls, now)]
        session_id, first, low_water, event_index = COMMANDS_HEADER.unpack_from(group.payload)
        for sequence, (_, correction) in enumerate(rewrites, first):
            if correction is not None and connection.delivery is not None:
                connection.delivery.correct(sequence, correction)
        operations = [one.operation for one in rewrites]
        payload = encode_commands(session_id, first, low_water, event_index, operations)
        return Group(group.kind, len(operations), payload, operations)

    def _rewrites(
        self, connection: ClientConnection, group: Group, calls: list[_Call], now: float
    ) -> Iterator[_Rewrite]:
        """Yield each command in the form in which it may enter the log.

        Stops at the first command that must wait, whether for this server to catch up, for the
        session's earlier commands or for a higher feature level.
        """
        session_id, first, low_water, _ = COMMANDS_HEADER.unpack_from(group.payload)
        session = self._member.multiplexer.sessions.get(session_id)
        if session is None:
            return
        # Avoid deferring a frame that was resent after a resume: this server has just caught up,
        # and the client would have to reconnect to send it again.
        is_resumed = low_water < connection.resumed_at
        has_predecessor = first > session.sequence + 1
        for unit in _units(group.decoded):
            rewrites = None
            if not any(call.may_use_feature for call in calls[unit]):
                rewrites, has_predecessor = [call.rewritten(None) for call in calls[unit]], True
            elif first + unit.start <= session.sequence:
                rewrites = [_Rewrite(refusal(BadCommand("repeated"))) for _ in calls[unit]]
            elif is_resumed or (
                self._is_current(connection, first + unit.start, first + group.count - 1, now)
                and not has_predecessor
            ):
                rewrites = self._decide(session, group.decoded[unit], calls[unit], now)
            if rewrites is None:
                return
            yield from rewrites

    def _decide(
        self, session: Session, operations: list[Any], calls: list[_Call], now: float
    ) -> list[_Rewrite] | None:
        """Dry-run a command or transaction, and return its rewritten entries.

        If it uses a feature that all members support, request the upgrade and return None instead.
        """
        state = self._member.multiplexer
        types, levels = state.directory.types, state.directory.level_rules.features
        markers = 1 if len(operations) > 1 else 0
        try:
            rehearsal = LevelDryRun(state, session, higher(state.levels, types.built_in_levels))
            rehearsal.check(operations[markers:], is_transaction=bool(markers))
            features = [feature for call in calls for feature in call.features()]
        except CommandError as failure:
            return [call.rewritten(failure) for call in calls]
        if not features:
            return [call.rewritten(None) for call in calls]
        feature = max(features, key=levels.__getitem__)
        if obstacle := self._members.obstacle(types.levels_at(levels[feature])):
            error = BadCommand(f"{feature} needs feature level {levels[feature]}, but {obstacle}")
            return [
                _Rewrite(refusal(error)) if call.may_use_feature else call.rewritten(None)
                for call in calls
            ]
        self._upgrade.request(now, feature)
        self.warning = (
            f"{RAISING} to {levels[feature]}, because it is the first use of {feature}: releases "
            f"before {oldest_release(levels[feature])} can no longer open the data. To return to "
            "one, restore a backup from before this call"
        )
        return None

    def _is_current(
        self, connection: ClientConnection, sequence: int, last: int, now: float
    ) -> bool:
        """Return whether this server has caught up with the log since it saw command `sequence`.

        A catch-up is valid for CURRENT_S. Without a valid one, start catching up for all commands
        up to sequence number `last`, unless a catch-up is already in progress.
        """
        if connection.current_until == math.inf:
            return False
        if sequence <= connection.current_for and now < connection.current_until:
            return True

        def caught_up() -> None:
            connection.current_until = self._member.clock() + CURRENT_S

        self._read_gate.when_current(PendingRead(connection, 0, 0, 0, 0, b"", 0, then=caught_up))
        connection.current_for, connection.current_until = last, math.inf
        return False


def _units(operations: list[Any]) -> Iterator[slice]:
    """Split a frame into single commands and whole transactions, including their headers."""
    start = 0
    while start < len(operations):
        is_marker = operations[start][:2] == [DIRECTORY, TOGETHER]
        stop = behind_marker(operations, start).stop if is_marker else start + 1
        yield slice(start, stop)
        start = stop


def _note(directory: Directory, reference: list[Any]) -> str | None:
    """Describe how a resource differs from the settings that a client asked for."""
    with suppress(CommandError):
        return directory.resolve(*reference)[1]
    return None
