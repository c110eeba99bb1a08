"""The recent history of resources, which explains why a grant was lost.

Pure: no I/O, no clock, no randomness.

The journal is not replicated state: no decision depends on it, and snapshots omit it. Each server
builds it from the entries that it applies, so it starts at the snapshot that the server loaded.
`folkmoot/client/explanation.py` formats it for users.

Each note (`Happening`) has a kind, such as::

    granted           the session received a grant
    released          the session released a grant
    lost              the session ended while it held a grant
    offered           the session offered its grants for a handover
    handed over       the session's grant went to another session
    took over         the session received a grant in a handover
    unclaimed         no task acquired a handed-over grant in time
    asked             the session was asked to release its grant
    taken             the session's grant, or its wait (token 0), was ended by force
    gave up           the session's wait timed out
    left              the session was lost while it had the resource open
    bulk deletion     the session deleted entries with one command, such as `clear`
    deleted, broken   the resource itself was deleted, or broke

The log shows only that a lost session fell silent. To explain why, its server reports what happened
to the connection, and its client reports its own view if it returns. Both reports reach all servers
as LOSS_REPORT entries.
"""

from __future__ import annotations

import math
from collections import OrderedDict, deque
from collections.abc import Callable
from typing import TYPE_CHECKING, Any

import attrs

from folkmoot.core import lazy_attrs
from folkmoot.core.diagnostics.audit import BULK_DELETION
from folkmoot.core.errors import RemoteProtocolError
from folkmoot.core.protocol.batch import Group, Kind
from folkmoot.core.protocol.client_frames import STOOD_STILL, UNSERVED
from folkmoot.core.protocol.codec import pack, unpack

if TYPE_CHECKING:
    from folkmoot.core.state.sessions.table import Session

ROUTINE = frozenset({"granted", "released"})
"""The kinds of notes that a busy lock produces constantly. They are discarded first."""
LOSSES = frozenset({"lost", "taken", "unclaimed"})
"""The kinds of notes that record the involuntary end of a grant."""
DELETIONS = frozenset({BULK_DELETION, "deleted"})
"""The kinds of notes that record a deletion, and hold the number of deleted entries."""
DROPPED = "folkmoot.dropped"
"""The kind of note with which a queue reports that it has deleted a dead letter."""
EXPIRED_JOB = "folkmoot.expired"
"""The kind of note with which a queue reports that it has deleted an expired job."""
DEAD_PILE = "folkmoot.dead_pile"
"""The kind of note with which a queue that keeps many dead letters reports another one."""
BACKLOG = "folkmoot.backlog"
"""The kind of note with which a topic reports another message in a cursor's large backlog."""
COUNTED = frozenset({DROPPED, EXPIRED_JOB, DEAD_PILE, BACKLOG})
"""The kinds of notes that go to `Applied.dropped`, and are not stored in the journal."""
NAME_MAX = 100
"""`explain` returns this many of a resource's latest notes, whatever their kind.

Up to twice as many are stored. Of the older ones, `explain` returns those not in `ROUTINE`.
"""
HAPPENINGS_MAX = 50_000
"""The limit on all notes, about 10 MB. The least recently active resource is evicted first."""
ENDED_MAX = 10_000
"""The most ended sessions that the journal remembers."""
UNTOLD_MAX = 10_000
"""The most "left" notes that are held back for sessions that their clients closed.

Such a note enters a resource's history only if the client later reports the session as lost.
"""
_BATCH_MS = 1000
"""The longest average interval at which batches count as parts of one deletion."""
LEADERS_MAX = 100
REPORTS_MAX = 8
"""The most loss reports stored per session."""
TEXT_MAX = 200
"""The most characters in a loss report's text."""
CLOSED = "closed"
OFFERED = "offered"
"""Why a session ended: it offered a handover, and no session took over in time."""
REVOKED = "rights revoked"
"""Why a session ended: an administrator revoked its token, or a right that it was using."""
EVICTED = "ended by an operator"
EXITED = "process exited"
UNREAD = "unread"
"""Why a session ended: its client left too many events or results unacknowledged."""
BY_CLIENTS = frozenset({STOOD_STILL, UNSERVED})
"""The causes that a client can report: its process was paused, or no server responded."""
DISCONNECTED = "disconnected"
SILENT = "silent"
BY_SERVERS = frozenset({DISCONNECTED, SILENT})
"""The causes that a server can report: the connection had closed, or was open but silent.

For a closed connection, the duration is the time from its close to the end of the session.
"""

NOTE_MAX = 500
"""The most characters of text in a machine's note."""

