"""The replicated session table: who is a client, what it was answered, and how long it is silent.

Pure: no I/O, no clock, no randomness. All of it is replicated state, changed only by entries of the
log, in the multiplexer (dissertation §6.3). It is not the client's bookkeeping
(core/session/session.py) nor a server's connections (core/replica/clients.py).

EXACTLY ONCE. A session numbers its commands 1, 2, 3, ... `sequence` is the last one applied. What
is above it is applied when it is exactly the next; what is at or below it was applied before and
gets the answer that was kept. Answers are kept until the client says, by its low-water mark, that
it has all of them up to there. A mark above `sequence` claims answers that never were; it counts as
`sequence`.

EXPIRY. A session's silence counts from its last sign of life or from the last Initialize entry,
whichever is later: no session expires because of an election. A server finds out who is due with a
heap of one item per session, whose time is never later than the true one; a sign of life is one
assignment and does not touch it.
"""

from __future__ import annotations

import hashlib
import heapq
from bisect import bisect_right
from collections import deque
from collections.abc import Iterator
from typing import Any

import attrs

from folkmoot.core.batch import Group, Kind
from folkmoot.core.client_frames import error_fields
from folkmoot.core.errors import RemoteProtocolError, ResultExpired
from folkmoot.core.state.apply_results import Ended, Kept, Opened, Results
from folkmoot.core.state.deadlock import BlockedTask, BlockedTasks
from folkmoot.core.state.events import PendingEvents
from folkmoot.core.state.policy import Policy
from folkmoot.core.state.resource import Resource
from folkmoot.core.state.session_limit import Places
from folkmoot.core.unacknowledged_bytes import KeptTotal
from folkmoot.transport.codec import pack, pack_checked, unpack

__all__ = [
    "Ended",
    "Kept",
    "Opened",
    "Results",
    "Session",
    "SessionTable",
    "decode_keep_alive",
    "decode_open",
    "decode_restored",
    "decode_session_id",
    "encode_close",
    "encode_expire",
    "encode_keep_alive",
    "encode_open",
    "encode_restored",
    "hash_secret",
]

CLIENT_NAME_MAX = 256
"""Characters of a client's name that are kept."""
_SMALL = 64


