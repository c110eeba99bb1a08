"""Admin requests about sessions: which exist, what they own and why they ended.

Pure: no I/O, no clock, no randomness.
"""

from __future__ import annotations

import hmac
from itertools import chain, islice
from typing import Annotated

from folkmoot.core.diagnostics.status import HELD_ITEMS, ProcessHolder
from folkmoot.core.replica.local_member import LocalMember
from folkmoot.core.replica.outstanding_commands import OutstandingCommands
from folkmoot.core.replica.serving.backlog import WorkMeter
from folkmoot.core.replica.serving.connection_table import ConnectionTable
from folkmoot.core.state.contract.signature import INDEX_MAX, Between, Count
from folkmoot.core.state.journal import BY_CLIENTS, CLOSED, LossReport
from folkmoot.core.state.leases.table import Lease
from folkmoot.core.state.machine import for_anybody, needs, operates
from folkmoot.core.state.resources.resource import Resource
from folkmoot.core.state.sessions.table import Session, hash_secret

SESSIONS_MAX = 1000
"""The maximum number of sessions in a response to `sessions`."""
RATES_MAX = 8192
"""The maximum number of sessions in a response to `request_rates`, which must fit in 256 KiB."""
OWNERS_MAX = 50
"""The maximum number of sessions in a response to `owners`."""
INSPECTED_MAX, LISTED_MAX = 5000, 200
"""The most resources that one response may inspect (INSPECTED_MAX) and list (LISTED_MAX). Both
limits are divided among the sessions in the response.
"""
HOLDERS_MAX = 20
"""The most silent holders in a status report, and the most items that are listed for each."""
_ITEMS_PER_INSPECTION = 10
"""Counting this many owned items costs about as much as inspecting one more resource."""
_WORDS_MAX = 8


