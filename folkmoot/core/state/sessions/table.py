"""The replicated session table: who is a client, what it was answered, and how long it is silent.

Pure: no I/O, no clock, no randomness. All of it is replicated state, changed only by entries of the
log, in the multiplexer (dissertation §6.3). It is not the client's bookkeeping
(core/session/session.py) nor a server's connections (core/replica/serving/clients.py).

EXACTLY ONCE. A session numbers its commands 1, 2, 3, ... `sequence` is the last one applied. What
is above it is applied when it is exactly the next; what is at or below it was applied before and
gets the answer that was kept. Answers are kept until the client says, by its low-water mark, that
it has all of them up to there. A mark above `sequence` claims answers that never were; it counts as
`sequence`.

EXPIRY. A session's silence counts from its last sign of life or from the last Initialize entry,
whichever is later: no session expires because of an election. A server finds out who is due with a
heap of one item per session, whose time is never later than the true one; a sign of life is one
assignment and does not touch it.

A session with the PROCESS LIFETIME has a `witness`, and ends by a PROCESS_EXIT entry instead
(core/replica/process_watch.py). Its expiry ends only its waits (`provisional.py`).

LEASES are sessions without a connection (`leases/table.py`). `get` and `holder` find them too.
They are not counted or iterated with the others, and expire by their own rule.
"""

from __future__ import annotations

import heapq
from collections.abc import Iterator

from folkmoot.core.errors import RemoteProtocolError
from folkmoot.core.protocol.batch import Group, Kind
from folkmoot.core.protocol.client_frames import hash_secret
from folkmoot.core.protocol.unacknowledged_bytes import KeptTotal
from folkmoot.core.state.access.policy import Policy
from folkmoot.core.state.access.usage import WatchTallies
from folkmoot.core.state.apply_results import Ended, Kept, Opened, Results
from folkmoot.core.state.leases.table import Lease, LeaseTable
from folkmoot.core.state.sessions.deadlock import BlockedTasks
from folkmoot.core.state.sessions.session_limit import Places
from folkmoot.core.state.sessions.session_state import Session
from folkmoot.transport.codec import pack, unpack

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
    "encode_process_exit",
    "encode_restored",
    "hash_secret",
]

CLIENT_NAME_MAX = 256
"""Characters of a client's name that are kept."""
PROCESS_LEVEL = 4
"""The feature level from which a session can have the process lifetime."""
_NEVER_MS = 1 << 62
_SMALL = 64


