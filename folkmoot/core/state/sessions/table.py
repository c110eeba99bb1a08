"""The replicated session table, and the entries that open, renew and end sessions.

Pure: no I/O, no clock, no randomness.

Only log entries change the table (Raft dissertation, §6.3). The client's side of a session is in
client/session/session.py, and connections are in core/replica/serving/clients.py.

A client numbers its commands from 1, and `Session.sequence` is the last number applied. Only the
next number is applied, and a duplicate receives the cached result. Results stay cached until the
client acknowledges them with its low-water mark, which is clamped to `sequence`.

A session's timeout runs from its last activity or from the latest Initialize entry, whichever is
later, so an election never expires a session. A heap holds a lower bound on each session's expiry.
It is corrected lazily, so renewing a session costs only one assignment.

A session with a `witness` ends with its process, by a PROCESS_EXIT entry
(core/replica/process_watch.py). If it has the process lifetime, its timeout does not end it, but
cancels its waits (`provisional.py`) and ends what must not outlast a stall (`silence.py`).

Leases are sessions without a connection (`leases/table.py`). `get` and `holder` find them too, but
`len` and iteration exclude them, and they expire by their own rule.
"""

from __future__ import annotations

import heapq
from collections.abc import Iterator

from folkmoot.core.errors import RemoteProtocolError
from folkmoot.core.protocol.batch import Group, Kind
from folkmoot.core.protocol.client_frames import hash_secret
from folkmoot.core.protocol.codec import pack, unpack
from folkmoot.core.protocol.unacknowledged_bytes import KeptTotal
from folkmoot.core.state.access.policy import Policy
from folkmoot.core.state.access.usage import WatchTallies
from folkmoot.core.state.apply_results import Ended, Kept, Opened, Results
from folkmoot.core.state.idempotency_keys import IdempotencyKeys
from folkmoot.core.state.leases.table import Lease, LeaseTable
from folkmoot.core.state.sessions.deadlock import BlockedTasks
from folkmoot.core.state.sessions.session_limit import Places
from folkmoot.core.state.sessions.session_state import Session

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
"""The length to which a client's name and origin are truncated."""
PROCESS_LEVEL = 4
"""The feature level from which a session can last as long as its client's process."""
_NEVER_MS = 1 << 62
_SMALL = 64


