"""Freezing the state at an index while it goes on changing.

Pure: no I/O, no clock, no randomness. It decides which records a snapshot needs (see
core/protocol/snapshot_data.py) and serialises them. It is not the storage, which writes them, nor
does it say when to freeze: that is the server's loop. The multiplexer drives it.

A PERIOD lies between two freezes. What has a record, a session or a resource, is TOUCHED before it
changes: the first time in a period it is noted as changed, which costs one comparison every other
time. A freeze makes all that was noted PENDING and begins a new period; that takes no longer for a
million sessions than for one. Pending records are then serialised a slice at a time, and whatever
is touched while it is pending is serialised first; a session is only copied then, as one message
may touch thousands. So the records are those of the index of the freeze, however long the slices
take, and no entry pays for more than what it changes itself.

    1. freeze at 20; session 7 had changed, and is pending.
    2. entry 21 is a command of session 7: it is serialised as of 20, then noted as changed.
    3. the slices go on with the rest. The next freeze has session 7 again.

A MACHINE THAT CANNOT SAY what its state is fails at an index that is this server's alone: so that
breaks nothing here. The freeze is given up, what it had counts as changed again, and all members
are asked to look at that machine at one entry (core/state/machine_faults/votes.py).
"""

from __future__ import annotations

from collections.abc import Callable, Iterator

from folkmoot.core.protocol.fault_record import Fault
from folkmoot.core.protocol.snapshot_data import Frozen, Ledger, RecordKey, RecordKind, Trim
from folkmoot.core.state.deadlines import Deadlines
from folkmoot.core.state.machine_faults import MachineFault, NotSaved, check_cause
from folkmoot.core.state.resources.queue_census import QueueCensus
from folkmoot.core.state.resources.resource import Resource
from folkmoot.core.state.sessions.table import Session
from folkmoot.core.util.disposal import STEP_ITEMS
from folkmoot.transport.codec import pack

_BIN_32, _ARRAY_32 = b"\xc6", b"\xdd"
_RECORD_BYTES = 64
"""What a record counts for beside its bytes, so that a slice also ends among tiny ones."""


class Changes:
    """The sessions and resources that have changed since the last freeze.

    - Whatever has `touched` == `period` is in `_changed`, as is what came to be in this period.
    - Whatever is touched for the first time in a period is not pending any more.
    """

    def __init__(self, deadlines: Deadlines) -> None:
        self.period = 1
        self.resources_added = 0
        self.ledger = Ledger()
        """The items of this period."""
        self.freezing: Freeze | None = None
        """The freeze whose records are being serialised."""
        self.clear_resource: Callable[[], None] = lambda: None
        """Called before a machine may be asked for its state in the middle of an entry: were it to
        use a context then, one that it has kept, it would change one server alone.
        """
        self.queues = QueueCensus()
        self._deadlines = deadlines
        self._frozen_index = 0
        self._changed: dict[RecordKey, Session | Resource | None] = {}
        """None: there was a record at the last freeze, and what it described is gone."""

    def touch_session(self, session: Session) -> None:
        """Note that a session is about to change."""
        if session.touched < self.period:
            session.touched = self.period
            self._note((RecordKind.SESSION, session.id), session)

    def touch_resource(self, resource: Resource) -> None:
        """Note that a resource's machine, or a deadline of it, is about to change."""
        if resource.tallies:
            for tally, term in resource.tallies:
                tally.invalidate(term)
            resource.tallies = None
        if resource.touched < self.period:
            self.clear_resource()
            resource.touched = self.period
            self._note((RecordKind.RESOURCE, resource.id), resource)
            if resource.type_name == "queue":
                self.queues.stale[resource.name] = resource

    def touch_record(self, resource: Resource) -> None:
        """Note that a resource's record is about to change, though its machine may have none."""
        touched, resource.touched = resource.touched, 0
        self.touch_resource(resource)
        resource.touched = max(touched, resource.touched)

    def break_resource(self, resource: Resource, fault: Fault) -> None:
        """Note that a resource breaks, whatever its machine is, and break it."""
        resource.touched = 0
        self.touch_resource(resource)
        resource.mark_broken(fault)

    def add_session(self, session: Session) -> None:
        """Note a new session."""
        session.touched = self.period
        self._changed[RecordKind.SESSION, session.id] = session

    def add_resource(self, resource: Resource) -> None:
        """Note a new resource."""
        self.resources_added += 1
        resource.touched = max(resource.touched, self.period)
        self._changed[RecordKind.RESOURCE, resource.id] = resource
        if resource.type_name == "queue":
            self.queues.stale[resource.name] = resource

    def remove_session(self, session: Session) -> None:
        """Note that a session is about to end."""
        self._remove((RecordKind.SESSION, session.id))

    def remove_resource(self, resource: Resource) -> None:
        """Note that a resource is about to go, with all deadlines."""
        self.clear_resource()
        self._remove((RecordKind.RESOURCE, resource.id))
        if resource.type_name == "queue":
            self.queues.forget(resource.name)

    @property
    def may_have_shrunk(self) -> bool:
        """Whether the record of a resource is gone, or has changed: its size is not known."""
        return any(kind == RecordKind.RESOURCE for kind, _ in self._changed)

    def freeze(self, index: int, log_time: int, core: bytes, trim: Trim) -> Freeze:
        """Begin a new period behind the entry `index`. O(1)."""
        assert self.freezing is None, (
            f"a freeze at {index} while that at {self._frozen_index} is under way"
        )
        records: dict[RecordKey, bytes | None] = {(RecordKind.CORE, 0): core}
        frozen = Frozen(index, log_time, self.ledger, records, trim)
        self.freezing = Freeze(self, frozen, self._changed, self._deadlines, self._frozen_index)
        self.begin(index)
        return self.freezing

    def abort_freeze(self) -> None:
        """Give up the freeze: what had changed before it counts as changed since the last one."""
        freeze, self.freezing = self.freezing, None
        assert freeze is not None, "no freeze is under way"
        freeze.ledger.extend(self.ledger)
        self.ledger = freeze.ledger
        self._frozen_index = freeze.after
        for key, thing in freeze.things().items():
            later = self._changed.setdefault(key, thing)
            if later is None and key[1] > freeze.after:  # it came and went in between
                del self._changed[key]

    def begin(self, index: int) -> None:
        """Count everything as unchanged since the entry `index`."""
        self.period += 1
        self.ledger = Ledger()
        self._changed = {}
        self._frozen_index = index

    def _note(self, key: RecordKey, thing: Session | Resource) -> None:
        self._changed[key] = thing
        if self.freezing is not None:
            self.freezing.keep(key)

    def _remove(self, key: RecordKey) -> None:
        if self.freezing is not None:
            self.freezing.keep(key)
        if key[1] > self._frozen_index:  # an id is the index at which it came to be
            del self._changed[key]
        else:
            self._changed[key] = None