Happening = tuple[int, int, str, int, str, int, int, str, str]
"""One note: (log time, index, kind, session, client name, token, wait, reason, initiator).

Times are in ms. The initiator is the client that caused the event, if that is another client.
In `DELETIONS`, the number of entries takes the place of the wait. The reason for a bulk deletion is
the name of its operation.
"""


@lazy_attrs.frozen
class LossReport:
    """An account of why a session was lost, from a server or from the session's client."""

    session: int
    server: int
    """The reporting server's node ID, or 0 if the client reports."""
    what: str
    """The cause, from `BY_SERVERS` or `BY_CLIENTS`."""
    duration_ms: int
    text: str
    """Details from the reporter, usually an error message."""

    def as_group(self) -> Group:
        """Encode the report as a log entry."""
        fields = (self.session, self.server, self.what, self.duration_ms, self.text[:TEXT_MAX])
        return Group(Kind.LOSS_REPORT, 1, pack(fields))


def decode_loss_report(payload: bytes) -> LossReport:
    """Decode a LOSS_REPORT payload. Raises RemoteProtocolError if it is malformed."""
    fields = unpack(payload)
    if type(fields) is not list or [*map(type, fields)] != [int, int, str, int, str]:
        raise RemoteProtocolError("a LOSS_REPORT is [session, server, what, ms, text]")
    report = LossReport(*fields)
    words = BY_SERVERS if report.server else BY_CLIENTS
    if min(report.session, report.server, report.duration_ms) < 0 or report.what not in words:
        raise RemoteProtocolError(f"LOSS_REPORT of session {report.session}: {report.what!r:.40}")
    return report


@lazy_attrs.define
class EndedSession:
    """The journal's record of an ended session. Times are log time in ms."""

    id: int
    secret_hash: bytes
    client_name: str
    origin: str
    timeout_ms: int
    last_seen: int
    ended_at: int
    why: str
    """Why the session ended, such as `CLOSED`, `UNREAD`, `OFFERED`, "expired" or "restored"."""
    index: int = 0
    """The index of the entry that ended the session."""
    reports: list[LossReport] = attrs.field(factory=list)
    withheld: list[tuple[str, Happening]] = attrs.field(factory=list)
    """(resource name, note) pairs to record if the session turns out to have been lost."""

    @property
    def was_lost(self) -> bool:
        """Whether the session ended involuntarily, or its client closed it and reported a loss."""
        return self.why != CLOSED or any(report.server == 0 for report in self.reports)

    @classmethod
    def of(cls, session: Session, time: int, why: str, index: int) -> EndedSession:
        """Return the record of a session that is ending."""
        return cls(
            *(session.id, session.secret_hash, session.client_name, session.origin),
            *(session.timeout_ms, session.last_seen, time, why),
            index=index,
        )

    def as_data(self, unix: Callable[[int, int], int]) -> list[Any]:
        """Return the record as plain data, with Unix times and without the secret's hash."""
        last_seen = unix(self.last_seen, self.id)  # a session's ID is the index that opened it
        reports = [[one.server, one.what, one.duration_ms, one.text] for one in self.reports]
        return [
            *(self.id, self.client_name, self.origin, self.timeout_ms),
            *(last_seen, unix(self.ended_at, self.index), self.why, reports),
        ]