class SessionTable:
    """All live sessions, by ID and by secret.

    - IDs increase in order of opening, so iteration is in ID order.
    - `_heap` has one item for each session that can expire, with a time at or before its expiry. It
      also has stale items of ended sessions, which never greatly outnumber the live sessions.
    """

    def __init__(self, kept_bytes_max: int = 1 << 62, sessions_max: int = 1 << 24) -> None:
        self.kept = KeptTotal(kept_bytes_max)
        """The total size of all sessions' unacknowledged results and events."""
        self.leaving: dict[int, Session] = {}
        """Ended sessions whose open resources have not all been notified yet."""
        self._leaving_by_identity: dict[str, dict[Session, None]] = {}
        self.leave_at = 0
        """The log time before which no session in `leaving` is ready for cleanup."""
        self.cut: dict[int, Session] = {}
        """Live sessions that are owed `resync` events.

        This includes all whose queues have room for them, and possibly some whose queues do not.
        """
        self.witnessed: dict[int, Session] = {}
        """The sessions whose client process a server watches for exit (`Session.witness`).

        This includes ended sessions that keep their grants until that exit.
        """
        self.blocked = BlockedTasks()
        """The blocked tasks of all live sessions, for deadlock detection."""
        self.deletions: dict[bytes, int] = {}
        """The log index of each recent deletion of a resource, by a hash of its name, oldest first.

        See core/protocol/deletions.py.
        """
        self.discarded: list[list[int]] = []
        """The range of log indexes, as [after, upto], that each restore from a backup skipped.

        Clients may have seen these indexes as revisions before the restore, but the restored
        cluster never had them. The ranges are recorded from feature level 6.
        """
        self.keys = IdempotencyKeys()
        """The idempotency keys of recent writes, which outlive the sessions that sent them."""
        self.policy = Policy()
        """The access rules, tokens and quotas."""
        self.by_identity: dict[str, dict[Session, None]] = {}
        """Each identity's live sessions, in ID order."""
        self.watches = WatchTallies(self)
        """Cached totals for quotas. Every change to `Session.opened` must be reported to it."""
        self.floor = 0
        """The log time of the latest Initialize entry, which restarts all session timeouts."""
        self._sessions: dict[int, Session] = {}
        self._by_secret: dict[bytes, Session] = {}
        self._heap: list[tuple[int, int]] = []
        self._in_heap: set[int] = set()
        """The living sessions that have an item in `_heap`."""
        self.places = Places(self._sessions, sessions_max)
        self.leases = LeaseTable()
        self._owners: dict[int, Session] = {}
        """All live sessions and leases, by ID."""
        self.get = self._owners.get
        """Return the live session or lease with this ID, or None."""

    def __len__(self) -> int:
        return len(self._sessions)

    def __iter__(self) -> Iterator[Session]:
        return iter(self._sessions.values())

    def holder(self, session_id: int) -> Session:
        """Return the session or lease with this ID, which must be live or still in `leaving`."""
        return self._owners.get(session_id) or self.leaving[session_id]

    def find_holder(self, session_id: int) -> Session | None:
        """Like `holder`, but return None for a session that is gone."""
        return self._owners.get(session_id) or self.leaving.get(session_id)

    def charged_to(self, identity: str) -> Iterator[Session]:
        """Yield the sessions that count towards an identity's quotas.

        These include ended sessions that await cleanup, because they still use memory. Otherwise a
        client could evade its quota by having one session after another ended before its timeout.
        """
        yield from self.by_identity.get(identity, ())
        yield from self._leaving_by_identity.get(identity, ())

    def count_charged_to(self, identity: str) -> int:
        """Return the number of sessions that `charged_to` yields."""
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
        """Add a live session to the expiry heap, and return whether it was added.

        It is not added if it is already there, or if its timeout does not apply (see `expiry`).
        """
        if session.id in self._in_heap or (expiry := self.expiry(session)) == _NEVER_MS:
            return False
        self._in_heap.add(session.id)
        heapq.heappush(self._heap, (expiry, session.id))
        return True

    def drop_witness(self, session: Session) -> None:
        """Make a session that was tied to its process depend on its timeout instead."""
        if self.witnessed.pop(session.id, None) is not None:
            session.witness, self.leave_at = 0, 0
            if not session.ended:
                self.watch_silence(session)

    def acknowledge(self, session: Session, low_water: int, event_index: int, index: int) -> None:
        """Call `Session.acknowledge`, and resume any resyncs that were waiting for room."""
        session.acknowledge(low_water, event_index, index)
        if session.events.lost:
            self.cut[session.id] = session

    def remove(self, session: Session, *, early: bool = False) -> Session:
        """End a session, and return the reduced copy that is added to `leaving`."""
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
        """Track an ended session until its resources have been notified."""
        self.leaving[left.id] = left
        if left.witness:
            self.witnessed[left.id] = left
        if not left.is_lease:
            self._leaving_by_identity.setdefault(left.identity, {})[left] = None

    def remove_leaving(self, left: Session) -> None:
        """Forget an ended session whose resources have all been notified."""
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
        """Return the log time at which the session will have been silent for its timeout.

        An election restarts the timeout. The result is `_NEVER_MS` for a session that lasts as long
        as its process, unless it has something that the timeout would end.
        """
        if session.outlasts_silence and not (session.awaited or session.perishable):
            return _NEVER_MS
        return max(session.last_seen, self.floor) + session.timeout_ms

    def release_time(self, session: Session) -> int:
        """Return the log time from which an ended session's grants can safely be released.

        An election does not extend this time, because no keep-alive can renew an ended session.
        """
        if not session.early:
            return 0
        if isinstance(session, Lease):
            return self.leases.expiry(session)
        return _NEVER_MS if session.outlasts_silence else session.last_seen + session.timeout_ms

    def next_expiry(self) -> int | None:
        """Return the earliest expiry of any session. Amortized O(log n) per renewal."""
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
        """Return the IDs of the sessions that expire by `time`, most overdue first."""
        found: list[tuple[int, int]] = []
        expiry = self.next_expiry()
        while expiry is not None and expiry <= time:
            found.append(heapq.heappop(self._heap))
            expiry = self.next_expiry()
        for item in found:  # they stay alive until an EXPIRE_SESSION entry is applied
            heapq.heappush(self._heap, item)
        return [session_id for _, session_id in found]


