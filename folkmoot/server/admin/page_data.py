"""The web console's views. Each function queries the server with the viewer's permissions.

The views never include a resource's keys, values or messages. Their response formats are private to
the console, and may change.
"""

from __future__ import annotations

import json
import math
from collections.abc import Mapping
from contextlib import suppress
from functools import partial
from itertools import islice, zip_longest
from typing import Any
from urllib.parse import parse_qsl, urlsplit

import anyio
import attrs

from folkmoot.client.explanation import Explanation, explanation
from folkmoot.core.diagnostics.status import UNNAMED
from folkmoot.core.errors import (
    BadCommand,
    CommandError,
    ConnectionLost,
    FolkmootError,
    LimitExceeded,
    ResourceDeleted,
    UsageError,
    without_secrets,
)
from folkmoot.core.protocol.address import format_address, parse_address
from folkmoot.core.protocol.client_frames import DIRECTORY
from folkmoot.core.replica.admin.session_requests import OWNERS_MAX
from folkmoot.core.replica.timings import SLOT_S, SLOTS
from folkmoot.core.state.journal import LOSSES
from folkmoot.core.state.resources.directory import LIST_MAX
from folkmoot.core.state.resources.queue_census import COUNTS
from folkmoot.primitives.locking.rate_limiter_machine import RateLimiterMachine
from folkmoot.primitives.locking.read_write_lock_machine import ALL
from folkmoot.primitives.messaging.queue_reports import status_of
from folkmoot.server.admin.findings import add_findings, as_row
from folkmoot.server.admin.questions import Conversation
from folkmoot.server.joining import ask_server
from folkmoot.server.reports.diagnosis import of_replay
from folkmoot.server.reports.holders import KINDS, lock_of
from folkmoot.server.reports.limits import limits_of
from folkmoot.server.reports.members import MemberView, merge
from folkmoot.server.reports.problems import MEASURES, problems_of
from folkmoot.server.reports.request_rates import RequestRates
from folkmoot.server.server import Server

RESOURCES_MAX = 50
SEARCHED_PAGES_MAX = 5
"""The maximum number of pages of the resource directory that one substring search reads. The
console repeats the search at every refresh.
"""
PARTIES_MAX, PARTIES_IN_LISTING = 100, 2
"""How many holders, and how many waiters, are named on a resource's own page and in a listing."""
LEASES_MAX = 50
LOSSES_MAX = 5
BUSIEST_MAX = 5
FACTS_MAX = 16
MEMBER_TIMEOUT_S = 0.7
FRESH_S = 0.5
"""How long the members' status responses are cached and shared between viewers."""
_IDLE = [0.0, 0.0, 0.0]
_HIDDEN_FACTS = frozenset({"time", "value", "low", "high"})
_WAITED_FOR = frozenset({"latch", "barrier", "double_barrier", "counter"})

Answer = Mapping[str, Any] | FolkmootError


class Parameters:
    """The parameters of a request, from its query string and its JSON body."""

    def __init__(self, query: bytes, body: bytes = b"") -> None:
        self._given = dict(parse_qsl(query.decode(errors="replace")))
        if body:
            self._given |= _body_fields(body)

    def text(self, name: str) -> str:
        """Return a parameter, or an empty string if it is missing."""
        return self._given.get(name, "")

    def number(self, name: str, default: str = "") -> int:
        """Return a whole number. Raises UsageError."""
        text = self._given.get(name, default)
        if not (text.isdecimal() and len(text) < 19):
            raise UsageError(f"{name} is {without_secrets(text)[:40]!r}: a number is needed")
        return int(text)


def _body_fields(body: bytes) -> dict[str, str]:
    with suppress(ValueError, RecursionError, TypeError):
        fields = json.loads(body, parse_int=str)
        if isinstance(fields, dict):
            "".join(fields.values()).encode()  # rejects other types, and lone surrogates
            return fields
    raise UsageError("the request body must be a JSON object of Unicode strings and integers")


_VIEWER_FIELDS = ("storage", *UNNAMED)
"""Status fields that depend on the viewer's permissions (see `AccessControl.censored`), so their
cached values must not be shown to another viewer.
"""
_OWN_FIELDS = "sessions", "leases", "resources", "broken", "broken_resources", "backlogs"
"""Status fields about the replicated state that the other members withhold from this server."""