class Freeze:
    """A freeze whose records are being serialised.

    - What is in `_pending` has not changed since the index of the freeze.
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
        """The index of the freeze before."""
        self.ledger = frozen.ledger
        self.failed: list[NotSaved] = []
        """Machines that could not say what their state is."""
        self._taken: dict[RecordKey, Session | Resource | None] = {}
        self._copies: dict[RecordKey, list[object]] = {}
        """Sessions that were about to change, as they were: one message may go to thousands."""
        self._changes = changes
        self._frozen = frozen
        self._pending = pending
        self._deadlines = deadlines

    def step(self, bytes_max: int) -> bool:
        """Serialise about so many bytes of records, one at least; say whether it has ended.

        Where something has `failed` it has no result, and is to be given up. It goes on to its end
        all the same: else each machine that fails would cost a compaction of its own.
        """
        while self._pending and bytes_max > 0:
            bytes_max -= self._take(*self._pending.popitem())
        while self._copies and bytes_max > 0:
            key, snapshot = self._copies.popitem()
            record = self._frozen.records[key] = Session.encode(snapshot)
            bytes_max -= _RECORD_BYTES + len(record)
        while bytes_max > 0 and self.ledger.book_some(STEP_ITEMS):
            bytes_max -= _RECORD_BYTES * STEP_ITEMS
        return not (self._pending or self._copies or self.ledger.unbooked)

    def things(self) -> dict[RecordKey, Session | Resource | None]:
        """Return all that had changed."""
        return {**self._taken, **self._pending}

    @property
    def is_pending(self) -> bool:
        """Whether there is something that was neither serialised nor copied yet."""
        return bool(self._pending)

    def keep(self, key: RecordKey) -> bool:
        """Serialise or copy what is about to change; False: it is not pending."""
        if key not in self._pending:
            return False
        thing = self._pending.pop(key)
        if isinstance(thing, Session):
            self._taken[key], self._copies[key] = thing, thing.snapshot()
        else:
            self._take(key, thing)
        return True

    def result(self) -> Frozen:
        """End the freeze, and return what it made. Raises MachineFault where something `failed`."""
        for one in self.failed:
            raise MachineFault(str(one)) from one.cause
        pending = len(self._pending) + len(self._copies) + len(self.ledger.unbooked)
        assert not pending, f"{pending} records of {self.index} are pending"
        assert self._changes.freezing is self, f"the freeze at {self.index} has ended"
        self._changes.freezing = None
        return self._frozen

    def _take(self, key: RecordKey, thing: Session | Resource | None) -> int:
        """Serialise one record; return what it counts for."""
        self._taken[key] = thing
        try:
            record = None if thing is None else record_of(thing, self._deadlines)
        except BaseException as error:  # whatever its machine raises
            if not isinstance(thing, Resource):
                raise
            call, where = f"{thing.record_method}()", thing.describe()
            check_cause(self.index, thing.id, where, call, error)
            self.failed.append(NotSaved(thing.id, f"{call} of {where}", self.index, error))
            return _RECORD_BYTES
        self._frozen.records[key] = record
        return _RECORD_BYTES + (0 if record is None else len(record))


def record_of(thing: Session | Resource, deadlines: Deadlines) -> bytes:
    """Serialise a session or a resource. Raises what a machine raises."""
    if isinstance(thing, Session):
        return Session.encode(thing.snapshot())
    if thing.fault is not None:
        return pack([*thing.identity(), None, None, thing.fault.pack()])
    if thing.machine.folkmoot_has_large_record:
        return _large_record(thing)
    return pack([*thing.identity(), *_state(thing, deadlines)])


def _large_record(resource: Resource) -> bytes:
    """Encode a remainder of many megabytes with one copy, where `pack` would make six."""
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
    """What of a resource is not owed to entries: [packed state or None, deadlines or None]."""
    method = resource.record_method
    state = resource.pack_state(method) if method else None
    return [state, None if resource.by_entries else deadlines.of(resource.id)]
