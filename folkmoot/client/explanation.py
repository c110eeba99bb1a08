"""Readable reports of a resource's recent events, such as why a grant was lost.

Each server records the events as it applies the log (core/state/journal.py). This module turns
those records into sentences for `Cluster.explain` and `folkmoot explain`.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from datetime import datetime
from typing import Any, Self

from folkmoot.core import lazy_attrs
from folkmoot.core.diagnostics.audit import BULK_DELETION
from folkmoot.core.diagnostics.lease_names import names_lease
from folkmoot.core.diagnostics.printable import printable
from folkmoot.core.protocol.client_frames import STOOD_STILL
from folkmoot.core.public_names import publish

_ASKED = {
    "ttl": "its TTL expired",
    "transferred": "a leadership transfer was requested",
}
_TAKEN = {
    "absent": "the waiting process was stopped or had ended",
    "ttl": "its ttl had passed, and its process was silent",
    "resigned": "it has resigned",
    "resized": "a resize left fewer permits than it requested",
    "deleted": "the resource was deleted",
}
_LEASE_ENDS = {
    "closed": "its holder revoked the lease",
    "ended by an operator": "an operator revoked the lease",
    "rights revoked": "the lease ended because a permission that it was using was revoked",
    "restored": "the cluster was restored from a backup, which ends all leases",
}
_OF_SCHEDULES = {
    "granted": "started a run",
    "released": "ended its run",
    "failed": "failed its run",
}
_OF_QUEUES = ("returned", "dead-lettered", "retried", "discarded")
_HEALTHY_SILENCE = 0.7
"""The fraction of the session timeout that separates a normal close from an abandoned session.

A healthy client is never silent for this long. A client that gives up its session has been.
"""
_UNDATED_S = 10**8
"""Smaller times are not Unix timestamps: simulations and 0.1.0 count from the cluster's start."""
NAMED_MAX = 60
"""Maximum length of a client's name in a report. Longer names are truncated."""


@lazy_attrs.frozen
class Report:
    """An observation by a server or client about a lost session."""

    server: int
    """The reporting server's node ID, or 0 for the client itself."""
    what: str
    """`"disconnected"` or `"silent"` (server); `"stood still"` or `"unserved"` (client)."""
    duration: float
    """The duration in seconds. For a disconnection, the time from it to the session's end."""
    text: str


@lazy_attrs.frozen
class LostSession:
    """A session or lease that has ended. Times are in seconds since the epoch."""

    id: int
    client: str
    origin: str
    timeout: float
    last_seen: float
    ended_at: float
    why: str
    """One of `"closed"`, `"expired"`, `"unread"` (events were not consumed), `"offered"` (a
    hand-over expired), `"process exited"`, `"rights revoked"`, `"ended by an operator"` and
    `"restored"` (from a backup).
    """
    reports: tuple[Report, ...]

    @classmethod
    def of(cls, fields: list[Any]) -> Self:
        """Create an instance from a session's row in a server's response."""
        number, client, origin, timeout_ms, last_seen, ended_at, why, reports = fields
        return cls(
            *(number, client, origin, timeout_ms / 1000, last_seen / 1000, ended_at / 1000, why),
            tuple(Report(server, what, ms / 1000, text) for server, what, ms, text in reports),
        )

    def story(self) -> str:
        """Return a description of why the session ended."""
        own = next((report for report in self.reports if report.server == 0), None)
        silent_s = self.ended_at - self.last_seen
        if names_lease(self.client, self.id):
            expired = f"the lease expired {silent_s:.1f} s after it was created or last renewed"
            return _LEASE_ENDS.get(self.why, f"{expired} (its TTL is {self.timeout:.10g} s)")
        # A client that had to give up its session also closes it, once it can reconnect. A normal
        # close differs in that the servers had heard from the client recently.
        if self.why == "closed" and own is None and silent_s < self.timeout * _HEALTHY_SILENCE:
            return "it closed its session, which released all its grants"
        if self.why == "unread":
            return "it did not consume its events, so the servers ended its session"
        if self.why == "process exited":
            return "its process exited, or closed the client while it could not reach the server"
        if self.why == "rights revoked":
            return (
                "an administrator revoked a permission that it was using, which ended its session"
            )
        if self.why == "ended by an operator":
            return "an operator ended its session"
        if self.why == "offered":
            within = f"within {self.timeout:g} s"
            return f"it had offered it to the next process, and none took it over {within}"
        if self.why == "restored":
            return "the cluster was restored from a backup, which ends all sessions"
        heard = f"no heartbeat arrived for {silent_s:.1f} s"
        if self.why == "closed":
            heard = "it had to give up its session"
        limit = f"(its session timeout is {self.timeout:g} s)"
        return f"{heard} {limit}. {self._cause(own)}"

    def _cause(self, own: Report | None) -> str:
        """Return the likely cause of the session's loss. `own` is the client's report, if any."""
        if own is not None and own.what == STOOD_STILL:
            stood = f"Its process was paused for {own.duration:.1f} s"
            return f"{stood}: it was stopped, its host slept, or its event loop was blocked"
        if own is not None:
            return (
                f"Its process was running, and had no answer for {own.duration:.1f} s: the network "
                "was cut, or the servers had no leader"
            )
        last = min(self.reports, key=lambda report: report.duration, default=None)
        if last is None:
            return "Its server reported no cause and may also have failed"
        connection = f"Its connection to server {last.server}"
        if last.what == "silent":
            return f"{connection} was still open: its process is paused, or the network is cut"
        ended = f"{connection} had ended {last.duration:.1f} s earlier, and it did not reconnect"
        return f"{ended}: its process has probably exited"


