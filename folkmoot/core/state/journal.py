"""What has happened to resources lately, for people who ask why a grant was lost.

Pure: no I/O, no clock, no randomness. It is NOT replicated state: nothing is decided by it, and no
snapshot has it. Each server makes it of the entries that it applies, so it begins where a server's
log did when that was started. `folkmoot/api/explanation.py` puts it into words.

A HAPPENING is about a session, where it is not about the resource itself:

    granted     it holds from now on
    released    it has given back what it held
    lost        it held something as it ended
    offered     it leaves what it holds to whoever takes it over
    handed over, took over    it has left what it held to another session; that has it
    unclaimed   it has taken something over, and no task has asked for it in time
    asked       it is to give back what it holds
    taken       its claim was ended, with which it held (token) or waited (token 0)
    gave up     it has waited for as long as it wanted to
    left        it has ended against its will, whatever it had here
    deleted, broken     the resource

Why a SESSION was lost, the cluster cannot know alone: it only hears nothing. So the server that had
its connection says how that ended, and the client, should it come back, what it was like there. As
LOSS_REPORT both go through the log, to be known to all.
"""

from __future__ import annotations

import math
from collections import OrderedDict, deque
from collections.abc import Callable
from typing import TYPE_CHECKING, Any

import attrs

from folkmoot.core import lazy_attrs
from folkmoot.core.errors import RemoteProtocolError
from folkmoot.core.protocol.batch import Group, Kind
from folkmoot.core.protocol.client_frames import STOOD_STILL, UNSERVED
from folkmoot.transport.codec import pack, unpack

if TYPE_CHECKING:
    from folkmoot.core.state.sessions.table import Session

ROUTINE = frozenset({"granted", "released"})
"""What a busy lock does a hundred times a second: it is forgotten before anything else."""
LOSSES = frozenset({"lost", "taken", "unclaimed"})
"""How a grant ends against the will of its holder."""
DROPPED = "folkmoot.dropped"
"""The note of a queue that has deleted a dead letter. It is counted instead of being kept."""
NAME_MAX = 100
"""Happenings that are told of one resource, with what is no routine of those before; up to twice as
many are kept.
"""
HAPPENINGS_MAX = 50_000
"""Happenings that are kept: some 10 MB. Those of the resource go first where the last one was
longest ago.
"""
ENDED_MAX = 10_000
"""Sessions that have ended and are remembered."""
UNTOLD_MAX = 10_000
"""Resources that closed sessions have left, kept in case a client reports its close as a loss."""
LEADERS_MAX = 100
REPORTS_MAX = 8
"""Reports that are kept of one session."""
TEXT_MAX = 200
"""Characters of what a report says in words."""
CLOSED = "closed"
OFFERED = "offered"
"""It had offered what it held to another one, and none came in time."""
REVOKED = "rights revoked"
"""An administrator took a right away that it was using."""
EVICTED = "ended by an operator"
EXITED = "process exited"
UNREAD = "unread"
"""It ended early, as its client did not take its events."""
BY_CLIENTS = frozenset({STOOD_STILL, UNSERVED})
"""What clients say: their process stood still for so many ms, or no server answered for so long."""
DISCONNECTED = "disconnected"
SILENT = "silent"
BY_SERVERS = frozenset({DISCONNECTED, SILENT})
"""What servers say: its connection had ended (ms before the session did), or was still there."""

NOTE_MAX = 500
"""Characters of what a machine says of a happening."""

Happening = tuple[int, int, str, int, str, int, int, str, str]
"""Log time (ms), index, what, session, its client's name, token, for how long (ms) it had waited,
why, and the client that wanted it so, if that is another one.
"""


@lazy_attrs.frozen
class LossReport:
    """What a server, or its own client, says of a session that has ended against its will."""

    session: int
    server: int
    """The server's node id; 0: the client says so."""
    what: str
    """One of the words above."""
    duration_ms: int
    text: str
    """In the words of the one who was there: an error, mostly."""

    def as_group(self) -> Group:
        """Make the entry that tells it to all servers."""
        fields = (self.session, self.server, self.what, self.duration_ms, self.text[:TEXT_MAX])
        return Group(Kind.LOSS_REPORT, 1, pack(fields))