class SessionTable:
    """All living sessions, by id and by secret.

    - Ids rise in the order of opening, so walking the table is walking it by id.
    - `_heap` has one item per session that can expire, whose time is at or before its expiry,
      beside remains of sessions that have ended; those never outnumber the living by many.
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
        self.witnessed: dict[int, Session] = {}
        """The living and leaving sessions that have a witness."""
        self.blocked = BlockedTasks()
        """The tasks of all living sessions that hold something while they wait."""
        self.discarded: list[list[int]] = []
        """[after, upto] for each restore from level 6: revisions that clients of the earlier
        cluster may have seen, and that this one never had."""
        self.policy = Policy()
        """What each identity may do."""
        self.by_identity: dict[str, dict[Session, None]] = {}
        """The living sessions of each, in the order of their ids."""
        self.watches = WatchTallies(self)
        """Cached totals for quotas. Every change to `Session.opened` must be reported to it."""
        self.floor = 0
        """Log time of the last Initialize: silence counts from there at the earliest."""
        self._sessions: dict[int, Session] = {}
        self._by_secret: dict[bytes, Session] = {}
        self._heap: list[tuple[int, int]] = []
        self._in_heap: set[int] = set()
        """The living sessions that have an item in `_heap`."""
        self.places = Places(self._sessions, sessions_max)
        self.leases = LeaseTable()
        self._owners: dict[int, Session] = {}
        """Sessions and leases."""
        self.get = self._owners.get
        """Return the live session or lease with this ID, or None."""

    def __len__(self) -> int:
        return len(self._sessions)

    def __iter__(self) -> Iterator[Session]:
        return iter(self._sessions.values())

    def holder(self, session_id: int) -> Session:
        """Return a session that has resources open: it lives, or is leaving."""
        return self._owners.get(session_id) or self.leaving[session_id]

    def find_holder(self, session_id: int) -> Session | None:
        """Like `holder`, but return None for a session that is gone."""
        return self._owners.get(session_id) or self.leaving.get(session_id)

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
        """Add a new session or lease."""
        self._owners[session.id] = session
        if isinstance(session, Lease):
            self.leases.add(session)
            return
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
        if session.witness:
            self.witnessed[session.id] = session
        self.watch_silence(session)
        self.places.taken(session)

    def watch_silence(self, session: Session) -> bool:
        """Put a living session into the heap if it can expire. Return whether it was added."""
        if session.id in self._in_heap or (expiry := self.expiry(session)) == _NEVER_MS:
            return False
        self._in_heap.add(session.id)
        heapq.heappush(self._heap, (expiry, session.id))
        return True

    def drop_witness(self, session: Session) -> None:
        """Put a living or leaving session under its timeout, if it had the process lifetime."""
        if self.witnessed.pop(session.id, None) is not None:
            session.witness, self.leave_at = 0, 0
            if not session.ended:
                self.watch_silence(session)

    def acknowledge(self, session: Session, low_water: int, event_index: int, index: int) -> None:
        """Take the marks that the entry `index` carries (see `Session.acknowledge`)."""
        session.acknowledge(low_water, event_index, index)
        if session.events.lost:
            self.cut[session.id] = session

    def remove(self, session: Session, *, early: bool = False) -> Session:
        """Take a session out, as it ends; return what is left of it, which is leaving."""
        del self._owners[session.id]
        session.ended = True
        if isinstance(session, Lease):
            self.leases.remove(session)
        else:
            self._remove_connected(session)
        left = session.ended_copy(early=early)
        self.add_leaving(left)
        self.leave_at = 0
        return left

    def _remove_connected(self, session: Session) -> None:
        self.kept.size_bytes -= session.kept_bytes
        self.kept.sessions -= 1
        session.events.kept = KeptTotal()
        del self._sessions[session.id]
        del self._by_secret[session.secret_hash]
        del self.by_identity[session.identity][session]
        if not self.by_identity[session.identity]:
            del self.by_identity[session.identity]
        self.cut.pop(session.id, None)
        self.witnessed.pop(session.id, None)
        self.blocked.remove_all(session)
        self.places.left(session)
        self._in_heap.discard(session.id)
        if len(self._heap) > 2 * len(self._sessions) + _SMALL:
            self._heap = [item for item in self._heap if item[1] in self._in_heap]
            heapq.heapify(self._heap)

    def add_leaving(self, left: Session) -> None:
        """Keep what is left of a session."""
        self.leaving[left.id] = left
        if left.witness:
            self.witnessed[left.id] = left
        if not left.is_lease:
            self._leaving_by_identity.setdefault(left.identity, {})[left] = None

    def remove_leaving(self, left: Session) -> None:
        """Forget what was left of a session: all its resources have heard of its end."""
        del self.leaving[left.id]
        self.witnessed.pop(left.id, None)
        if left.is_lease:
            return
        del self._leaving_by_identity[left.identity][left]
        if not self._leaving_by_identity[left.identity]:
            del self._leaving_by_identity[left.identity]
            if left.identity not in self.by_identity:
                self.watches.forget(left.identity)

    def expiry(self, session: Session) -> int:
        """Return the log time at which the session will have been silent for its timeout."""
        if session.witness and not session.awaited:
            return _NEVER_MS
        return max(session.last_seen, self.floor) + session.timeout_ms

    def release_time(self, session: Session) -> int:
        """Return the log time from which on no client counts on what a session held that has ended.

        An election gives it no more time: no sign of life of it can be on its way.
        """
        if not session.early:
            return 0
        if isinstance(session, Lease):
            return self.leases.expiry(session)
        return _NEVER_MS if session.witness else session.last_seen + session.timeout_ms

    def next_expiry(self) -> int | None:
        """Return the earliest expiry of all. Amortised O(log n) per sign of life."""
        heap = self._heap
        while heap:
            time, session_id = heap[0]
            session = self._sessions.get(session_id)
            if session is None or (expiry := self.expiry(session)) == _NEVER_MS:
                self._in_heap.discard(heapq.heappop(heap)[1])
                continue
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
    witness: int = 0,
) -> Group:
    """Make the entry that opens a session. The secret itself never enters the log.

    Names are cut here: as long as a frame may be, one would make a group that no leader takes.
    """
    names = client_name[:CLIENT_NAME_MAX], origin[:CLIENT_NAME_MAX]
    optional = [identity, token_hash, witness]
    while optional and not optional[-1]:
        optional.pop()
    return Group(Kind.OPEN_SESSION, 1, pack([secret_hash, timeout_ms, *names, *optional]))


def decode_open(payload: bytes) -> tuple[bytes, int, str, str, str, bytes, int]:
    """Return the arguments of `encode_open`. Names are cut."""
    fields = unpack(payload)
    if type(fields) is list and len(fields) >= 3:
        fields += ["", "", b"", 0][len(fields) - 3 :]
    kinds = [bytes, int, str, str, str, bytes, int]
    if type(fields) is not list or [*map(type, fields)] != kinds or fields[1] < 1:
        raise RemoteProtocolError(
            "OPEN_SESSION is [secret hash, timeout of at least 1 ms, client name, origin, "
            "identity, token hash, witness]"
        )
    secret_hash, timeout_ms, name, origin, identity, token_hash, witness = fields
    name, origin = name[:CLIENT_NAME_MAX], origin[:CLIENT_NAME_MAX]
    return secret_hash, timeout_ms, name, origin, identity, token_hash, witness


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


def encode_expire(session_id: int) -> Group:
    """Make the entry that ends a session, if it is still silent when this is applied."""
    return Group(Kind.EXPIRE_SESSION, 1, pack([session_id]))


def encode_close(session_id: int) -> Group:
    """Make the entry that ends a session at its client's wish."""
    return Group(Kind.CLOSE_SESSION, 1, pack([session_id]))


def encode_process_exit(session_id: int) -> Group:
    """Make the entry that releases the grants of a session with the process lifetime."""
    return Group(Kind.PROCESS_EXIT, 1, pack([session_id]))


def decode_session_id(payload: bytes) -> int:
    """Return the session id that EXPIRE_SESSION, CLOSE_SESSION and PROCESS_EXIT name."""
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
