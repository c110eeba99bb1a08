"""Rebuilds the replicated state from a snapshot.

Pure: no I/O, no clock, no randomness.

A snapshot consists of the records that snapshot_freeze.py serialized, and the entries that still
own items (core/protocol/snapshot_data.py). Those entries are not applied again. Each goes to its
machine's `restore_item`, which checks no conditions and produces no events or results.

Sessions and items refer to resources, so the order matters: first the core record with the
cluster-wide fields, then resources, then sessions, and finally all items in log order.

`Multiplexer.restoring` runs the restore in steps. A starting server runs them all at once, and a
running server spreads them over iterations of its loop.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from typing import Any

import attrs

from folkmoot.core.errors import (
    BadCommand,
    RemoteProtocolError,
    StorageCorrupt,
    UsageError,
    text_of,
)
from folkmoot.core.protocol.codec import is_dict_of, pack, unpack
from folkmoot.core.protocol.fault_record import Fault
from folkmoot.core.protocol.levels import Levels, check_known
from folkmoot.core.protocol.snapshot_data import ONE, Items, RecordKind, SnapshotSource
from folkmoot.core.state.access.policy import Policy
from folkmoot.core.state.deadlines import Deadlines
from folkmoot.core.state.leases.table import Lease, LeaseClock
from folkmoot.core.state.machine_faults import BrokenMachine, MachineFault, MachineMissing, Unserved
from folkmoot.core.state.resources.directory import Directory
from folkmoot.core.state.resources.resource import Resource
from folkmoot.core.state.resources.resource_types import UnknownType
from folkmoot.core.state.sessions.session_state import LEASE_RECORD
from folkmoot.core.state.sessions.table import Session, SessionTable

BROKEN_FIELDS = 9
"""The length of a broken resource's record, which has no state and appends the fault."""
_DISCARDED = "discarded"
_KEYS = "idempotency keys"
_DELETIONS = "deletions"
CORE_VERSION = 1
"""The format version of all records. It is stored in the core record, which comes first."""


class ItemContext:
    """The context of `restore_item` (see `RestoreContext`)."""

    __slots__ = ("_deadlines", "index", "resource_id", "session", "time")

    def __init__(self, deadlines: Deadlines) -> None:
        self._deadlines = deadlines
        self.index = 0
        self.time = 0
        self.session = 0
        self.resource_id = 0

    def set_deadline(self, key: str, time: int) -> None:
        """Set the deadline of a key."""
        self._deadlines.set(self.resource_id, key, time)