def decode_loss_report(payload: bytes) -> LossReport:
    """Read what `as_group` made. Raises RemoteProtocolError."""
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
    """What is remembered of a session. Times are log time in ms."""

    id: int
    secret_hash: bytes
    client_name: str
    origin: str
    timeout_ms: int
    last_seen: int
    ended_at: int
    why: str
    """CLOSED by its client, "expired", UNREAD, OFFERED, or "restored" with the cluster."""
    index: int = 0
    """The entry at which it ended."""
    reports: list[LossReport] = attrs.field(factory=list)
    untold: list[tuple[str, Happening]] = attrs.field(factory=list)
    """What is to be noted of which resource, should it turn out to have been lost."""

    @property
    def was_lost(self) -> bool:
        """Whether it ended against its will. A client also closes one that it had to give up."""
        return self.why != CLOSED or any(report.server == 0 for report in self.reports)

    @classmethod
    def of(cls, session: Session, time: int, why: str, index: int) -> EndedSession:
        """Remember a session that ends now."""
        return cls(
            *(session.id, session.secret_hash, session.client_name, session.origin),
            *(session.timeout_ms, session.last_seen, time, why),
            index=index,
        )

    def as_data(self, unix: Callable[[int, int], int]) -> list[Any]:
        """Return it without the secret, and with the times of day."""
        last_seen = unix(self.last_seen, self.id)  # its id is the entry that opened it
        reports = [[one.server, one.what, one.duration_ms, one.text] for one in self.reports]
        return [
            *(self.id, self.client_name, self.origin, self.timeout_ms),
            *(last_seen, unix(self.ended_at, self.index), self.why, reports),
        ]


class Journal:
    """What one server remembers.

    - `_count` is the number of all happenings in `_by_name`, where the name comes last to which
      something has happened last.
    """

    def __init__(self) -> None:
        self._since = 0
        """Log time (ms) from which on it has forgotten no resource."""
        self._first_offset = 0
        self.ended: dict[int, EndedSession] = {}
        self._leaders: deque[tuple[int, int, int, int]] = deque(maxlen=LEADERS_MAX)
        """(log time, index, node id, Unix time less log time) of those that began to lead."""
        self._by_name: OrderedDict[str, list[Happening]] = OrderedDict()
        self._count = 0
        self._untold: deque[EndedSession] = deque()
        """A session for each item that was added to its `untold`, oldest first."""
        self.recently_lost: deque[str] = deque(maxlen=NAME_MAX)
        """The names of the resources with the last losses."""
        self.dropped: list[str] = []
        """`Applied.dropped` of the current batch."""

    def note(self, name: str, happening: Happening) -> None:
        """Take down what has happened to the resource of that name."""
        if happening[2] == DROPPED:
            self.dropped.append(name)
            return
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

    def begin(self, time: int, offset: int) -> None:
        """Begin with a restored state, of this log time, and with so much less than Unix time."""
        self._since, self._first_offset = time, offset

    def leads(self, time: int, index: int, node_id: int, offset: int) -> None:
        """Another server, or the same one anew, has begun to lead."""
        if len(self._leaders) == LEADERS_MAX:
            self._first_offset = self._leaders[0][3]
        self._leaders.append((time, index, node_id, offset))

    def unix(self, time: int, index: float = math.inf) -> int:
        """Return the time of day (ms since the epoch) at a log time, which stands still while there
        is no leader. So the entries on both sides of an outage have the same: `index` says which.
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
        """Note that an ended session has left a resource, once it is known to have been lost."""
        session = self.ended.get(session_id)
        if session is None:
            return
        happening = (time, index, "left", session_id, session.client_name, 0, 0, "", "")
        if session.was_lost:
            self.note(name, happening)
            return
        session.untold.append((name, happening))
        self._untold.append(session)
        if len(self._untold) > UNTOLD_MAX:
            del self._untold.popleft().untold[-1:]  # of the oldest session, unless all was told

    def report(self, report: LossReport) -> None:
        """Add what somebody says of a session that has ended."""
        session = self.ended.get(report.session)
        if session is not None and len(session.reports) < REPORTS_MAX:
            session.reports.append(report)
            while session.untold and session.was_lost:
                self.note(*session.untold.pop())

    def explain(self, name: str, *, with_origins: bool = True) -> dict[str, Any]:
        """Return what there is to tell of a resource, as plain data, oldest first. Times are ms
        since the epoch.
        """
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
    """Return at most half of them, in order: the last losses, and then other rare things."""
    rare = [at for at, one in enumerate(old) if one[2] not in ROUTINE]
    rare.sort(key=lambda at: old[at][2] in LOSSES)
    return [old[at] for at in sorted(rare[-NAME_MAX // 2 :])]
