"""Copy-on-write capture of the state at one index, while later entries are being applied.

Pure: no I/O, no clock, no randomness.

This module selects and serializes the records that a snapshot needs
(core/protocol/snapshot_data.py). The server decides when to freeze, and the storage layer writes
the records.

A *period* is the interval between two freezes. Each session or resource is *touched* before it
changes. The first touch in a period marks it as changed, and later touches cost one comparison. A
freeze makes all marked objects *pending* and starts a new period, in constant time.

Pending objects are then serialized in small steps. One that is touched while pending is serialized
first. A session is only copied at that point, because one message may touch thousands of sessions.
The records therefore reflect the index of the freeze however long the steps take, and an entry pays
only for the objects that it changes. For example:

1. The state is frozen at index 20. Session 7 had changed, so it is pending.
2. Entry 21 is a command of session 7. The session is copied as of 20, and marked as changed again.
3. Later steps serialize the copy and the other objects. The next freeze includes session 7 again.

If a machine fails to serialize, its resource cannot be broken here, because other servers do not
freeze at this index. The freeze is abandoned, its objects count as changed again, and all members
check the machine at one log entry (core/state/machine_faults/votes.py).
"""

from __future__ import annotations

from collections.abc import Callable, Iterator

from folkmoot.core.protocol.codec import pack
from folkmoot.core.protocol.fault_record import Fault
from folkmoot.core.protocol.snapshot_data import Frozen, Ledger, RecordKey, RecordKind, Trim
from folkmoot.core.state.deadlines import Deadlines
from folkmoot.core.state.machine_faults import MachineFault, NotSaved, check_cause
from folkmoot.core.state.resources.backlog_census import BacklogCensus
from folkmoot.core.state.resources.queue_census import COUNTED_TYPES, QueueCensus
from folkmoot.core.state.resources.resource import Resource
from folkmoot.core.state.sessions.table import Session
from folkmoot.core.util.disposal import STEP_ITEMS

_BIN_32, _ARRAY_32 = b"\xc6", b"\xdd"
_RECORD_BYTES = 64
"""The bytes added to each record's size in `Freeze.step`, to bound a step over tiny records."""