class Journal:
    """One server's bounded history of resources, ended sessions and leaders.

    - `_count` is the number of notes in `_by_name`, which is ordered from the least to the most
      recently active resource.
    """

    def __init__(self) -> None:
        self._since = 0
        """The log time (ms) after which no resource's history has been evicted."""
        self._first_offset = 0
        self.ended: dict[int, EndedSession] = {}
        self._leaders: deque[tuple[int, int, int, int]] = deque(maxlen=LEADERS_MAX)
        """(log time, index, node ID, Unix time minus log time) at the start of recent terms."""
        self._by_name: OrderedDict[str, list[Happening]] = OrderedDict()
        self._count = 0
        self._withheld: deque[EndedSession] = deque()
        """The session of each note added to an `EndedSession.withheld` list, oldest first.

        This is used to limit the total number of such notes to `UNTOLD_MAX`.
        """
        self.recently_lost: deque[str] = deque(maxlen=NAME_MAX)
        """The names of the resources whose grants were lost most recently."""

    def note(self, name: str, happening: Happening) -> None:
        """Add a note to the history of the named resource."""
        found = self._by_name.get(name)
        if found is None:
            found = self._by_name[name] = []
        else:
            self._by_name.move_to_end(name)
        found.append(happening)
        if happening[2] in LOSSES and happening[5]:
            self.recently_lost.append(name)
        self._count += 1
        if len(found) > 2 * NAME_MAX:
            kept = _worth_keeping(found[:NAME_MAX])
            found[:NAME_MAX] = kept
            self._count -= NAME_MAX - len(kept)
        while self._count > HAPPENINGS_MAX:
            _, forgotten = self._by_name.popitem(last=False)
            self._count -= len(forgotten)
            self._since = max(self._since, forgotten[-1][0])

    def note_deletion(self, name: str, happening: Happening, batch_size: int) -> None:
        """Add a bulk deletion, or add its count to the note of the deletion that it continues.

        If `batch_size` is not 0, a client repeats the command until it deletes fewer entries than
        that. The batches share one note with the first index, which is needed to undo them all.
        """
        found = self._by_name.get(name, []) if batch_size else []
        for at in reversed(range(len(found))):
            last = found[at]
            if last[3] != happening[3]:
                continue  # another session's note
            is_unfinished = last[7] == happening[7] and last[6] % batch_size == 0
            allowed_ms = last[6] // batch_size * _BATCH_MS
            if is_unfinished and happening[0] - last[0] <= allowed_ms:
                found[at] = (*last[:6], last[6] + happening[6], *last[7:])
                return
            break
        self.note(name, happening)

    def begin(self, time: int, offset: int) -> None:
        """Start from a snapshot at log time `time`. `offset` is Unix time minus log time."""
        self._since, self._first_offset = time, offset

    def leads(self, time: int, index: int, node_id: int, offset: int) -> None:
        """Record the start of a leader's term."""
        if len(self._leaders) == LEADERS_MAX:
            self._first_offset = self._leaders[0][3]
        self._leaders.append((time, index, node_id, offset))

    def unix(self, time: int, index: float = math.inf) -> int:
        """Convert a log time to Unix time, in ms.

        Log time pauses without a leader, so entries before and after an outage can have the same
        log time. `index` tells them apart.
        """
        leaders = reversed(self._leaders)
        began = (offset for at, first, _, offset in leaders if (at, first) <= (time, index))
        return time + next(began, self._first_offset)

    def session_ended(self, session: EndedSession) -> None:
        """Remember a session that has ended."""
        self.ended[session.id] = session
        if len(self.ended) > ENDED_MAX:
            for old in [*self.ended][: ENDED_MAX // 10]:
                del self.ended[old]

    def left(self, name: str, session_id: int, time: int, index: int) -> None:
        """Add a "left" note to the history of a resource that an ended session had open.

        If the client closed the session itself, the note is held back until it reports a loss.
        Nothing is recorded for a session that is not in `ended`.
        """
        session = self.ended.get(session_id)
        if session is None:
            return
        happening = (time, index, "left", session_id, session.client_name, 0, 0, "", "")
        if session.was_lost:
            self.note(name, happening)
            return
        session.withheld.append((name, happening))
        self._withheld.append(session)
        if len(self._withheld) > UNTOLD_MAX:
            del self._withheld.popleft().withheld[-1:]  # drop a note of the oldest session, if any

    def report(self, report: LossReport) -> None:
        """Attach a loss report to its ended session, if that is remembered and has room for it.

        If the session now counts as lost, its held-back notes enter their resources' histories.
        """
        session = self.ended.get(report.session)
        if session is not None and len(session.reports) < REPORTS_MAX:
            session.reports.append(report)
            while session.withheld and session.was_lost:
                self.note(*session.withheld.pop())

    def explain(self, name: str, *, with_origins: bool = True) -> dict[str, Any]:
        """Return a resource's history as plain data, oldest first, with Unix times in ms."""
        found = self._by_name.get(name, [])
        happenings = [one for one in found[:-NAME_MAX] if one[2] not in ROUTINE]
        happenings += found[-NAME_MAX:]
        happenings.sort(key=lambda one: one[1])  # a loss may be reported late
        sessions = {happening[3] for happening in happenings}
        return {
            "since": self.unix(self._since) if self._since else 0,
            "happenings": [(self.unix(*one[:2]), *one[1:]) for one in happenings],
            "sessions": [
                (ended if with_origins else attrs.evolve(ended, origin="")).as_data(self.unix)
                for session in sorted(sessions)
                if (ended := self.ended.get(session)) is not None
            ],
            "leaders": [
                (time + offset, index, node_id)
                for time, index, node_id, offset in self._leaders
                if happenings and index > happenings[0][1]
            ],
        }


def _worth_keeping(old: list[Happening]) -> list[Happening]:
    """Select up to `NAME_MAX // 2` non-routine notes.

    Losses are preferred, then the largest deletions, and then recent notes.
    """
    rare = [at for at, one in enumerate(old) if one[2] not in ROUTINE]
    rare.sort(key=lambda at: (old[at][2] in LOSSES, old[at][6] if old[at][2] in DELETIONS else 0))
    return [old[at] for at in sorted(rare[-NAME_MAX // 2 :])]