class Members:
    """Collects all members' status, so that any server's console can show the whole cluster."""

    def __init__(self) -> None:
        self._answers: dict[str, Answer] = {}
        self._asked_at = -math.inf
        self._histories: dict[int, list[list[float]]] = {}
        self._asking = anyio.Lock()

    async def look(self, connection: Conversation) -> dict[str, Any]:
        """Return the cluster overview: members, problems, limits and recent write rates."""
        # Query this server first, so that an unauthorized viewer causes no work on the others.
        own = await connection.ask("history")
        async with self._asking:
            if anyio.current_time() > self._asked_at + FRESH_S:
                # Refresh all statuses together, or members with older ones would seem to lag.
                self._answers = {**await _ask_others(connection.server, own), "": own}
                self._remember([one["node_id"] for one in own["members"]], anyio.current_time())
        # These fields depend on the viewer's permissions, so they replace the cached ones.
        seen = {key: own[key] for key in _OWN_FIELDS}
        if not own["limits"]:  # only administrators may see what the other members have reported
            seen["limits"] = []
        # This server's cached status was filtered for an earlier viewer's permissions.
        if isinstance(kept := self._answers[""], Mapping):
            self._answers[""] = {**kept, **{key: own[key] for key in _VIEWER_FIELDS}}
        answers = [
            (address, {**one, **seen} if isinstance(one, Mapping) else one)
            for address, one in self._answers.items()
        ]
        view = merge(own["members"], answers)
        problems = problems_of(view, MEASURES)
        problems += [finding for member in view.members for finding in of_replay(member)]
        return view.as_data() | {
            "here": own["node_id"],
            "is_stale": own["leader"] is None,
            "members": [_member(one) for one in view.members],
            "problems": [as_row(one) for one in problems],
            "limits": [one.row() for one in limits_of(view)],
            "history": _history(list(self._histories.values())),
            "slot_s": SLOT_S,
            "slots": SLOTS,
        }

    def _remember(self, members: list[int], now: float) -> None:
        """Merge each member's reported write statistics with those that it reported earlier.

        The console's chart thus keeps the past writes of a member that is down or has restarted.
        """
        passed = int(now // SLOT_S - max(self._asked_at, now - SLOTS * SLOT_S) // SLOT_S)
        report = {
            one["node_id"]: one["history"]
            for one in self._answers.values()
            if isinstance(one, Mapping)
        }
        older = {at: [_IDLE] * passed + slots for at, slots in self._histories.items() if slots}
        self._histories, self._asked_at = {}, now
        for member in members:
            fresh = report.get(member, [])
            self._histories[member] = fresh + older.get(member, [])[len(fresh) : SLOTS]


async def _ask_others(server: Server, own: Mapping[str, Any]) -> dict[str, Answer]:
    answers: dict[str, Answer] = {}

    async def ask(address: str) -> None:
        answers[address] = ConnectionLost(f"no answer within {MEMBER_TIMEOUT_S:g} s")
        with anyio.move_on_after(MEMBER_TIMEOUT_S):
            try:
                answers[address] = await ask_server(
                    server.transport, address, ["history"], server.replica.cluster_id
                )
            except FolkmootError as error:
                answers[address] = error

    async with anyio.create_task_group() as tasks:
        for member in own["members"]:
            if member["node_id"] != own["node_id"]:
                tasks.start_soon(ask, member["client_address"])
    return answers


def _member(member: MemberView) -> dict[str, object]:
    page = urlsplit(member.status["admin_url"] if member.status else "")
    if page.hostname in ("0.0.0.0", "::"):  # noqa: S104 - no browser can go there
        host, _ = parse_address(member.client_address)
        page = page._replace(netloc=format_address(host, page.port or 0))
    return member.row() | {
        "page": page.geturl(),
        "data_bytes": member.storage["size_bytes"] + member.storage["snapshot_bytes"],
        "sync_ms": member.storage["sync_ewma_ms"],
    }


def _history(histories: list[list[list[float]]]) -> list[list[float]]:
    """Return the total writes per second in each time slot, with the busiest server's latencies."""
    found = []
    for slots in zip_longest(*histories, fillvalue=_IDLE):
        _, median_ms, slowest_ms = max(slots)
        found.append([sum(writes for writes, _, _ in slots) / SLOT_S, median_ms, slowest_ms])
    return found


async def overview(connection: Conversation, given: Parameters) -> object:
    """List a page of resources, and the latest lost grants, whose locks may no longer be listed."""
    found = await resources(connection, given)
    recently_lost = dict.fromkeys(
        reversed(connection.server.replica.multiplexer.journal.recently_lost)
    )
    names = [name for name in recently_lost if connection.may("read", name)][:LOSSES_MAX]
    losses = [
        _last_loss(explanation(name, await connection.ask("explain", name))) for name in names
    ]
    return found | {"losses": [one for one in losses if one]}


def _last_loss(report: Explanation) -> dict[str, object] | None:
    losses = [one for one in report.happenings if one.what in LOSSES and one.token]
    return {"name": report.name, **attrs.asdict(losses[-1])} if losses else None


async def resources(connection: Conversation, given: Parameters) -> dict[str, object]:
    """List resources whose names start with `search`, or contain `contains`."""
    after, is_cut = given.text("after"), False
    if text := given.text("contains"):
        rows, is_cut = await _containing(connection, text, after)
    else:
        rows = await connection.read(
            DIRECTORY, "list", given.text("search"), after, RESOURCES_MAX + 1
        )
    found = [await _described(connection, row, PARTIES_IN_LISTING) for row in rows[:RESOURCES_MAX]]
    await add_findings(connection, found)
    last = found[-1]["name"] if len(rows) > RESOURCES_MAX else None
    return {"rows": found, "next": last, "is_cut": is_cut}


async def _containing(connection: Conversation, text: str, after: str) -> tuple[list[Any], bool]:
    """Return the rows whose names contain `text` in any case, and whether the scan was cut short.

    The scan stops when it has more than `RESOURCES_MAX` matches. It is cut short after
    `SEARCHED_PAGES_MAX` pages: later names are then found only if they start with `text`.
    """
    found: list[Any] = []
    for _ in range(SEARCHED_PAGES_MAX):
        rows = await connection.read(DIRECTORY, "list", "", after, LIST_MAX)
        found += [row for row in rows if text.casefold() in row[0].casefold()]
        if len(rows) < LIST_MAX or len(found) > RESOURCES_MAX:
            return found, False
        after = rows[-1][0]
    return found + await connection.read(DIRECTORY, "list", text, after, RESOURCES_MAX + 1), True


async def resource(connection: Conversation, given: Parameters) -> object:
    """Return the details and recent events for a name, even if its resource no longer exists."""
    name = given.text("name")
    report = explanation(name, await connection.ask("explain", name))
    row = await connection.read(DIRECTORY, "find", name)
    found = row and await _described(connection, row, PARTIES_MAX)
    await add_findings(connection, [found] if found else [])
    if found and found["type"] == "queue" and not found["trouble"]:
        with suppress(ResourceDeleted):
            found |= await _jobs(connection, found["id"])
    return {
        "resource": found,
        "may_operate": connection.may("admin", name),
        "loss": _last_loss(report),
        "known_since": report.since,
        "happenings": [attrs.asdict(one) for one in reversed(report.happenings)],
    }


async def sessions(connection: Conversation, given: Parameters) -> object:
    """List a page of sessions by ID, with a sample of what each owns, and the busiest sessions."""
    rows = await connection.ask(
        "owners", given.number("after", "0"), given.text("search"), OWNERS_MAX
    )
    await add_findings(connection, [one for row in rows for one in row["owns"]])
    rates = await _request_rates(connection)
    ids = rates.busiest(BUSIEST_MAX)
    busiest = await connection.ask("sessions", BUSIEST_MAX, ids)
    return {
        "rows": [rates.added_to(row) for row in rows],
        "next": rows[-1]["session_id"] if len(rows) == OWNERS_MAX else None,
        "busiest": [rates.added_to(row) for row in busiest if row["session_id"] in ids],
    }


async def session(connection: Conversation, given: Parameters) -> object:
    """Return the details of one session, or None if it has ended."""
    wanted = given.number("id")
    rows = await connection.ask("owners", wanted - 1, "", 1)
    if not rows or rows[0]["session_id"] != wanted:
        return None
    await add_findings(connection, rows[0]["owns"])
    return (await _request_rates(connection)).added_to(rows[0])


async def _request_rates(connection: Conversation) -> RequestRates:
    """Collect the request rates from all members. Only this server checks the viewer's rights."""
    server, rates = connection.server, RequestRates()
    rates.add(await connection.ask("request_rates"))

    async def ask(address: str) -> object:
        cluster_id = server.replica.cluster_id
        return await ask_server(server.transport, address, ["request_rates"], cluster_id)

    others = [
        partial(ask, member.client_address)
        for node_id, member in server.replica.peer_handshake.members().items()
        if node_id != server.replica.local.node_id
    ]
    await rates.collect(others, MEMBER_TIMEOUT_S)
    return rates


async def leases(connection: Conversation, given: Parameters) -> object:
    """List leases by number: the viewer's own, or all for an administrator."""
    found = await connection.read(DIRECTORY, "list_leases", given.number("after", "0"))
    keys = "number", "label", "ttl_ms", "remaining_ms", "name", "identity"
    rows = [dict(zip(keys, row, strict=True)) for row in found[:LEASES_MAX]]
    return {"rows": rows, "next": rows[-1]["number"] if len(found) > LEASES_MAX else None}


async def lease(connection: Conversation, given: Parameters) -> object:
    """Describe one lease and what it owns; None if it has ended."""
    if found := await connection.ask("lease", given.number("id")):
        await add_findings(connection, found["owns"])
    return found


VIEWS = overview, resources, resource, sessions, session, leases, lease
"""The console's views. Each is served at /page/NAME, where NAME is the function's name."""


async def _described(connection: Conversation, row: list[Any], most: int) -> dict[str, Any]:
    """Describe the resource in a directory row, naming up to `most` holders and waiters each.

    Callers query one resource at a time, so that the server can do other work in between.
    """
    name, number, kind, _, _, opened, *broken = row
    found = {
        "name": name,
        "id": number,
        "type": kind,
        "sessions": opened,
        "trouble": "".join(broken),
    }
    found |= {"holders": [], "holding": 0, "waiters": [], "waiting": 0, "facts": {}}
    answer, now_ms = None, connection.server.replica.local.estimated_log_time()
    try:
        # A state machine need not have a `describe` query, and the resource may be gone by now.
        with suppress(BadCommand, ResourceDeleted):
            answer = await connection.read(number, "describe")
    except LimitExceeded:
        found["trouble"] = "not asked: your quota of operations is used up"
    except CommandError:  # hide the error's text, which may contain a stored value
        found["trouble"] = found["trouble"] or "its `describe` fails: `folkmoot inspect` says how"
    if not isinstance(answer, dict):
        return found
    numbers = ((str(key)[:40], value) for key, value in answer.items() if type(value) is int)
    facts = {key: value for key, value in islice(numbers, FACTS_MAX) if key not in _HIDDEN_FACTS}
    found["waiting"] = facts.pop("waiting", 0)
    found |= {"facts": facts} | _parties(kind, answer, now_ms, most)
    if kind == "schedule":
        found["last_due"] = answer["fired_ms"] / 1000
        found |= {key: answer[key] for key in ("requested", "last_run")}
    elif kind == "lock" and (until := answer["delayed_until"]) is not None:
        found["delay"] = {"until": until, "seconds": max(0, until - now_ms) / 1000}
    elif kind == "rate_limiter":
        found |= _limiter(connection, number, now_ms, most)
    elif kind == "topic" and "retention" in answer:
        found |= _topic(answer, most)
    _note_owners(connection, [*found["holders"], *found["waiters"]])
    return found


def _limiter(connection: Conversation, number: int, now_ms: int, most: int) -> dict[str, object]:
    """Describe the limit and the waiters of a rate limiter that the viewer has just read."""
    state = connection.server.replica.multiplexer
    resource = state.directory.resources.get(number)
    if resource is None or not isinstance(resource.machine, RateLimiterMachine):
        return {}
    listed = most if most == PARTIES_MAX else 0  # listing any waiters reads them all
    usage = resource.machine.folkmoot_usage(now_ms, state.unix_offset or 0, listed)
    owners = filter(None, map(state.sessions.find_holder, usage.pop("waiters")))
    waiters = [{"session": one.id, "client": one.client_name} for one in owners]
    return {"facts": {}, "usage": usage, "waiting": usage["waiting"], "waiters": waiters}


def _topic(answer: dict[str, Any], most: int) -> dict[str, object]:
    """Describe what a topic retains, and the cursors that are furthest behind."""
    fields = "name", "acknowledged", "session", "client", "waiting"
    cursors = [dict(zip(fields, row, strict=True)) for row in answer["cursors"][:most]]
    counts = {"messages": "retained", "subscribers": "subscribers", "cursors": "cursor_count"}
    facts = {label: answer[key] for label, key in counts.items()}
    return {"facts": facts, "topic": answer | {"cursors": cursors}}


def _note_owners(connection: Conversation, parties: list[dict[str, Any]]) -> None:
    """Mark the holders and waiters that are leases, are silent, or whose sessions have ended."""
    replica = connection.server.replica
    now_ms = replica.local.estimated_log_time()
    for party in parties:
        if (owner := replica.multiplexer.sessions.find_holder(party["session"])) is None:
            continue
        if owner.ended:
            party.update(client=owner.client_name, has_ended=True)
            party["awaits_process"] = owner.outlasts_silence
        elif silent_ms := owner.silence_ms(now_ms):
            party["silent_s"] = silent_ms / 1000
        if owner.is_lease:
            party["is_lease"] = True


async def _jobs(connection: Conversation, queue: int) -> dict[str, object]:
    """Describe a queue's oldest running jobs, and why its ready jobs are not delivered."""
    status = status_of(await connection.read(queue, "status"))
    _, rows = await connection.read(queue, "running", 0, PARTIES_MAX)
    local = connection.server.replica.local
    idle_s = (local.estimated_log_time() - local.multiplexer.time) / 1000
    jobs = [
        {
            "job": job,
            "token": token,
            "attempt": attempt,
            "session": session,
            "client": client,
            "seconds": None if age_ms is None else age_ms / 1000 + idle_s,
            "blocks": blocks,
        }
        for token, job, _, attempt, _, session, client, age_ms, blocks in rows
    ]
    _note_owners(connection, jobs)
    ready_s = status.oldest_ready_age
    return {
        "holders": jobs,
        "holding": status.running,
        "reasons": status.reasons,
        "oldest_ready_s": None if ready_s is None else ready_s + idle_s,
    }


def _parties(kind: str, answer: dict[str, Any], now_ms: int, most: int) -> dict[str, object]:
    """Extract up to `most` holders, and as many waiters, from a resource's `describe` result.

    Some types also report counts, under "facts". The result is empty for a type that is not handled
    here, such as a map or a custom machine.
    """
    first = {
        key: one[:most] if isinstance(one, list) and key != "leader" else one
        for key, one in answer.items()
    }
    if kind in KINDS:
        lock = attrs.asdict(lock_of("", kind, first | {"time": now_ms}))
        for role in ("holders", "waiters") if kind == "read_write_lock" else ():
            for party, (*_, part, _) in zip(lock[role], first[role], strict=True):
                party["side"] = "write" if part == ALL else "read"
        return {
            "holders": lock["holders"],
            "holding": answer.get("holding", len(lock["holders"])),
            "waiters": lock["waiters"],
            "facts": {"permits": answer["size"], "taken": answer["held"]}
            if kind == "semaphore"
            else {},
        }
    if kind in _WAITED_FOR:  # a counter reports each wait's duration; the others, its start time
        waiters = [
            {
                "session": session,
                "client": client,
                "seconds": (ms if kind == "counter" else now_ms - ms) / 1000,
            }
            for session, client, *_, ms in first["waiters"]
        ]
        return {"waiters": waiters}
    if kind == "queue":
        workers = [{"session": one, "client": client} for one, client, _ in first["delivered_to"]]
        counts = answer | {"running": answer["delivered"]}
        facts = {key: counts[key] for key in (*COUNTS, "size_max", "attempts_max")}
        return {"holders": workers, "holding": answer["delivered"], "facts": facts}
    return {}