class Changes:
    """The sessions and resources that have changed since the state was last frozen for a snapshot.

    A *period* is the interval between two such freezes.

    - `_changed` has every object whose `touched` equals `period`, or that is new in this period.
    - An object that has been touched in this period is no longer pending in the freeze.
    """

    def __init__(self, deadlines: Deadlines) -> None:
        self.period = 1
        self.resources_added = 0
        self.ledger = Ledger()
        """The items, such as keys, that machines created or removed since the last freeze."""
        self.freezing: Freeze | None = None
        """The freeze whose records are being serialized."""
        self.clear_resource: Callable[[], None] = lambda: None
        """Disables the context before a machine may be serialized in the middle of an entry.

        A machine that used a saved context at that point would change only this server's state.
        """
        self.queues = QueueCensus()
        self.backlogs = BacklogCensus()
        self._census_of: dict[str, QueueCensus | BacklogCensus] = {
            **dict.fromkeys(COUNTED_TYPES, self.queues),
            "topic": self.backlogs,
        }
        self._deadlines = deadlines
        self._frozen_index = 0
        self._changed: dict[RecordKey, Session | Resource | None] = {}
        """The changed objects. None marks one that existed at the last freeze and was removed."""

    def touch_session(self, session: Session) -> None:
        """Note that a session is about to change."""
        if session.touched < self.period:
            session.touched = self.period
            self._note((RecordKind.SESSION, session.id), session)

    def touch_resource(self, resource: Resource) -> None:
        """Note that a resource's machine or deadlines are about to change."""
        if resource.tallies:
            for tally, term in resource.tallies:
                tally.invalidate(term)
            resource.tallies = None
        if resource.touched < self.period:
            self.clear_resource()
            resource.touched = self.period
            self._note((RecordKind.RESOURCE, resource.id), resource)
            if census := self._census_of.get(resource.type_name):
                census.stale[resource.name] = resource

    def touch_record(self, resource: Resource) -> None:
        """Note that a resource's metadata, such as its codec, is about to change.

        Unlike `touch_resource`, this also marks an `UNTRACKED` resource for the next snapshot.
        """
        touched, resource.touched = resource.touched, 0
        self.touch_resource(resource)
        resource.touched = max(touched, resource.touched)

    def break_resource(self, resource: Resource, fault: Fault, last_token: int) -> None:
        """Replace a failed machine with a `BrokenMachine`, and mark it for the next snapshot."""
        resource.touched = 0
        self.touch_resource(resource)
        resource.mark_broken(fault, last_token)

    def add_session(self, session: Session) -> None:
        """Note a new session."""
        session.touched = self.period
        self._changed[RecordKind.SESSION, session.id] = session

    def add_resource(self, resource: Resource) -> None:
        """Note a new resource."""
        self.resources_added += 1
        resource.touched = max(resource.touched, self.period)
        self._changed[RecordKind.RESOURCE, resource.id] = resource
        if census := self._census_of.get(resource.type_name):
            census.stale[resource.name] = resource

    def remove_session(self, session: Session) -> None:
        """Note that a session's record is to be removed."""
        self._remove((RecordKind.SESSION, session.id))

    def remove_resource(self, resource: Resource) -> None:
        """Note that a resource and its deadlines are about to be removed."""
        self.clear_resource()
        self._remove((RecordKind.RESOURCE, resource.id))
        if census := self._census_of.get(resource.type_name):
            census.forget(resource.name)

    @property
    def may_have_shrunk(self) -> bool:
        """Whether any resource's record has changed or been removed. Sizes are not tracked."""
        return any(kind == RecordKind.RESOURCE for kind, _ in self._changed)

    def freeze(self, index: int, log_time: int, core: bytes, trim: Trim) -> Freeze:
        """Freeze the changes up to the entry `index`, and start a new period. O(1)."""
        assert self.freezing is None, (
            f"a freeze at {index} while that at {self._frozen_index} is under way"
        )
        records: dict[RecordKey, bytes | None] = {(RecordKind.CORE, 0): core}
        frozen = Frozen(index, log_time, self.ledger, records, trim)
        self.freezing = Freeze(self, frozen, self._changed, self._deadlines, self._frozen_index)
        self.begin(index)
        return self.freezing

    def abort_freeze(self) -> None:
        """Abandon the freeze, and merge its changes back into the current period."""
        freeze, self.freezing = self.freezing, None
        assert freeze is not None, "no freeze is under way"
        freeze.ledger.extend(self.ledger)
        self.ledger = freeze.ledger
        self._frozen_index = freeze.after
        for key, subject in freeze.subjects().items():
            later = self._changed.setdefault(key, subject)
            # An object that was both created and removed since the last snapshot needs no record.
            if later is None and key[1] > freeze.after:
                del self._changed[key]

    def begin(self, index: int) -> None:
        """Count everything as unchanged since the entry `index`."""
        self.period += 1
        self.ledger = Ledger()
        self._changed = {}
        self._frozen_index = index

    def _note(self, key: RecordKey, subject: Session | Resource) -> None:
        self._changed[key] = subject
        if self.freezing is not None:
            self.freezing.keep(key)

    def _remove(self, key: RecordKey) -> None:
        if self.freezing is not None:
            self.freezing.keep(key)
        if key[1] > self._frozen_index:  # an ID is a creation index, so no snapshot has this object
            del self._changed[key]
        else:
            self._changed[key] = None


