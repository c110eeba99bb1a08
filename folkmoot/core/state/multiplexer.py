"""The whole replicated state of one server: sessions, directory, machines; and what changes it.

Pure: no I/O, no clock, no randomness. The server's loop hands it committed batches in order and
gets back what it must tell its own clients (`Applied`), which is built for every batch alike on
every server. It is not consensus, which knows nothing of what entries mean, nor the server's
clients, which knows nothing of what machines do.

ONE BATCH at log time t, which all its entries share: first the deadlines that are due (<= t), in
order of (time, resource id, key), but no more of them than one turn bears; then entry by entry.
What an entry leaves is settled behind it: sessions whose events overflowed are cut or expired, and
resources that are not needed any more are collected.

FAULTS. A machine that raises what is no CommandError, that raises one after it has published,
retained, superseded or touched a deadline, or that answers what msgpack cannot carry, has a bug on
every replica. It costs its resource, which is broken from that entry on
(core/state/machine_faults/). Only what may have failed on this server alone stops it:
`MachineFault`.

COMPACTION. `freeze` begins to say, for the storage, what the state is at this index, and
`restoring` makes the state anew of what the storage kept (core/state/snapshot_freeze.py,
core/state/restore.py).
"""

from __future__ import annotations

import hashlib
from collections.abc import Callable, Collection, Generator, Iterable, Iterator, Sequence
from contextlib import suppress
from typing import Any, Self

from folkmoot.core.config import LimitsConfig
from folkmoot.core.diagnostics.audit import Audited
from folkmoot.core.errors import (
    BadCommand,
    CommandError,
    LimitExceeded,
    PermissionDenied,
    RemoteProtocolError,
    StorageCorrupt,
    text_of,
)
from folkmoot.core.protocol.batch import Batch, Group, Kind, decode_initialize
from folkmoot.core.protocol.client_frames import DIRECTORY, decode_operations, error_fields
from folkmoot.core.protocol.codec_record import CODEC_KEY
from folkmoot.core.protocol.fault_record import Fault
from folkmoot.core.protocol.lease_scope import LEASE_LEVEL
from folkmoot.core.protocol.levels import PROGRAM, Levels, check_known, level_of
from folkmoot.core.protocol.replay_cost import BATCH_US, ENTRY_US, LOG_BYTES_PER_US, RESOURCE_US
from folkmoot.core.protocol.snapshot_data import RecordKind, SnapshotSource
from folkmoot.core.state.apply_results import Applied, Ended, Kept, Opened, Results
from folkmoot.core.state.applying.commands import CommandRunner
from folkmoot.core.state.applying.context import EntryContext, ListingContext
from folkmoot.core.state.applying.entry_frame import DUE_MAX, EntryFrame
from folkmoot.core.state.deadlines import Deadlines
from folkmoot.core.state.journal import Journal, decode_loss_report
from folkmoot.core.state.leases.table import BOOT_TICK
from folkmoot.core.state.machine import Registry, is_built_in
from folkmoot.core.state.machine_faults import EarlierFaults, MachineFault
from folkmoot.core.state.machine_faults.votes import decode_findings
from folkmoot.core.state.resources.directory import Directory
from folkmoot.core.state.resources.resource import Resource
from folkmoot.core.state.resources.table import deleted
from folkmoot.core.state.restore import Restore, encode_core, lease_clock_data
from folkmoot.core.state.sessions.table import (
    PROCESS_LEVEL,
    Session,
    SessionTable,
    decode_keep_alive,
    decode_open,
    decode_restored,
    decode_session_id,
)
from folkmoot.core.state.snapshot_freeze import Changes, Freeze
from folkmoot.core.types import OPERATOR_SUFFIX
from folkmoot.core.util.disposal import STEP_ITEMS
from folkmoot.transport.codec import is_plain, pack, unpack

__all__ = ["Applied", "Ended", "Kept", "MachineFault", "Multiplexer", "Opened", "Results"]