@lazy_attrs.frozen
class Happening:
    """One event in a resource's recent history."""

    time: float
    """Seconds since the epoch."""
    index: int
    """The log index."""
    what: str
    """The kind of event: "granted", "released", "lost", "asked", "taken", "gave up", "deadlock",
    "left", "deleted", "broken", "offered", "handed over", "took over", "unclaimed", "leads" (a new
    Raft leader), "returned", "dead-lettered", "retried" or "discarded" (jobs), "failed" (a
    schedule's run), "bulk deletion" (such as `clear()`), or a custom machine's note.
    """
    text: str
    """A sentence that describes the event and its cause."""
    session: int = 0
    client: str = ""
    token: int = 0
    """The fencing token, if the event concerns a grant."""


@lazy_attrs.frozen
class Explanation:
    """A resource's recent events, oldest first. `str()` gives one line for each."""

    name: str
    type: str | None
    """The resource's type, or `None` if it does not currently exist."""
    since: float
    """Unix timestamp at which the server's journal starts, or 0 if it is complete."""
    happenings: tuple[Happening, ...]
    sessions: tuple[LostSession, ...]
    """Details of the sessions involved that have ended."""

    def why(self, token: int) -> str | None:
        """Explain how a grant ended.

        Args:
            token: The grant's fencing token.

        Returns:
            A description, or `None` if the grant is still held or is no longer in the journal.
        """
        ends = ["released", "lost", "taken", "handed over", "unclaimed"]
        ends += ["failed"] if self.type == "schedule" else []
        was_granted = False
        for one in self.happenings:
            if one.token == token and one.what in ends:
                return one.text
            if was_granted and one.what in ("deleted", "broken"):
                return one.text
            was_granted = was_granted or one.token == token
        return None

    def __str__(self) -> str:
        lines = [f"{clock(one.time)}  {one.text}" for one in self.happenings]
        return "\n".join([self.title, *lines])

    @property
    def title(self) -> str:
        """A heading that names the resource and the period covered."""
        what = f"{self.type} {self.name!r}" if self.type else f"{self.name!r} (does not exist now)"
        if not self.happenings:
            what += ": no recorded events"
        return f"{what}, since {clock(self.since)}" if self.since else what


def clock(time: float) -> str:
    """Format a timestamp in the local time zone, or as plain seconds if it is not a Unix time."""
    if time < _UNDATED_S:
        return f"(undated, at {time:.3f} s)".ljust(23)
    return datetime.fromtimestamp(time).astimezone().strftime("%Y-%m-%d %H:%M:%S.%f")[:-3]