class SessionRequests:
    """Answers admin requests about sessions and leases from the applied state."""

    def __init__(
        self,
        local: LocalMember,
        outstanding: OutstandingCommands,
        meter: WorkMeter,
        table: ConnectionTable,
    ) -> None:
        self._table = table
        self._member = local
        self._outstanding = outstanding
        self._meter = meter

    @operates
    def sessions(
        self,
        now: float,
        limit: Annotated[int, Between(1, INDEX_MAX)] = SESSIONS_MAX,
        first: Annotated[list[int], Count(SESSIONS_MAX)] | None = None,
    ) -> list[dict[str, object]]:
        """Return at most SESSIONS_MAX open sessions: those in `first`, then the lowest IDs."""
        state = self._member.multiplexer
        wanted = dict.fromkeys(first or ())
        found = chain(
            (one for one in map(state.sessions.get, wanted) if one and not one.is_lease),
            (one for one in state.sessions if one.id not in wanted),
        )
        return [_row(one, state.time) for one in islice(found, min(limit, SESSIONS_MAX))]

    @operates
    def request_rates(self, now: float) -> list[tuple[int, float, float]]:
        """Return [session ID, writes per second, reads per second] for this server's clients.

        The busiest RATES_MAX sessions are listed.
        """
        rows = [
            (session_id, one.write_rate.per_second(now), one.read_rate.per_second(now))
            for session_id, one in self._table.by_session.items()
        ]
        self._meter.work += len(rows) // 10
        return sorted(rows, key=lambda row: -row[1] - row[2])[:RATES_MAX]

    @operates
    def owners(
        self,
        now: float,
        after: int,
        search: str,
        limit: Annotated[int, Between(1, OWNERS_MAX)],
    ) -> list[dict[str, object]]:
        """List up to `limit` sessions, each with what it owns, such as locks.

        A session is listed only if its ID is above `after` and its client's name contains `search`,
        in any case.
        """
        state = self._member.multiplexer
        later, search = (one for one in state.sessions if one.id > after), search.casefold()
        matching = (one for one in later if search in one.client_name.casefold())
        found = list(islice(matching, limit))
        self._meter.work += len(state.sessions) // 100 + INSPECTED_MAX // 10
        return [_row(one, state.time) | _holdings(one, len(found)) for one in found]

    @operates
    def process_holder(self, now: float, session_id: int) -> ProcessHolder | None:
        """Describe a session, even an ended one, if its process keeps what others wait for."""
        found = self._member.multiplexer.sessions.witnessed.get(session_id)
        return self._process_holder(found, now) if found and found.outlasts_silence else None

    def silent_holders(self, now: float) -> list[ProcessHolder]:
        """Describe the process holders that have been silent longest, and beyond their timeout."""
        sessions = self._member.multiplexer.sessions.witnessed.values()
        silent = [one for one in sessions if one.outlasts_silence and self._is_silent(one, now)]
        silent.sort(key=lambda one: one.last_seen)
        holders = (self._process_holder(one, now) for one in silent)
        return list(islice(filter(None, holders), HOLDERS_MAX))

    def _process_holder(self, session: Session, now: float) -> ProcessHolder | None:
        self._meter.work += len(session.opened) // 10
        held = (
            (word, resource.type_name, resource.name)
            for resource in session.opened.values()
            for word in _counts(resource, session.id)
            if word in HELD_ITEMS
        )
        if not (items := list(islice(held, HOLDERS_MAX))):
            return None
        connections = self._table.connections
        pids = (one.pid for one in connections if session.id in (one.session_id, one.ended_session))
        return {
            "session_id": session.id,
            "name": session.client_name,
            "pid": next(pids, 0),
            "silent_ms": max(self._heard_until(now) - session.last_seen, 0),
            "is_silent": self._is_silent(session, now),
            "has_ended": session.ended,
            "items": items,
        }

    def _is_silent(self, session: Session, now: float) -> bool:
        """Whether the session's timeout has passed since its last heartbeat and the election."""
        since = max(session.last_seen, self._member.multiplexer.sessions.floor)
        return self._heard_until(now) > since + session.timeout_ms

    def _heard_until(self, now: float) -> int:
        """Return the log time up to which all heartbeats have been applied.

        Log time stands still if every client is silent. A stalled disk also stops it, and must not
        make the clients look silent.
        """
        member = self._member
        is_idle = member.raft.is_leader_ready and member.multiplexer.index == member.raft.last_index
        return member.raft.leader_time(now) if is_idle else member.multiplexer.time

    @operates
    def lease(self, now: float, number: int) -> dict[str, object] | None:
        """Describe a lease and what it owns, such as locks.

        Returns None if the lease is unknown, or has ended and released everything.
        """
        state = self._member.multiplexer
        found = state.sessions.get(number) or state.sessions.leaving.get(number)
        if not isinstance(found, Lease):
            return None
        self._meter.work += INSPECTED_MAX // 10
        return {
            "number": found.id,
            "label": found.label,
            "name": found.client_name,
            "origin": found.origin,
            "identity": found.identity,
            "ttl_ms": found.timeout_ms,
            "remaining_ms": max(state.sessions.leases.expiry(found) - state.time, 0),
            "has_ended": found.ended,
            **_holdings(found, 1),
        }

    @needs("read")
    def explain(self, now: float, name: str) -> dict[str, object]:
        """Return the recent history of the named resource, as far as this server knows it."""
        return self._member.multiplexer.explain(name)

    @for_anybody
    def report_loss(
        self,
        now: float,
        session: Annotated[int, Between(1, INDEX_MAX)],
        secret: bytes,
        what: str,
        duration_ms: Annotated[int, Between(0, INDEX_MAX)],
        text: str,
    ) -> bool:
        """Queue for the log a client's account of how it lost its session.

        Returns False if the session or the cause is unknown, the secret is wrong, or the client has
        already reported.
        """
        ended = self._member.multiplexer.journal.ended.get(session)
        if ended is None or not hmac.compare_digest(ended.secret_hash, hash_secret(secret)):
            return False
        if what not in BY_CLIENTS or any(report.server == 0 for report in ended.reports):
            return False
        report = LossReport(session, 0, what, duration_ms, text)
        self._outstanding.add_report(session, report.as_group())
        if ended.why == CLOSED:
            self._member.history.session_abandoned(now)
        return True


def _row(session: Session, time: int) -> dict[str, object]:
    return {
        "session_id": session.id,
        "name": session.client_name,
        "origin": session.origin,
        "identity": session.identity,
        "timeout_ms": session.timeout_ms,
        "lifetime": "process" if session.outlasts_silence else "heartbeat",
        "silent_ms": max(time - session.last_seen, 0),
        "pending_events": session.events.count,
        "open_resources": len(session.opened),
    }


def _holdings(session: Session, sharing: int) -> dict[str, object]:
    """List the resources in which a session owns or watches something.

    The response covers `sharing` sessions, which get equal parts of INSPECTED_MAX and LISTED_MAX.
    `is_cut` is true in the result if either limit ended the list early.
    """
    work, owns = INSPECTED_MAX // sharing, list[object]()
    for resource in session.opened.values():
        if work <= 0 or len(owns) >= LISTED_MAX // sharing:
            return {"owns": owns, "is_cut": True}
        counts = _counts(resource, session.id)
        work -= 1 + sum(counts.values()) // _ITEMS_PER_INSPECTION
        if counts:
            owns.append({"name": resource.name, "type": resource.type_name, "counts": counts})
    return {"owns": owns, "is_cut": False}


def _counts(resource: Resource, session: int) -> dict[str, int]:
    machine = resource.hooks
    try:
        found = {**machine.owned_by(session), "watches": machine.watches_of(session)}
        some = islice(found.items(), _WORDS_MAX)
        return {f"{word!a}"[1:-1][:32]: int(n) for word, n in some if 0 < n <= INDEX_MAX}
    except KeyboardInterrupt:
        raise
    except BaseException:  # noqa: BLE001 - a user's machine must not stop the server here
        return {}