class Freeze:
    """A snapshot capture whose records are being serialized.

    - The objects in `_pending` have not changed since the index of the freeze.
    """

    def __init__(
        self,
        changes: Changes,
        frozen: Frozen,
        pending: dict[RecordKey, Session | Resource | None],
        deadlines: Deadlines,
        after: int,
    ) -> None:
        self.index = frozen.index
        self.after = after
        """The index of the previous freeze."""
        self.ledger = frozen.ledger
        self.failed: list[NotSaved] = []
        """The machines that could not be serialized."""
        self._taken: dict[RecordKey, Session | Resource | None] = {}
        self._copies: dict[RecordKey, list[object]] = {}
        """Copies of sessions taken before they changed, which `step` encodes later."""
        self._changes = changes
        self._frozen = frozen
        self._pending = pending
        self._deadlines = deadlines

    def step(self, bytes_max: int) -> bool:
        """Serialize about `bytes_max` bytes, at least one record. Return whether all are done.

        If `failed` is not empty, the freeze has no result and must be aborted. It still runs to the
        end, so that one compaction finds all failing machines.
        """
        while self._pending and bytes_max > 0:
            bytes_max -= self._take(*self._pending.popitem())
        while self._copies and bytes_max > 0:
            key, snapshot = self._copies.popitem()
            record = self._frozen.records[key] = Session.encode(snapshot)
            bytes_max -= _RECORD_BYTES + len(record)
        while bytes_max > 0 and self.ledger.book_some(STEP_ITEMS):
            bytes_max -= _RECORD_BYTES * STEP_ITEMS
        return not (self._pending or self._copies or self.ledger.deferred)

    def subjects(self) -> dict[RecordKey, Session | Resource | None]:
        """Return all objects in this freeze, whether already serialized or pending."""
        return {**self._taken, **self._pending}

    @property
    def is_pending(self) -> bool:
        """Whether any object has been neither serialized nor copied yet."""
        return bool(self._pending)

    def keep(self, key: RecordKey) -> bool:
        """Capture a session or resource for the snapshot before it changes.

        A resource is serialized now, and a session is copied for later. Returns False if the object
        is not part of this freeze, or was already captured.
        """
        if key not in self._pending:
            return False
        subject = self._pending.pop(key)
        if isinstance(subject, Session):
            self._taken[key], self._copies[key] = subject, subject.snapshot()
        else:
            self._take(key, subject)
        return True

    def result(self) -> Frozen:
        """Finish the freeze and return its data. Raises MachineFault if a machine `failed`."""
        for one in self.failed:
            raise MachineFault(str(one)) from one.cause
        pending = len(self._pending) + len(self._copies) + len(self.ledger.deferred)
        assert not pending, f"{pending} records of {self.index} are pending"
        assert self._changes.freezing is self, f"the freeze at {self.index} has ended"
        self._changes.freezing = None
        return self._frozen

    def _take(self, key: RecordKey, subject: Session | Resource | None) -> int:
        """Serialize one record, and return the bytes to charge to the current step."""
        self._taken[key] = subject
        try:
            record = None if subject is None else record_of(subject, self._deadlines)
        except BaseException as error:  # a machine may raise anything
            if not isinstance(subject, Resource):
                raise
            call, where = f"{subject.record_method}()", subject.describe()
            check_cause(self.index, subject.id, where, call, error)
            self.failed.append(NotSaved(subject.id, f"{call} of {where}", self.index, error))
            return _RECORD_BYTES
        self._frozen.records[key] = record
        return _RECORD_BYTES + (0 if record is None else len(record))


def record_of(subject: Session | Resource, deadlines: Deadlines) -> bytes:
    """Serialize a session or a resource. Exceptions from the machine propagate."""
    if isinstance(subject, Session):
        return Session.encode(subject.snapshot())
    if subject.fault is not None:
        last_token = subject.machine.stays_until or None
        return pack([*subject.identity(), last_token, None, subject.fault.pack()])
    if subject.machine.folkmoot_has_large_record:
        return _large_record(subject)
    return pack([*subject.identity(), *_state(subject, deadlines)])


def _large_record(resource: Resource) -> bytes:
    """Encode the snapshot record of a resource whose `remainder()` has many megabytes.

    This copies the data once, where `pack` would copy it six times.
    """
    state = [*_pieces(resource.machine.remainder())]
    nil = pack(None)
    head = pack([*resource.identity(), None, None]).removesuffix(2 * nil)
    return b"".join([head, _BIN_32, sum(map(len, state)).to_bytes(4), *state, nil])


def _pieces(value: object) -> Iterator[bytes]:
    """Yield a value's msgpack encoding, without copying the byte strings in its lists."""
    if isinstance(value, bytes):
        yield from (_BIN_32, len(value).to_bytes(4), value)
    elif isinstance(value, list | tuple):
        yield from (_ARRAY_32, len(value).to_bytes(4))
        for part in value:
            yield from _pieces(part)
    else:
        yield pack(value)


def _state(resource: Resource, deadlines: Deadlines) -> list[object]:
    """Return the last fields of a resource's snapshot record: [packed state, deadlines].

    Either field is None if retained log entries restore that part instead.
    """
    method = resource.record_method
    state = resource.pack_state(method) if method else None
    return [state, None if resource.by_entries else deadlines.of(resource.id)]