class Restore:
    """Loads one snapshot into an empty state.

    - After `run`, `index`, `time` and `epoch` are those of the snapshot.
    """

    def __init__(
        self,
        directory: Directory,
        sessions: SessionTable,
        deadlines: Deadlines,
        source: SnapshotSource,
        known: Iterable[Fault] = (),
    ) -> None:
        """A resource with a `known` fault up to the snapshot's index is restored as broken."""
        self.index = 0
        self.time = 0
        self.epoch = 0
        self.levels: Levels = {}
        self.unix_offset: int | None = 0
        self._directory = directory
        self._sessions = sessions
        self._deadlines = deadlines
        self._source = source
        self._known = {one.resource_id: one for one in known}
        self.broken: list[int] = []
        """The IDs of resources that are intact in the snapshot, but known to be broken."""
        self._events: dict[bytes, bytes] = {}
        self._constructor_error: BaseException | None = None
        self._missing: list[Unserved] = []
        """Resources that lack a machine. They are reported together, before sessions are loaded."""

    def run(self) -> Iterator[int]:
        """Restore the whole state, yielding the number of items so far after each step."""
        yield from self.take_records()
        yield from self.take_items()

    def take_records(self) -> Iterator[int]:
        """Restore the cluster-wide fields, resources and sessions, yielding 0 after each record."""
        loaders = {
            RecordKind.CORE: self._load_core,
            RecordKind.RESOURCE: self._load_resource,
            RecordKind.SESSION: self._load_session,
        }
        before = (0, 0)
        for kind, number, data in self._source.records():
            where = f"record {number} of kind {kind}"
            if not before < (kind, number) or (not before[0] and kind != RecordKind.CORE):
                raise StorageCorrupt(
                    f"{where} follows (kind, number) {before}: the snapshot is out of order"
                )
            before = (kind, number)
            if kind != RecordKind.RESOURCE:
                self._check_missing()
            try:
                loaders[RecordKind(kind)](unpack(data))
            except (
                RemoteProtocolError,
                TypeError,
                ValueError,
                LookupError,
                AttributeError,
            ) as error:
                raise StorageCorrupt(
                    f"{where}, {len(data)} bytes, is malformed: {type(error).__name__}: {error}"
                ) from error
            yield 0
        self._check_missing()
        if not before[0]:
            raise StorageCorrupt("the snapshot has no core record")

    def take_items(self) -> Iterator[int]:
        """Pass the retained entries to their machines, skipping deleted and broken resources."""
        count = 0
        for items in self._source.items():
            self._take(items)
            count += len(items.indexes)
            yield count

    def _check_missing(self) -> None:
        if self._missing:
            raise MachineMissing(self._missing) from self._constructor_error

    def _load_core(self, fields: list[Any]) -> None:
        version, *fields = fields
        if version != CORE_VERSION:
            raise StorageCorrupt(
                f"the snapshot has records of version {version}, but this release reads only "
                f"version {CORE_VERSION}: use the release that wrote it"
            )
        self.index, self.time, self._sessions.floor, self.epoch, *more = fields
        self.levels = more[0] if more else {}
        if not is_dict_of(int, self.levels):
            raise TypeError(f"levels {self.levels!r:.80}")
        # Check first, so that no machine is blamed for failing to load a newer format.
        where = f"the snapshot up to entry {self.index}"
        check_known(self.levels, self._directory.types.levels, where)
        self.unix_offset = more[1] if len(more) > 1 else None
        policy = more[2:]
        if policy[-2:-1] == [_DELETIONS]:
            *policy, _, pairs = policy
            self._sessions.deletions = dict(pairs)
        if policy[-2:-1] == [_KEYS]:
            *policy, _, chunks = policy
            self._sessions.keys.restore(chunks)
        if policy[-2:-1] == [_DISCARDED]:
            *policy, _, ranges = policy
            self._sessions.discarded = [[int(after), int(upto)] for after, upto in ranges]
        if policy and type(policy[-1]) is list:  # the last field of a policy is a dict
            self._sessions.leases.clock = LeaseClock(*policy.pop())
        self._sessions.policy = Policy.of(policy)

    def _load_resource(self, fields: list[Any]) -> None:
        if self._directory.named(fields[1]) or fields[0] in self._directory.resources:
            raise ValueError(f"a second resource with the id or the name of {fields[:2]!r:.80}")
        if len(fields) == BROKEN_FIELDS:
            self._add_broken(fields[:6], Fault.unpack(fields[-1]), int(fields[6] or 0))
            return
        known = self._known.get(fields[0])
        if known is not None and known.index <= self.index:
            self._add_broken(fields[:6], known)
            self.broken.append(known.resource_id)
            return
        *identity, state, deadlines = fields
        resource = self._add_resource(identity)
        if resource is None:
            return
        if resource.by_entries is not (deadlines is None):
            raise UsageError(
                f"this server cannot serve {resource.describe()}: it was saved with a different "
                "retention. Change the machine's `retention` back to its previous value"
            )
        if state is not None:
            method = "restore_remainder" if resource.by_entries else "restore"
            data = unpack(state)
            try:
                getattr(resource.machine, method)(data)
            except BaseException as error:  # even SystemExit must be reported as a fault
                raise self._fault(resource, f"{method}()", error) from error
            if resource.machine.has_record:  # restoring may have just set `has_record`
                resource.touched = 0
        for key, time in deadlines or ():
            self._deadlines.set(resource.id, key, time)

    def _add_resource(self, identity: list[Any]) -> Resource | None:
        """Add a resource with an empty machine, or record it as missing and return None."""
        resource_id, name, type_name, version, config, _ = identity
        types = self._directory.types
        try:
            types.check_type(type_name, version)
            machine = types.try_machine(type_name, config)
        except BadCommand as error:
            why = error.here if isinstance(error, UnknownType) else str(error)
            self._constructor_error = self._constructor_error or error.__cause__
            fault = Fault.unserved(resource_id, resource_id)
            self._missing.append(Unserved(name, type_name, why, fault))
            return None
        resource = Resource.restored(identity, machine)
        self._directory.add(resource, is_restored=True)
        return resource

    def _add_broken(self, identity: list[Any], fault: Fault, last_token: int = 0) -> None:
        """Add a broken resource, whose type this server need not know."""
        machine = BrokenMachine(fault, last_token)
        resource = Resource.restored(identity, machine)
        self._directory.add(resource, is_restored=True)
        self._directory.broken[resource.id] = resource

    def _load_session(self, fields: list[object]) -> None:
        session: Session
        if fields[0] == LEASE_RECORD:
            session = Lease.from_record(fields, self._directory.resources)
        else:
            session = Session.restore(fields, self._directory.resources, self._events)
            if not session.ended and self._sessions.by_secret(session.secret_hash) is not None:
                raise ValueError(f"session {session.id} has the secret of another")
        if session.ended:
            self._sessions.add_leaving(session)
        else:
            self._sessions.add(session)

    def _take(self, items: Items) -> None:
        context = ItemContext(self._deadlines)
        resources = self._directory.resources
        ordinals = items.ordinals
        entries = zip(
            *(items.indexes, items.times, items.sessions, items.resources, items.operations),
            strict=True,
        )
        for position, (index, time, session, resource_id, operation) in enumerate(entries):
            try:
                name, args = operation
            except (TypeError, ValueError) as error:
                raise StorageCorrupt(
                    f"entry {index} of the snapshot is malformed: expected [name, arguments]"
                ) from error
            resource = resources.get(resource_id)
            if resource is None or resource.fault is not None:
                continue
            context.index = index
            context.time = time
            context.session = session
            context.resource_id = resource_id
            live = ordinals.get(position, ONE) if ordinals else ONE
            if resource.owned is not None:
                resource.owned.restore(index, live)
            try:
                resource.machine.restore_item(context, name, args, live)
            except BaseException as error:
                call = f"restore_item({name!r}) at entry {index}"
                raise self._fault(resource, call, error) from error

    def _fault(self, resource: Resource, call: str, error: BaseException) -> MachineFault:
        return MachineFault(
            f"{call} of {resource.describe()} failed: {type(error).__name__}: {text_of(error)}",
            Fault.of(self.index, resource.id, call, f"raised {type(error).__name__}"),
        )