@attrs.define(eq=False)
class Session:
    """One client's session.

    - `low_water` <= `sequence`; the answers to all sequences between are kept, in order and without
      a gap.
    - `ended` is set in the entry that ends it. It is LEAVING from then on, until the last resource
      that it had open has heard so (core/state/entry_frame.py).
    - `early` says that it ended before its timeout was over. Until then its client may count on
      what it holds, so no resource hears of the end before.
    - It is touched before it is changed (see core/state/snapshot_freeze.py).
    """

    id: int
    secret_hash: bytes = attrs.field(repr=False)
    timeout_ms: int
    client_name: str
    opened_at: int
    """Log time (ms), as is `last_seen`."""
    last_seen: int
    """The last sign of life: a command (even a refused one) or a keep-alive."""
    sequence: int = 0
    low_water: int = 0
    origin: str = ""
    """Where its client came from; empty where that is unknown, as within one process."""
    ended: bool = False
    early: bool = False
    identity: str = ""
    """Who has opened it, and alone may resume it (core/state/policy.py)."""
    token_hash: bytes = attrs.field(default=b"", repr=False)
    """Of the token by which that identity was proved, if it was. It ends when that is revoked."""
    result_bytes: int = 0
    choices: dict[int, None] = attrs.field(factory=dict)
    """Those that were made and that it may still have requests of, in order (core/choice.py)."""
    blocked: dict[int, BlockedTask] = attrs.field(factory=dict, repr=False)
    """Those of its tasks that hold something while they wait (core/state/deadlock.py)."""
    heir: tuple[bytes, tuple[int, ...]] | None = None
    """Who may take over what it holds: the hash of a secret, and the resources."""
    taken: tuple[int, ...] = ()
    """The resources in which it has taken something over."""
    touched: int = attrs.field(default=0, init=False, repr=False)
    """The period (see core/state/snapshot_freeze.py) in which it changed last."""
    results: deque[Results] = attrs.field(factory=deque, repr=False)
    events: PendingEvents = attrs.field(factory=PendingEvents, repr=False)
    opened: dict[int, Resource] = attrs.field(factory=dict, repr=False)

    @property
    def is_unused(self) -> bool:
        """Whether its client was never heard of after it had opened it."""
        return self.sequence == 0 and self.last_seen == self.opened_at

    def is_of(self, identity: str, token_hash: bytes) -> bool:
        """Say whether it was opened by this identity, proved in this way."""
        return (self.identity, self.token_hash) == (identity, token_hash)

    @property
    def kept_bytes(self) -> int:
        """Bytes of answers and events that its client has not acknowledged."""
        return self.result_bytes + self.events.size_bytes

    def acknowledge(self, low_water: int, event_index: int, index: int) -> None:
        """Take the marks that the entry `index` carries. Marks above the truth count as the truth.

        Events of this very entry are not acknowledged: the client cannot have them yet.
        """
        events = self.events
        if event_index > events.acked < events.last:
            events.acknowledge(min(event_index, index - 1))
        low_water = min(low_water, self.sequence)
        if low_water > self.low_water:
            self.low_water = low_water
            results = self.results
            before = self.result_bytes
            while results and results[0].first_sequence + len(results[0].values) - 1 <= low_water:
                self.result_bytes -= results.popleft().size_bytes
            events.kept.size_bytes += self.result_bytes - before

    def keep(self, results: Results) -> None:
        """Keep the answers to the commands that were applied just now."""
        assert results.first_sequence == self.sequence + 1, (
            f"session {self.id}: answers from {results.first_sequence} after {self.sequence}"
        )
        self.sequence += len(results.values)
        self.results.append(results)
        self.result_bytes += results.size_bytes
        self.events.kept.size_bytes += results.size_bytes

    def cached(
        self, first_sequence: int, last_sequence: int | None = None, index: int = 0
    ) -> list[Results]:
        """Answer commands that were applied before, from `first_sequence` up to `last_sequence`.

        Each answer comes with the index of its own entry. What was acknowledged is gone and
        answered with ResultExpired, never with a null; `index` is that of the entry which repeats
        `first_sequence`.
        """
        last = self.sequence if last_sequence is None else min(last_sequence, self.sequence)
        found: list[Results] = []
        if first_sequence <= self.low_water:
            gone = min(self.low_water, last)
            found.append(self._gone(first_sequence, gone, index + gone - first_sequence))
            first_sequence = gone + 1
        results = self.results
        at = bisect_right(results, first_sequence, key=_first_sequence) - 1
        while first_sequence <= last:
            part = results[at].part(first_sequence, last)
            found.append(part)
            first_sequence += len(part.values)
            at += 1
        return found

    def kept_from(self, first_sequence: int, last_index: int | None = None) -> Results | None:
        """Return kept answers from `first_sequence` on, as many as were kept together, and up to
        that of the entry `last_index`, where that is given; None: there are none yet. What was
        acknowledged is passed over.
        """
        first_sequence = max(first_sequence, self.low_water + 1)
        if first_sequence > self.sequence:
            return None
        found = self._kept_with(first_sequence)
        last = self.sequence
        if last_index is not None:
            last = found.last_sequence - found.index + last_index
        return found.part(first_sequence, last)

    def index_of(self, first_sequence: int) -> int | None:
        """Return the index of the first answer that `kept_from` would return; None: it has none."""
        first_sequence = max(first_sequence, self.low_water + 1)
        if first_sequence > self.sequence:
            return None
        found = self._kept_with(first_sequence)
        return found.index - found.last_sequence + first_sequence

    def _kept_with(self, sequence: int) -> Results:
        """Return the kept answers among which that to `sequence` is."""
        newest = self.results[-1]
        if newest.first_sequence <= sequence:
            return newest
        return self.results[bisect_right(self.results, sequence, key=_first_sequence) - 1]

    def snapshot(self) -> list[Any]:
        """Return the whole session as plain data of its own, which is quick: `encode` is not."""
        results = [
            [r.first_sequence, r.index, r.values, r.errors, r.size_bytes] for r in self.results
        ]
        return [
            *(self.id, self.secret_hash, self.timeout_ms, self.client_name),
            *(self.opened_at, self.last_seen, self.sequence, self.low_water, self.origin),
            *((self.ended, self.early) if self.ended or self.identity else ()),
            *((self.identity,) if self.identity else ()),
            *((self.token_hash,) if self.token_hash else ()),
            *(results, self.events.snapshot(), sorted(self.opened), list(self.choices)),
            [task.as_data() for task in self.blocked.values()],
            None if self.heir is None else [self.heir[0], list(self.heir[1])],
            list(self.taken),
        ]

    @staticmethod
    def encode(snapshot: list[Any]) -> bytes:
        """Make a record of a snapshot. All of it was checked as it came in."""
        *fields, results, events, opened, choices, blocked, heir, taken = snapshot
        answers = [pack_checked(one) for one in results]
        return pack_checked([*fields, answers, events, opened, choices, blocked, heir, taken])

    def what_is_left(self, *, early: bool) -> Session:
        """Return what resources still need of this session, which ends now."""
        opened, self.opened = self.opened, {}
        order = sorted(opened)
        if order != list(opened):  # mostly they were made in that order
            opened = {resource_id: opened[resource_id] for resource_id in order}
        left = attrs.evolve(self, ended=True, early=early, opened=opened, result_bytes=0)
        left.results, left.events, left.choices, left.blocked = deque(), PendingEvents(), {}, {}
        left.heir, left.taken = None, ()
        return left

    @classmethod
    def restore(
        cls, data: list[Any], resources: dict[int, Resource], shared: dict[bytes, bytes]
    ) -> Session:
        """Make the session that `snapshot` described, with the resources open that it had open.

        `shared`: see `PendingEvents.restore`.
        """
        if len(data) > 4 and type(data[-4]) is not list:  # a record of 0.1.0 ends with `opened`
            data = [*data, [], [], None, []]
        *fields, results, events, opened, choices, blocked, heir, taken = data
        session = cls(*fields)
        session.choices = dict.fromkeys(choices)
        session.heir = heir and (heir[0], tuple(heir[1]))
        session.taken = tuple(taken)
        session.blocked = {one[0]: BlockedTask.of(session.id, *one) for one in blocked}
        for record in results:
            first, index, values, errors, size_bytes = unpack(record)
            session.results.append(Results(session.id, first, index, values, errors, size_bytes))
            session.result_bytes += size_bytes
        session.events.restore(events, shared)
        for resource_id in opened:
            resource = resources[resource_id]
            session.opened[resource_id] = resource
            resource.sessions.add(session.id)
        return session

    def _gone(self, first: int, last: int, index: int) -> Results:
        fields = error_fields(
            ResultExpired(
                f"session {self.id}: the answers up to {self.low_water} were acknowledged "
                "and are gone"
            )
        )
        count = last - first + 1
        errors = [[offset, *fields] for offset in range(count)]
        return Results(self.id, first, index, [None] * count, errors)