def explanation(name: str, told: Mapping[str, Any]) -> Explanation:
    """Build an `Explanation` from a server's response to the `explain` request."""
    sessions = {fields[0]: LostSession.of(fields) for fields in told["sessions"]}
    held = {fields[3] for fields in told["happenings"] if fields[2] == "lost"}
    discards = {fields[1] for fields in told["happenings"] if fields[2] == "discarded"}
    is_schedule = told["type"] == "schedule"
    failed = {fields[5] for fields in told["happenings"] if fields[2] == "failed" and is_schedule}
    found = [
        _happening(fields, sessions, told["type"])
        for fields in told["happenings"]
        if fields[2] != "left" or fields[3] not in held
        # A failed run also releases its grant.
        if fields[2] != "released" or fields[5] not in failed
        # Discarding all of a queue's dead letters records both a "discarded" event and a bulk
        # deletion at one log index. Show only the "discarded" event.
        if fields[2] != BULK_DELETION or fields[1] not in discards
    ]
    found += _leaders(told["leaders"])
    return Explanation(
        name,
        told["type"],
        told["since"] / 1000,
        # The sort is stable, so the events of one log entry keep their order.
        tuple(sorted(found, key=lambda one: one.index)),
        tuple(sessions.values()),
    )


def _leaders(told: Iterable[list[int]]) -> list[Happening]:
    return [
        Happening(time / 1000, index, "leads", f"server {node_id} became the cluster leader")
        for time, index, node_id in told
    ]


def _happening(
    fields: list[Any], sessions: Mapping[int, LostSession], kind: str | None
) -> Happening:
    time, index, what, session, client, token, waited_ms, why, by = fields
    who = _short(client) or (f"session {session}" if session else "")
    text = _sentence(what, who, token, waited_ms / 1000, why, _short(by))
    if kind == "schedule" and what in _OF_SCHEDULES:
        text = f"{who} {_OF_SCHEDULES[what]} (token {token})" + (f": {why}" if why else "")
    elif kind in ("queue", None) and what in _OF_QUEUES:  # the queue may no longer exist
        text = f"{who or 'the queue'} {what} {why}"
    elif what == BULK_DELETION:  # for a deletion, `waited_ms` holds the number of entries
        text = f"{who or 'its machine'} deleted {_entries(waited_ms)} with {why} (index {index})"
    elif what == "deleted" and waited_ms:
        text += f", with {_entries(waited_ms)} (index {index})"
    ended, is_lease = sessions.get(session), names_lease(client, session)
    if what in ("lost", "left"):
        owner = "the lease" if is_lease else "its session"
        text += f": {ended.story()}" if ended else f": {owner} has ended"
    elif what == "released" and is_lease and ended and ended.ended_at <= time / 1000:
        text += f": {ended.story()}"
    return Happening(time / 1000, index, what, printable(text), session, client, token)


def _entries(count: int) -> str:
    return "1 entry" if count == 1 else f"{count:,} entries"


def _short(client: str) -> str:
    return client if len(client) <= NAMED_MAX else client[: NAMED_MAX - 1] + "…"


def _sentence(what: str, who: str, token: int, waited_s: float, why: str, by: str) -> str:
    under = f" (token {token})" if token else ""
    by = by or "an operator"
    if what == "granted":
        waited = f" after waiting {waited_s:.1f} s" if waited_s >= 0.05 else ""
        return f"{who} acquired it{under}{waited}"
    if what == "taken" and why == "evicted":
        return f"{by} took it from {who}{under}" if token else f"{by} removed the waiter {who}"
    if what == "taken":
        does = "lost it" if token else "stopped waiting"
        return f"{who} {does}{under}: {_TAKEN.get(why, why)}"
    sentences = {
        "released": f"{who} released it{under}",
        "lost": f"{who} lost it{under}" + (f", {why}" if why else ""),
        "left": f"{who}, which used it, was lost",
        "offered": f"{who} stopped its work and offered its locks to the next process",
        "handed over": f"{who} left it to the next process{under}",
        "took over": f"{who} took it over{under}",
        "unclaimed": f"{who} did not request it in time after taking it over{under}",
        "asked": f"{who} was asked to release it{under}: {_ASKED.get(why, why)}",
        "gave up": f"{who} waited for {waited_s:.1f} s and timed out",
        "deadlock": f"{who} was rejected because waiting would deadlock",
        "deleted": f"{who or by} deleted it",
        "broken": f"it broke: {why}",
    }
    return sentences.get(what) or " ".join(filter(None, [who and f"{who}:", what + under, why]))


publish(globals())
