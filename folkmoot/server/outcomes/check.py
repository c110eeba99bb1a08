"""Compares a replay with the recorded outcomes. The package's docstring has the rules."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import suppress
from typing import Any

from folkmoot.core.errors import NotDone, RemoteProtocolError, ReplayMismatch
from folkmoot.core.protocol.batch import Batch, Kind
from folkmoot.core.protocol.client_frames import DIRECTORY, decode_operations
from folkmoot.core.protocol.levels import level_of
from folkmoot.core.raft import Configuration
from folkmoot.core.state.apply_results import Applied
from folkmoot.core.state.machine import is_built_in
from folkmoot.core.state.machine_faults import changed
from folkmoot.core.state.multiplexer import Multiplexer
from folkmoot.core.state.resources.directory import TOGETHER
from folkmoot.core.state.resources.resource import Resource
from folkmoot.server.outcomes.digests import agree, digest_of
from folkmoot.server.outcomes.fingerprint import CONSTANTS, changed_parts, fingerprint_of
from folkmoot.server.outcomes.records import (
    CHECKSUM,
    Difference,
    Digests,
    Faults,
    faults_in,
    rejections_in,
)
from folkmoot.server.storage.log_store import LogStore

DIFFERENCES_MAX = 20
"""The most resources whose differences are reported."""

_CORRECT_IT = (
    "increase type_version and make the change only under context.version, or go back to the "
    "previous code"
)
_OTHER_CAUSES = (
    "If the edit did not change the logic, look for a query that changes the state, as reading a "
    "defaultdict does (make it read-only), an unordered snapshot (sort it), or a new version of "
    "Python or of a library. In each case, save a backup with the previous code and versions, and "
    "restore it with the new ones"
)
_ACCEPT_ALONE = (
    "To accept the difference and let the new {what} recompute the past, which can undo "
    "acknowledged writes, stop the server and delete {path}"
)
_ACCEPT_IN_CLUSTER = (
    "A member of a cluster cannot accept the difference, because members replay different parts of "
    "the log. To use this {what} as it is, save a backup with the previous {what}, and restore "
    "that into a new cluster"
)
_OTHER_INPUT = (
    "The code is unchanged, so a variable, file or setting that it reads has changed, or it is not "
    "deterministic. Nothing is lost: run this again with the previous value"
)
_NOT_STRICT = "If the new state is intended, set folkmoot_strict_replay = False in its class"
_MAY_BE_HARMLESS = (
    f"The machine has changed. Unless this is harmless, such as a new field, {_CORRECT_IT}"
)
_SAME_CODE = (
    "The machine's code seems unchanged, so it is not deterministic, its snapshot is incomplete or "
    "unordered, a query changes its state, or Python, a library or a setting that it uses has "
    "changed"
)


class ReplayCheck:
    """Compares one replay with the store's records. It writes nothing.

    Create it when `state` has been restored from the snapshot, and call `compare` after each batch.
    """

    def __init__(self, store: LogStore, state: Multiplexer, members: Configuration) -> None:
        self._state = state
        self._kinds = state.directory.types.machines
        self.fingerprints = {
            name: fingerprint_of(kind)
            for name, kind in self._kinds.items()
            if not is_built_in(kind)
        }
        header, records = store.outcomes.read()
        if header is None or header[0] != store.identity.directory_id:
            header, records = (None, {}, []), []
        _, previous, reported = header
        self._changes = {
            name: parts
            for name, own in self.fingerprints.items()
            if (parts := changed_parts(previous.get(name, {}), own))
        }
        """The changed parts of the fingerprint, for each type whose code has changed."""
        self.differences = [
            Difference(*one) for one in reported if one[0] > state.index and not self._changes
        ]
        """What to report. An earlier start's findings stay until a compaction or new code."""
        self._are_original = not self.differences
        """Whether the records are what clients were told, rather than that start's outcomes."""
        self.last_index = _last_in_log(store, records)
        """The index up to which the records show that this member has applied its log, or 0."""
        records = [one for one in records if state.index < one[0] <= self.last_index]
        self._records = {one[0]: one for one in records}
        if previous:
            self._refine_finished(store)
        # Only the latest digest of each resource is compared, so the check costs at most as much
        # as one snapshot, however long the server has run.
        latest = {number: (one[0], digest) for one in records for number, digest in one[4]}
        self._digests: dict[int, dict[int, bytes]] = {}
        for number, (index, digest) in latest.items():
            self._digests.setdefault(index, {})[number] = digest
        self._seen = {i: one for i in latest if (one := state.directory.resources.get(i))}
        """The resources with digests that have existed so far, for naming one that is now gone."""
        self._uncreated = sorted((i for i in latest if i > state.index), reverse=True)
        self._excused: set[int | str] = {
            index for index, number in state.known_faults if number == DIRECTORY
        }
        """The IDs and names of the resources whose outcomes a fault may have changed.

        A quarantine, a majority's verdict or corrected code can add or remove a fault. That rightly
        changes the later commands of the resource, and whatever was done together with them.
        """
        self._is_sole_voter = members.is_alone(store.identity.node_id)
        self._to_accept = _ACCEPT_ALONE if len(members.members) <= 1 else _ACCEPT_IN_CLUSTER
        self._path = store.outcomes.path

    def _refine_finished(self, store: LogStore) -> None:
        """Correct `Multiplexer.finished` from the records. Changed code may hang at any entry."""
        finished = self._state.finished
        applied_here = max(self.last_index, min(finished.last_index, store.applied[0]))
        finished.last_index = 0 if self._changes else applied_here
        for _, _, _, faults, _ in self._records.values():
            finished.excluded.update(index for index, _ in faults)

    def compare(self, batch: Batch, applied: Applied) -> Digests:
        """Compare the batch that was just applied, and return the digests that this computed.

        Raises ReplayMismatch, or MachineFault if a machine newly fails.
        """
        while self._uncreated and self._uncreated[-1] <= batch.last_index:
            if resource := self._state.directory.resources.get(self._uncreated.pop()):
                self._seen[resource.id] = resource
        record = self._records.pop(batch.last_index, None)
        if record is None or record[1] != batch.data[CHECKSUM]:
            self._excuse(faults_in(applied))
            return ()
        _, _, rejections, faults, _ = record
        if faults or applied.failed:
            self._excuse(faults)
            self._refuse_new_faults(applied)
            self._excuse(faults_in(applied))
        before, now = dict(rejections), dict(rejections_in(applied, batch.first_index))
        if before.keys() != now.keys():
            for commands in _transactions(batch):
                self._compare_commands(commands, before, now)
        digests = self._digests.get(batch.last_index)
        return [(i, self._compare_state(i, one)) for i, one in digests.items()] if digests else ()

    def _excuse(self, faults: Faults) -> None:
        for _, number in faults:
            self._excused.add(number)
            if resource := self._resource(number):
                self._excused.add(resource.name)

    def _refuse_new_faults(self, applied: Applied) -> None:
        """Raise MachineFault if a machine fails in a batch where it had succeeded.

        `Multiplexer.expect` does not cover the last entries of a server that was killed. In a
        cluster, an exception from unchanged code is left to the majority's vote.
        """
        expected = self._excused | {number for _, number in self._state.known_faults}
        for one in applied.failed:
            if one.fault.resource_id in expected or one.cause is None:
                return  # the batch's later faults may be consequences of this one
            if self._changes or self._is_sole_voter or one.fault.is_timeout:
                raise changed(one.resource, one.fault, one.cause) from one.cause

    def _compare_commands(
        self, commands: dict[int, Any], before: dict[int, str], now: dict[int, str]
    ) -> None:
        """Compare one command or transaction, given the batch's old and new error codes."""
        codes = {i: now.get(i) or before[i] for i in commands if (i in before) != (i in now)}
        if not codes or self._follows_from_fault(commands):
            return
        # In a transaction, name the command that caused the others to be rejected.
        index = min(
            codes,
            key=lambda i: (
                codes[i] == NotDone.code,
                self._identify(commands[i][0])[1] not in self.fingerprints,
            ),
        )
        reference, command, *_ = commands[index]
        name, _, where = self._identify(reference)
        how = (
            f"had succeeded, but the replay rejects it ({codes[index]})"
            if index in now
            else f"had been rejected ({codes[index]}), but succeeds in the replay"
        )
        text = f"entry {index}: {command!r} of {where} {how}"
        if self._changes:
            raise self._refusal(index, text)
        if index in now and self._are_original:
            raise _mismatch(index, f"{text}. {_OTHER_INPUT}. {self._how_to_accept('environment')}")
        self._report(index, name, f"{text}. {_SAME_CODE}")

    def _follows_from_fault(self, commands: dict[int, Any]) -> bool:
        """Return whether a fault explains these commands' difference, and if so excuse them all."""
        targets: set[int | str] = {*commands}  # a resource that a command creates has its index
        fences: set[int | None] = set()
        for reference, _, _, *fence in commands.values():
            targets.add(reference[0] if type(reference) is list else reference)
            if resource := self._resource(reference):
                targets |= {resource.id, resource.name}
            fences.update(one[0] for one in fence)
        # A command of the directory can refer to any resource in its arguments.
        if self._excused and (DIRECTORY in targets or self._excused & (targets | fences)):
            self._excused |= targets
            return True
        return False

    def _compare_state(self, number: int, recorded: bytes) -> bytes:
        """Compare a resource with its recorded digest, and return its current one."""
        digest, index = digest_of(self._state, self._resource(number)), self._state.index
        if agree(digest, recorded) or number in self._excused:
            return digest
        name, type_name, where = self._identify(number)
        text = f"by entry {index}, the replay has left {where} in a different state than before"
        parts = self._changes.get(type_name, set())
        if parts - {CONSTANTS} and self._kinds[type_name].folkmoot_strict_replay:
            raise self._refusal(index, text, f"{_NOT_STRICT}. ")
        self._report(index, name, f"{text}. {_MAY_BE_HARMLESS if parts else _SAME_CODE}")
        return digest

    def _resource(self, reference: Any) -> Resource | None:
        table = self._state.directory
        is_name = type(reference) is list
        return table.named(reference[0]) if is_name else table.resources.get(reference)

    def _identify(self, reference: Any) -> tuple[str, str, str]:
        """Return the name, the type and a description of a resource, which may not exist."""
        resource = self._resource(reference)
        if resource is None and type(reference) is list:
            name, type_name, version, _ = reference
        elif resource := resource or self._seen.get(reference):
            name, type_name, version = resource.name, resource.type_name, resource.version
        else:
            where = "the directory" if reference == DIRECTORY else f"resource {reference}"
            return where, "", where
        version = max(version, level_of(self._state.levels, type_name))
        return name, type_name, f"{type_name} {name!r} (context.version {version})"

    def _refusal(self, index: int, text: str, alternative: str = "") -> ReplayMismatch:
        types = ", ".join(sorted(self._changes))
        is_constant = all(parts == {CONSTANTS} for parts in self._changes.values())
        cause = f"A constant that {types} uses" if is_constant else f"The code of {types}"
        remedy = f"Nothing is lost: {_CORRECT_IT}. {_OTHER_CAUSES}. {alternative}"
        remedy += self._how_to_accept("code")
        return _mismatch(index, f"{text}. {cause} has changed. {remedy}")

    def _how_to_accept(self, what: str) -> str:
        return self._to_accept.format(what=what, path=self._path)

    def _report(self, index: int, name: str, text: str) -> None:
        is_new = all(one.name != name for one in self.differences)
        if is_new and len(self.differences) < DIFFERENCES_MAX:
            self.differences.append(Difference(index, name, text))


def _mismatch(index: int, text: str) -> ReplayMismatch:
    error = ReplayMismatch(text)
    error.index = index
    return error


def _last_in_log(store: LogStore, records: Sequence[Sequence[Any]]) -> int:
    """Return the index of the last record whose batch is in the log after the snapshot, or 0."""
    for record in reversed(records):
        index: int = record[0]
        if store.compaction.index < index <= store.last_index:
            batch = store.read(index, 1)[0]
            if (batch.last_index, batch.data[CHECKSUM]) == (index, record[1]):
                return index
    return 0


def _transactions(batch: Batch) -> Iterator[dict[int, Any]]:
    """Yield the operations of each transaction or single command of a batch, by log index."""
    first_index = batch.first_index
    for group in batch.groups:
        operations = []
        if group.kind == Kind.COMMANDS:
            with suppress(RemoteProtocolError):  # all code rejects a malformed group
                operations = decode_operations(group.payload)
        end = 0
        while end < len(operations):
            reference, name, args, *_ = operations[end]
            is_marker = reference == DIRECTORY and name == TOGETHER
            start, end = (end + 1, end + 1 + args[0]) if is_marker else (end, end + 1)
            yield dict(enumerate(operations[start:end], first_index + start))
        first_index += group.count