def _first_sequence(results: Results) -> int:
    return results.first_sequence


class SessionTable:
    """All living sessions, by id and by secret.

    - Ids rise in the order of opening, so walking the table is walking it by id.
    - `_heap` has one item per session, whose time is at or before the session's expiry, beside
      remains of sessions that have ended; those never outnumber the living by more than a few.
    """

    def __init__(self, kept_bytes_max: int = 1 << 62, sessions_max: int = 1 << 24) -> None:
        self.kept = KeptTotal(kept_bytes_max)
        """What all sessions keep for their clients."""
        self.leaving: dict[int, Session] = {}
        """What is left of sessions that have ended, and have resources open that have not heard so
        yet.
        """
        self._leaving_by_identity: dict[str, dict[Session, None]] = {}
        self.leave_at = 0
        """Log time before which there is nothing to do for those."""
        self.cut: dict[int, Session] = {}
        """Living sessions that may have room to be told of which resources they have lost events:
        all that do, and some that do not.
        """
        self.blocked = BlockedTasks()
        """The tasks of all living sessions that hold something while they wait."""
        self.policy = Policy()
        """What each identity may do."""
        self.by_identity: dict[str, dict[Session, None]] = {}
        """The living sessions of each, in the order of their ids."""
        self.floor = 0
        """Log time of the last Initialize: silence counts from there at the earliest."""
        self._sessions: dict[int, Session] = {}
        self._by_secret: dict[bytes, Session] = {}
        self._heap: list[tuple[int, int]] = []
        self.places = Places(self._sessions, sessions_max)
        self.get = self._sessions.get
        """Return the living session with this id, or None."""

    def __len__(self) -> int:
        return len(self._sessions)

    def __iter__(self) -> Iterator[Session]:
        return iter(self._sessions.values())

    def holder(self, session_id: int) -> Session:
        """Return a session that has resources open: it lives, or is leaving."""
        return self._sessions.get(session_id) or self.leaving[session_id]

    def charged_to(self, identity: str) -> Iterator[Session]:
        """Go through the sessions that count for an identity's quotas: those that leave, too. Else
        a client could have its sessions ended early, one after another, and all keep their room.
        """
        yield from self.by_identity.get(identity, ())
        yield from self._leaving_by_identity.get(identity, ())

    def count_charged_to(self, identity: str) -> int:
        """Count those."""
        living, leaving = self.by_identity, self._leaving_by_identity
        return len(living.get(identity, ())) + len(leaving.get(identity, ()))

    def by_secret(self, secret_hash: bytes) -> Session | None:
        """Return the living session that was opened with this secret, or None."""
        return self._by_secret.get(secret_hash)

    def add(self, session: Session) -> None:
        """Add a new session."""
        assert session.secret_hash not in self._by_secret, (
            f"session {session.id}: its secret is in use"
        )
        session.events.kept = self.kept
        self.kept.size_bytes += session.kept_bytes
        self.kept.sessions += 1
        self._sessions[session.id] = session
        self._by_secret[session.secret_hash] = session
        self.by_identity.setdefault(session.identity, {})[session] = None
        self.blocked.add_all(session)
        if session.events.lost:
            self.cut[session.id] = session
        heapq.heappush(self._heap, (self.expiry(session), session.id))
        self.places.taken(session)

    def acknowledge(self, session: Session, low_water: int, event_index: int, index: int) -> None:
        """Take the marks that the entry `index` carries (see `Session.acknowledge`)."""
        session.acknowledge(low_water, event_index, index)
        if session.events.lost:
            self.cut[session.id] = session

    def remove(self, session: Session, *, early: bool = False) -> Session:
        """Take a session out, as it ends; return what is left of it, which is leaving."""
        self.kept.size_bytes -= session.kept_bytes
        self.kept.sessions -= 1
        session.events.kept = KeptTotal()
        del self._sessions[session.id]
        del self._by_secret[session.secret_hash]
        del self.by_identity[session.identity][session]
        if not self.by_identity[session.identity]:
            del self.by_identity[session.identity]
        self.cut.pop(session.id, None)
        self.blocked.remove_all(session)
        session.ended = True
        self.places.left(session)
        if len(self._heap) > 2 * len(self._sessions) + _SMALL:
            self._heap = [(self.expiry(living), living.id) for living in self]
            heapq.heapify(self._heap)
        left = session.what_is_left(early=early)
        self.add_leaving(left)
        self.leave_at = 0
        return left

    def add_leaving(self, left: Session) -> None:
        """Keep what is left of a session."""
        self.leaving[left.id] = left
        self._leaving_by_identity.setdefault(left.identity, {})[left] = None

    def remove_leaving(self, left: Session) -> None:
        """Forget what was left of a session: all its resources have heard of its end."""
        del self.leaving[left.id]
        del self._leaving_by_identity[left.identity][left]
        if not self._leaving_by_identity[left.identity]:
            del self._leaving_by_identity[left.identity]

    def expiry(self, session: Session) -> int:
        """Return the log time at which the session will have been silent for its timeout."""
        return max(session.last_seen, self.floor) + session.timeout_ms

    def over_at(self, session: Session) -> int:
        """Return the log time from which on no client counts on what a session held that has ended.

        An election gives it no more time: no sign of life of it can be on its way.
        """
        return session.last_seen + session.timeout_ms if session.early else 0

    def next_expiry(self) -> int | None:
        """Return the earliest expiry of all. Amortised O(log n) per sign of life."""
        heap = self._heap
        while heap:
            time, session_id = heap[0]
            session = self._sessions.get(session_id)
            if session is None:
                heapq.heappop(heap)
                continue
            expiry = self.expiry(session)
            if expiry == time:
                return expiry
            assert expiry > time, (
                f"session {session_id} expires at {expiry}, the heap has it later, at {time}"
            )
            heapq.heapreplace(heap, (expiry, session_id))
        return None

    def due(self, time: int) -> list[int]:
        """Return the ids of the sessions that expire at or before `time`, longest due first."""
        found: list[tuple[int, int]] = []
        expiry = self.next_expiry()
        while expiry is not None and expiry <= time:
            found.append(heapq.heappop(self._heap))
            expiry = self.next_expiry()
        for item in found:  # they live on until an EXPIRE_SESSION entry says otherwise
            heapq.heappush(self._heap, item)
        return [session_id for _, session_id in found]