# The payloads of session entries. The decoders raise only RemoteProtocolError.


def encode_open(
    secret_hash: bytes,
    timeout_ms: int,
    client_name: str,
    origin: str = "",
    identity: str = "",
    token_hash: bytes = b"",
    witness: int = 0,
    times_out: bool = False,
) -> Group:
    """Encode the entry that opens a session. The secret itself never enters the log.

    Names are truncated, because one as long as a frame would make the entry too large to propose.
    """
    names = client_name[:CLIENT_NAME_MAX], origin[:CLIENT_NAME_MAX]
    optional = [identity, token_hash, witness, times_out]
    while optional and not optional[-1]:
        optional.pop()
    return Group(Kind.OPEN_SESSION, 1, pack([secret_hash, timeout_ms, *names, *optional]))


def decode_open(payload: bytes) -> tuple[bytes, int, str, str, str, bytes, int, bool]:
    """Return the arguments of `encode_open`, with the client name and origin truncated."""
    fields = unpack(payload)
    if type(fields) is list and len(fields) >= 3:
        fields += ["", "", b"", 0, False][len(fields) - 3 :]
    kinds = [bytes, int, str, str, str, bytes, int, bool]
    if type(fields) is not list or [*map(type, fields)] != kinds or fields[1] < 1:
        raise RemoteProtocolError(
            "OPEN_SESSION is [secret hash, timeout of at least 1 ms, client name, origin, "
            "identity, token hash, witness, times out]"
        )
    secret_hash, timeout_ms, name, origin, identity, token_hash, witness, times_out = fields
    name, origin = name[:CLIENT_NAME_MAX], origin[:CLIENT_NAME_MAX]
    return secret_hash, timeout_ms, name, origin, identity, token_hash, witness, times_out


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
    """Encode the entry that ends a session at its client's request."""
    return Group(Kind.CLOSE_SESSION, 1, pack([session_id]))


def encode_process_exit(session_id: int) -> Group:
    """Encode the entry that ends a session tied to its client's process, and frees its grants."""
    return Group(Kind.PROCESS_EXIT, 1, pack([session_id]))


def decode_session_id(payload: bytes) -> int:
    """Return the session id that EXPIRE_SESSION, CLOSE_SESSION and PROCESS_EXIT name."""
    fields = unpack(payload)
    if type(fields) is not list or len(fields) != 1 or type(fields[0]) is not int:
        raise RemoteProtocolError("EXPIRE_SESSION and CLOSE_SESSION are [session id]")
    return fields[0]


def encode_restored(epoch: int) -> Group:
    """Encode the entry that starts a new epoch in a cluster restored from a backup."""
    return Group(Kind.RESTORED, 1, pack([epoch]))


def decode_restored(payload: bytes) -> int:
    """Return the new epoch from a RESTORED payload."""
    fields = unpack(payload)
    if type(fields) is not list or [*map(type, fields)] != [int] or fields[0] < 0:
        raise RemoteProtocolError("RESTORED is [epoch]")
    return int(fields[0])