LEASE_TICK_MS = 1000
"""The longest gap between entries while there are leases. A new leader continues log time from the
latest entry, so this bounds the time that an election adds to a lease, beyond its own duration.
"""


class Multiplexer:
    """The replicated state of one server.

    - `index` and `time` are those of the last applied entry; neither ever falls.
    - A session is in `Resource.sessions` exactly where the resource is in `Session.opened`, and it
      lives or is leaving.
    - Equal batches give an equal `digest()`, and equal `Applied`, on every server.
    """

    def __init__(self, registry: Registry, limits: LimitsConfig) -> None:
        self.index = 0
        self.time = 0
        self.sessions = SessionTable(limits.kept_bytes_max, limits.sessions_max)
        self._deadlines = Deadlines()
        self._changes = Changes(self._deadlines)
        self.queues = self._changes.queues
        """Cached figures for monitoring. Not replicated."""
        self.directory = Directory(registry, limits, self.sessions, self._deadlines, self._changes)
        self.limits = limits
        """Of the cluster: see core/snapshot/bootstrap.py."""
        self._registry = registry
        self._read_context = ListingContext(self.sessions)
        context = EntryContext(
            self.sessions, self._deadlines, self._changes, limits, self.directory.broken
        )
        self._frame = EntryFrame(
            context, self.sessions, self.directory, self._deadlines, self._changes
        )
        self._commands = CommandRunner(
            self._frame, self.sessions, self.directory, self._changes, limits
        )
        self.known_faults: dict[tuple[int, int], Fault] = {}
        """All that this server was told of, also of entries that are applied, by entry and
        resource.
        """
        self.replay_us = 0
        """The estimated time to replay all batches that this object has applied. Not replicated."""
        self.has_earlier_deadline = False
        """Whether `next_deadline` may be earlier than before the last batch."""
        self._usable = True
        self._handlers: dict[int, Callable[[Group, int], None]] = {
            Kind.INITIALIZE: self._initialize,
            Kind.CONFIGURATION: self._configuration,
            Kind.OPEN_SESSION: self._open_session,
            Kind.KEEP_ALIVE: self._keep_alive,
            Kind.EXPIRE_SESSION: self._expire_session,
            Kind.CLOSE_SESSION: self._close_session,
            Kind.PROCESS_EXIT: self._process_exit,
            Kind.TICK: self._tick,
            Kind.RESTORED: self._restored,
            Kind.FINDINGS: self._findings,
            Kind.LOSS_REPORT: self._loss_report,
        }

    def apply(self, batch: Batch) -> Applied:
        """Apply the next batch: group by group, entry by entry.

        Decoded operations of its groups are handed over to the machines: a Batch object is applied
        once. Raises MachineFault where a machine is at fault and StorageCorrupt for a kind of entry
        that this program does not know; after either, this object must not be used again.
        """
        assert self._usable, "used after a fault"
        assert batch.first_index == self.index + 1, (
            f"batch from {batch.first_index} after entry {self.index}"
        )
        assert batch.log_time >= self.time, f"log time {batch.log_time} after {self.time}"
        self._usable = False
        resources_added = self._changes.resources_added
        is_new_second = batch.log_time // 1000 > self.time // 1000
        self.time = batch.log_time
        applied = self._frame.begin(batch.first_index, batch.log_time)
        if is_new_second and self.sessions.kept.is_much:
            self._frame.shed_unread()
        index = batch.first_index
        for group in batch.groups:
            if index != batch.first_index:
                self._frame.context.move_to(index)
            if group.kind == Kind.COMMANDS:
                self._commands.apply(group, index)
            else:
                self._apply_one(group, index)
            index += group.count
        assert index == batch.last_index + 1, (
            f"groups up to entry {index - 1}, batch up to {batch.last_index}"
        )
        if self._frame.context.faults.known:
            self._frame.apply_known_faults(batch.last_index)
        if self.sessions.cut:
            self._frame.pause_blocked_resyncs()
        self._frame.context.clear_resource()
        self.replay_us += (
            BATCH_US
            + ENTRY_US * (batch.last_index - self.index)
            + RESOURCE_US * (self._changes.resources_added - resources_added)
            + len(batch.data) // LOG_BYTES_PER_US
            + self._frame.context.budget.used
        )
        self.index = batch.last_index
        self._usable = True
        deadlines, sessions = self._deadlines, self.sessions
        self.has_earlier_deadline = bool(deadlines.is_earlier or sessions.leaving or sessions.cut)
        deadlines.is_earlier = False
        return applied

    @property
    def journal(self) -> Journal:
        """What has happened lately."""
        return self._frame.context.journal

    def explain(self, name: str) -> dict[str, object]:
        """Return what has happened lately to the resource of that name."""
        resource = self.directory.named(name)
        kind = None if resource is None else resource.type_name
        # Under access rules, who may read a resource may not see where other clients are.
        told = self.journal.explain(name, with_origins=not self.sessions.policy.is_on)
        return {"type": kind, **told}

    @property
    def epoch(self) -> int:
        """How often a backup was restored to begin the cluster anew."""
        return self._frame.context.epoch

    @property
    def levels(self) -> Levels:
        """What is in force (core/protocol/levels.py)."""
        return self._frame.context.levels

    @levels.setter
    def levels(self, levels: Levels) -> None:
        self._frame.context.set_levels(levels)

    @property
    def unix_offset(self) -> int | None:
        """Unix time less log time, in ms, as the leader last wrote it to the log.

        None where that leader runs 0.1.0, which told no time. By this its entries are known.
        """
        return None if self._frame.context.is_first_release else self._deadlines.unix_offset

    @unix_offset.setter
    def unix_offset(self, offset: int | None) -> None:
        context = self._frame.context
        context.set_unix_offset(offset)
        self._deadlines.unix_offset = self._read_context.unix_offset = context.unix_offset

    def limit_work(self, *, enabled: bool) -> None:
        """Turn the work limits of a batch on or off. They are off only to replay an old log."""
        self._frame.extra_work = 0 if enabled else 1 << 30

    def save_before(self, batch: Batch, is_late: Callable[[], bool]) -> bool:
        """Serialise for the freeze under way what the next batch is going to change.

        Else that would happen within it: one frame may change a thousand resources, each with
        thousands of claims. False once it `is_late`, before all of it is done: call it again.
        """
        freeze = self.freezing
        if freeze is None or not freeze.is_pending:
            return True
        for resource_id in self._changed_by(batch):
            if freeze.keep((RecordKind.RESOURCE, resource_id)) and is_late():
                return False
        return True

    def _changed_by(self, batch: Batch) -> Iterator[int]:
        """Name the resources that a batch is going to change, as far as that can be told."""
        for _, resource_id, _ in self._deadlines.due(batch.log_time, DUE_MAX):
            yield resource_id
        for leaving in self.sessions.leaving.values():
            yield from list(leaving.opened)
        for cut in self.sessions.cut.values():
            yield from list(cut.events.lost)
        for group in batch.groups:
            with suppress(RemoteProtocolError, StorageCorrupt):  # applying it says what is wrong
                if group.kind == Kind.COMMANDS:
                    if group.decoded is None:
                        group.decoded = decode_operations(group.payload)
                    for reference, name, args, *_ in group.decoded:
                        if reference == DIRECTORY and name == "take_over":
                            old = self.sessions.get(args[0])
                            yield from old.heir[1] if old is not None and old.heir else ()
                        elif type(reference) is int:
                            yield reference
                        elif (named := self.directory.named(reference[0])) is not None:
                            yield named.id
                elif group.kind in (Kind.EXPIRE_SESSION, Kind.CLOSE_SESSION, Kind.PROCESS_EXIT):
                    session = self.sessions.get(decode_session_id(group.payload))
                    yield from [] if session is None else list(session.opened)

    def add_known_faults(self, faults: Iterable[Fault]) -> None:
        """Have machines fail where they are known to have failed, in entries that are to come.

        Where that entry is applied already, and the resource is sound here, it breaks with the next
        batch: a snapshot may have been made before this server heard of the fault.
        """
        by_key = {(one.index, one.resource_id): one for one in faults}
        self.known_faults.update(by_key)
        self._frame.context.faults.add_known(by_key)

    def expect(self, settled: int, reported: Collection[tuple[int, int]]) -> None:
        """Raise MachineFault for a new failure up to the entry `settled`, and break nothing.

        `reported` has the log index and resource ID of the earlier failures. Those given to
        `add_known_faults` count too, so call that first.
        """
        self._frame.context.faults.expect(settled, EarlierFaults([*reported, *self.known_faults]))

    def query(self, session: int, operation: list[Any], identity: str = "") -> Any:
        """Answer a read, `[resource, name, args]`, from the present state. Changes nothing. It has
        the shape of an operation: see `check_operation`.

        A name that does not exist is answered by an empty machine. The answer is to be encoded
        before the next `apply`: it may be a part of a machine. Raises CommandError for whatever is
        wrong, a failing machine included: a read never stops a server.
        """
        context = self._read_context
        context.index, context.time, context.session = self.index, self.time, session
        context.identity = identity
        if self.sessions.policy.is_on:
            self.directory.authorizer.check(identity, operation)
        if len(operation) == 4:
            raise BadCommand("a read takes no fence")
        resource = self.directory.itself
        try:
            resource = self._to_read(operation[0])
            answer = resource.ask(context, operation[1], operation[2])
            if not is_plain(answer):
                pack([[answer]])  # fails here for what its frame could not carry, so deep
            if type(operation[0]) is list and CODEC_KEY in operation[0][3]:
                answer = [answer, resource.codec]
        except CommandError as error:
            raise resource.refusal(error) from None
        except KeyboardInterrupt:
            raise  # this process is to end
        except BaseException as error:  # a machine may raise SystemExit, or CancelledError
            where, text = resource.describe(), text_of(error)
            what = f"{operation[1]!r} of {where} raised {type(error).__name__}: {text}"
            raise CommandError(f"the servers' machine is at fault: {what}") from error
        return answer

    def next_deadline(self) -> int | None:
        """Return the earliest deadline of all machines (ms of log time): a Tick is due then.

        So it is where a batch had no room for all that sessions left, or left it for later.
        """
        due = self._deadlines.next()
        sessions = self.sessions
        if (lease := sessions.leases.first()) is not None:
            at = min(sessions.leases.expiry(lease), self.time + LEASE_TICK_MS)
            due = at if due is None else min(at, due)
        if sessions.leaving or sessions.cut:
            at = self.time if sessions.cut else max(sessions.leave_at, self.time)
            return at if due is None else min(at, due)
        return due

    def first_duration_end(self) -> int | None:
        """Return the log time at which the first TTL, delay or other duration of a machine ends."""
        return self._deadlines.first_in_log_time()

    def due_sessions(self, time: int) -> list[int]:
        """Return the sessions that at log time `time` have been silent for their timeout.

        Longest due first. They live on until an EXPIRE_SESSION entry for them is applied.
        """
        return self.sessions.due(time)

    def next_expiry(self) -> int | None:
        """Return the earliest log time at which `due_sessions` would not be empty."""
        return self.sessions.next_expiry()

    @property
    def entry(self) -> int:
        """Index of the entry that was being applied last: after a fault, of the one at fault."""
        return self._frame.context.index

    @property
    def may_have_garbage(self) -> bool:
        """Whether the next snapshot may be smaller: items have died, or records may have shrunk."""
        ledger = self._changes.ledger
        have_died = ledger.superseded or ledger.superseded_parts or ledger.deleted
        return bool(have_died or ledger.unbooked) or self._changes.may_have_shrunk

    def book_some(self) -> bool:
        """Continue the bookkeeping of a large `clear`. Return False if none was left."""
        return self._changes.ledger.book_some(STEP_ITEMS)

    @property
    def deadline_count(self) -> int:
        """The number of TTLs, delays and other deadlines of all resources."""
        return len(self._deadlines)

    @property
    def has_custom_types(self) -> bool:
        """Whether this server has a state machine of the application."""
        return not all(map(is_built_in, self._registry.machines.values()))

    @property
    def freezing(self) -> Freeze | None:
        """The freeze that is under way, until its result is taken."""
        return self._changes.freezing

    def freeze(self) -> Freeze:
        """Freeze the state as it is now, for the storage. One at a time.

        O(1): what it serialises later, in steps, is as of now, whatever is applied meanwhile.
        """
        assert self._usable, "used after a fault"
        core = encode_core(
            self.index, self.time, self.sessions, self.epoch, self.levels, self.unix_offset
        )
        freeze = self._changes.freeze(self.index, self.time, core, self.directory.trim_entry)
        self._frame.context.begin_period()
        return freeze

    def abort_freeze(self) -> None:
        """Give up the freeze that is under way; the next one has all that it had."""
        self._changes.abort_freeze()
        self._frame.context.begin_period()

    @classmethod
    def restoring(
        cls,
        registry: Registry,
        limits: LimitsConfig,
        source: SnapshotSource,
        known: Sequence[Fault] = (),
    ) -> Generator[int, None, Self]:
        """Make the state that a snapshot holds: it goes on exactly as the old one would.

        In steps, one per record and one per `Items`; yields the number of items so far. Raises
        StorageCorrupt where bytes are no records, MachineMissing where a resource's type is not
        registered, ConfigError where a later release wrote it, and MachineFault. `known` are faults
        to heed, there and in what is applied next.
        """
        found = cls(registry, limits)
        restore = Restore(found.directory, found.sessions, found._deadlines, source, known)
        yield from restore.run()
        found.index, found.time = restore.index, restore.time
        found._frame.context.set_epoch(restore.epoch)
        found._frame.context.provisional.restore(found.sessions)
        found.levels = restore.levels
        found.unix_offset = restore.unix_offset
        found.journal.begin(restore.time, restore.unix_offset or 0)
        found._changes.begin(found.index)
        found._frame.pause_blocked_resyncs()
        for resource_id in restore.broken:
            found._changes.touch_resource(found.directory.resources[resource_id])
            found._changes.ledger.deleted.append(resource_id)
            found._frame.context.provisional.forget_resource(resource_id)
        found.add_known_faults(known)
        found._frame.context.begin_period()
        return found

    def successor(self, source: SnapshotSource) -> Generator[int, None, Self]:
        """Make one from a snapshot, with the same machines and limits (see `restoring`)."""
        known = [*self.known_faults.values()]
        return (yield from self.restoring(self._registry, self.limits, source, known))

    def snapshot(self) -> bytes:
        """Encode the whole state, to compare servers: equal states, equal bytes.

        Raises what a machine raises.
        """
        assert self._usable, "used after a fault"
        return pack(
            [
                *(self.index, self.time, self.sessions.floor, self.epoch),
                self.directory.snapshot(),
                [pack(session.snapshot()) for session in self.sessions],
                [pack(session.snapshot()) for _, session in sorted(self.sessions.leaving.items())],
                self._deadlines.snapshot(),
                *([dict(self.levels)] if self.levels else []),
                *self.sessions.policy.as_data(),
                *[pack(lease.snapshot()) for lease in self.sessions.leases],
                *lease_clock_data(self.sessions),
                *self.sessions.discarded,
            ]
        )

    def digest(self) -> bytes:
        """Return the SHA-256 of the state. Equal on all servers at equal indexes."""
        return hashlib.sha256(self.snapshot()).digest()

    # -- entries that are not commands ------------------------------------------------------------

    def _apply_one(self, group: Group, index: int) -> None:
        handler = self._handlers.get(group.kind)
        if handler is None:
            raise StorageCorrupt(
                f"entry {index} is of kind {group.kind}, which this program does not know"
            )
        handler(group, index)
        if self._frame.context.unsettled:
            self._frame.leave()

    def _tick(self, group: Group, index: int) -> None:
        """Advance log time. A payload is a corrected `unix_offset`, or a lease clock's anchor."""
        if len(group.payload) == 8 and level_of(self.levels, PROGRAM) >= 3:
            self.unix_offset = int.from_bytes(group.payload, signed=True)
            self._frame.wall_time_changed()
        elif len(group.payload) == BOOT_TICK.size and level_of(self.levels, PROGRAM) >= LEASE_LEVEL:
            self.sessions.leases.clock.anchor(*BOOT_TICK.unpack(group.payload))
            self._deadlines.is_earlier, self.sessions.leave_at = True, 0
            self._frame.expire_leases()

    def _configuration(self, group: Group, index: int) -> None:
        """The members have changed; what matters here is what all of them know."""
        with suppress(RemoteProtocolError):  # consensus has looked at it more closely
            fields = unpack(group.payload)
            if type(fields) is dict:
                self.levels = fields.get("levels", {})
                who = {key: fields.get(key) for key in ("voters", "outgoing", "learners")}
                self._frame.applied.audited.append(Audited("members", "", who, index))
        check_known(self.levels, self._registry.levels, f"entry {index}")

    def _initialize(self, group: Group, index: int) -> None:
        self.sessions.floor = self.time
        self.sessions.leases.clock.begin_term()
        node_id, unix_ms = decode_initialize(group)
        offset = unix_ms - self.time if unix_ms else self._deadlines.unix_offset
        self.unix_offset = offset if group.payload else None
        self.journal.leads(self.time, index, node_id, self._deadlines.unix_offset)
        self._frame.wall_time_changed()

    def _open_session(self, group: Group, index: int) -> None:
        try:
            fields = decode_open(group.payload)
        except RemoteProtocolError:
            return  # it has no client to answer
        secret_hash, timeout_ms, name, origin, identity, token_hash, witness = fields
        if witness and level_of(self.levels, PROGRAM) < PROCESS_LEVEL:
            return  # earlier releases cannot decode it
        session = self.sessions.by_secret(secret_hash)
        if session is None:
            try:
                self.sessions.policy.check_token(token_hash)
                if not self._may_use_reserve(name, identity):
                    self._make_place(origin, identity)
            except (LimitExceeded, PermissionDenied) as error:
                self._frame.applied.opened.append(Opened(secret_hash, 0, 0, error_fields(error)))
                return
            session = Session(index, secret_hash, timeout_ms, name, self.time, self.time)
            session.origin, session.identity, session.token_hash = origin, identity, token_hash
            session.witness = witness
            self._changes.add_session(session)
            self.sessions.add(session)
        elif session.is_of(identity, token_hash):  # another one's server does not hand it out
            self._changes.touch_session(session)
            if session.is_unused:  # and still is
                session.opened_at = self.time
            session.last_seen = self.time
        self._frame.applied.opened.append(Opened(secret_hash, session.id, session.timeout_ms, None))

    def _make_place(self, origin: str, identity: str) -> None:
        """See to it that there is room for one more session. Raises LimitExceeded."""
        self.directory.quotas.check(identity, "sessions", self.sessions.count_charged_to(identity))
        refusal = self.sessions.places.refusal(origin)
        if refusal is not None:
            unused = self.sessions.places.unused_for(origin)
            if unused is None:
                raise LimitExceeded(refusal)
            self._frame.end(unused, "expired")

    def _may_use_reserve(self, client_name: str, identity: str) -> bool:
        """Whether a new session is exempt from `sessions_max` and the session quota."""
        return (
            client_name.endswith(OPERATOR_SUFFIX)
            and level_of(self.levels, PROGRAM) >= 3
            and self.sessions.policy.allows(identity, "admin")
            and self.sessions.places.has_reserve
        )

    def _keep_alive(self, group: Group, index: int) -> None:
        try:
            items = decode_keep_alive(group.payload)
        except RemoteProtocolError:
            return
        for session_id, low_water, event_index, number in items:
            session = self.sessions.get(session_id)
            if session is None:
                self._frame.applied.ended.append(Ended(session_id, "unknown", index))
            else:
                self._changes.touch_session(session)
                session.last_seen = self.time
                self.sessions.acknowledge(session, low_water, event_index, index)
                self._frame.applied.kept.append(Kept(session_id, number, index))

    def _expire_session(self, group: Group, index: int) -> None:
        """End a session if it is still silent: a keep-alive that got into the log first wins."""
        session = self._named_session(group)
        if session is None or self.sessions.expiry(session) > self.time:
            return
        if session.witness:  # the process lifetime covers its grants, but not its waits
            self._frame.context.provisional.remove_asker(session)
        else:
            self._frame.end(session, "expired")

    def _close_session(self, group: Group, index: int) -> None:
        try:
            session_id = decode_session_id(group.payload)
        except RemoteProtocolError:
            return
        session = self.sessions.get(session_id)
        if session is None:
            self._frame.applied.ended.append(Ended(session_id, "unknown", index))
        else:
            self._frame.end(session, "closed")

    def _process_exit(self, group: Group, index: int) -> None:
        """End a session with the process lifetime, or release the grants of one that has ended."""
        try:
            session = self.sessions.witnessed.get(decode_session_id(group.payload))
        except RemoteProtocolError:
            return
        if session is not None and session.ended:
            self._stop_waiting_for(session)
        elif session is not None:
            self._frame.end(session, "expired")

    def _stop_waiting_for(self, left: Session) -> None:
        """Let the grants of a session that ended early pass on, from the next batch."""
        self._changes.touch_session(left)
        left.early = False
        self.sessions.drop_witness(left)

    def _restored(self, group: Group, index: int) -> None:
        """Begin a new cluster's life: no session of the old one goes on here."""
        try:
            epoch = decode_restored(group.payload)
        except RemoteProtocolError:
            return
        for resource in self.directory.resources.values():
            if resource.machine.folkmoot_is_configured:
                self._changes.touch_resource(resource)
                resource.machine.folkmoot_restored(index)
        for left in self.sessions.leaving.values():
            self._stop_waiting_for(left)
        for session in [*self.sessions, *self.sessions.leases]:
            self._frame.end(session, "restored")
        self.sessions.leave_at = 0
        self._frame.context.set_epoch(epoch)

    def _findings(self, group: Group, index: int) -> None:
        """Pass on what a member found, and look at the machines that it could not save."""
        with suppress(RemoteProtocolError):
            found = decode_findings(group.payload)
            self._frame.applied.found.append(found)
            for resource_id in found.unsaved:
                resource = self.directory.resources.get(resource_id)
                if resource is not None and resource.record_method:
                    self._frame.context.check_serializable(resource)

    def _loss_report(self, group: Group, index: int) -> None:
        with suppress(RemoteProtocolError):
            self.journal.report(decode_loss_report(group.payload))

    def _named_session(self, group: Group) -> Session | None:
        try:
            return self.sessions.get(decode_session_id(group.payload))
        except RemoteProtocolError:
            return None

    def _to_read(self, reference: Any) -> Resource:
        """Find what a read is for; a name that does not exist is read as an empty machine."""
        if type(reference) is int:
            resource = (
                self.directory.itself
                if reference == DIRECTORY
                else self.directory.resources.get(reference)
            )
            if resource is None:
                raise deleted(reference)
            return resource
        name, type_name, version, config = reference
        version = max(version, 1)  # EXISTING is the servers' own word
        resource, _ = self.directory.resolve(name, type_name, version, config)
        if resource is None:
            machine = self.directory.types.try_machine(type_name, config)
            resource = Resource(0, name, type_name, version, config, 0, machine)
        return resource