# The payloads of the entries that are about sessions. Each decoder raises RemoteProtocolError,
# nothing else.


def encode_open(
    secret_hash: bytes,
    timeout_ms: int,
    client_name: str,
    origin: str = "",
    identity: str = "",
    token_hash: bytes = b"",
) -> Group:
    """Make the entry that opens a session. The secret itself never enters the log.

    Names are cut here: as long as a frame may be, one would make a group that no leader takes.
    """
    names = client_name[:CLIENT_NAME_MAX], origin[:CLIENT_NAME_MAX]
    proved = [identity, token_hash] if token_hash else [identity] if identity else []
    return Group(Kind.OPEN_SESSION, 1, pack([secret_hash, timeout_ms, *names, *proved]))


def decode_open(payload: bytes) -> tuple[bytes, int, str, str, str, bytes]:
    """Return the arguments of `encode_open`. Names are cut."""
    fields = unpack(payload)
    if type(fields) is list and len(fields) >= 3:
        fields += ["", "", b""][len(fields) - 3 :]
    kinds = [bytes, int, str, str, str, bytes]
    if type(fields) is not list or [*map(type, fields)] != kinds or fields[1] < 1:
        raise RemoteProtocolError(
            "OPEN_SESSION is [secret hash, timeout of at least 1 ms, client name, origin, "
            "identity, token hash]"
        )
    secret_hash, timeout_ms, name, origin, identity, token_hash = fields
    name, origin = name[:CLIENT_NAME_MAX], origin[:CLIENT_NAME_MAX]
    return secret_hash, timeout_ms, name, origin, identity, token_hash