def has_unix_offset(core: bytes) -> bool:
    """Return whether a snapshot's core record has the offset from log time to Unix time.

    Leaders have logged that offset since release 0.2.0.
    """
    return unpack(core)[6:7] not in ([], [None])


def has_origin(session: bytes) -> bool:
    """Whether a session record has the client's origin, which servers have logged since 0.1.0."""
    return any(type(field) is str and field for field in unpack(session)[8:9])


def encode_core(
    index: int,
    time: int,
    sessions: SessionTable,
    epoch: int,
    levels: Levels,
    unix_offset: int | None,
    discarded: Sequence[list[int]] = (),
) -> bytes:
    """Encode a snapshot's core record, which holds the cluster-wide fields.

    A restore from a backup passes the ranges of log indexes that it skips as `discarded`. They are
    appended to those of earlier restores.
    """
    fields = [CORE_VERSION, index, time, sessions.floor, epoch, levels, unix_offset]
    ranges = [*sessions.discarded, *discarded]
    restores = [_DISCARDED, ranges] if ranges else []
    keys = [_KEYS, sessions.keys.snapshot()] if sessions.keys.size else []
    deletions = [_DELETIONS, list(sessions.deletions.items())] if sessions.deletions else []
    optional = [*lease_clock_data(sessions), *restores, *keys, *deletions]
    return pack([*fields, *sessions.policy.as_data(), *optional])


def lease_clock_data(sessions: SessionTable) -> list[list[object]]:
    """Return the lease clock as one snapshot field, or as none if it is in its initial state."""
    clock = sessions.leases.clock
    return [] if clock == LeaseClock() else [list(attrs.astuple(clock))]