def encode_keep_alive(items: list[list[int]]) -> Group:
    """Make one entry of many keep-alives: [session id, low water, event index, number] each."""
    return Group(Kind.KEEP_ALIVE, 1, pack(items))


def decode_keep_alive(payload: bytes) -> list[list[int]]:
    """Return [[session id, low water, event index, number], ...]."""
    items = unpack(payload)
    if type(items) is not list:
        raise RemoteProtocolError("KEEP_ALIVE is a list")
    for item in items:
        if type(item) is not list or [*map(type, item)] != [int] * 4 or min(item) < 0:
            raise RemoteProtocolError(
                "a keep-alive is [session id, low water, event index, number]"
            )
    return items


def hash_secret(secret: bytes) -> bytes:
    """What the log keeps of a session's secret: enough to compare, not enough to resume."""
    return hashlib.sha256(secret).digest()


def encode_expire(session_id: int) -> Group:
    """Make the entry that ends a session, if it is still silent when this is applied."""
    return Group(Kind.EXPIRE_SESSION, 1, pack([session_id]))


def encode_close(session_id: int) -> Group:
    """Make the entry that ends a session at its client's wish."""
    return Group(Kind.CLOSE_SESSION, 1, pack([session_id]))


def decode_session_id(payload: bytes) -> int:
    """Return the session id that EXPIRE_SESSION and CLOSE_SESSION name."""
    fields = unpack(payload)
    if type(fields) is not list or len(fields) != 1 or type(fields[0]) is not int:
        raise RemoteProtocolError("EXPIRE_SESSION and CLOSE_SESSION are [session id]")
    return fields[0]


def encode_restored(epoch: int) -> Group:
    """Make the entry with which a cluster begins that was made from a backup."""
    return Group(Kind.RESTORED, 1, pack([epoch]))


def decode_restored(payload: bytes) -> int:
    """Return the epoch that begins."""
    fields = unpack(payload)
    if type(fields) is not list or [*map(type, fields)] != [int] or fields[0] < 0:
        raise RemoteProtocolError("RESTORED is [epoch]")
    return int(fields[0])
