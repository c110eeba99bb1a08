"""What is wrong with a running cluster, and how badly.

`folkmoot check`, `folkmoot doctor` and the web console all report this one list.
"""

from __future__ import annotations

import enum
import shlex
from collections.abc import Iterator, Mapping, Sequence
from types import MappingProxyType
from typing import NamedTuple

from folkmoot.core.budget.host import headroom
from folkmoot.core.diagnostics.damage_advice import remedy as damage_remedy
from folkmoot.core.diagnostics.limits import (
    DAY_S,
    LIMITS,
    WARNING_DAYS,
    WARNING_PERCENT,
    largest_user_of,
)
from folkmoot.core.diagnostics.printable import command_for
from folkmoot.core.diagnostics.rescue_advice import rescue_command
from folkmoot.core.diagnostics.server_texts import index_in
from folkmoot.core.types import STALL_S
from folkmoot.server.reports.limits import limits_of, refusals
from folkmoot.server.reports.members import ClusterView, MemberView
from folkmoot.server.reports.silent_holders import advice_for_holder, describe_holder


class State(enum.IntEnum):
    """The exit codes of monitoring plugins."""

    OK = 0
    WARNING = 1
    CRITICAL = 2
    UNKNOWN = 3


class Finding(NamedTuple):
    """The result of one check: its severity, topic, description and advice."""

    state: State
    topic: str
    text: str
    advice: str = ""
    resources: tuple[str, ...] = ()
    """The names of the resources that the finding is about."""
    kind: str = "queue"
    """What a finding about jobs concerns: a "queue" or a "schedule"."""

    def addressed(self, program: str) -> Finding:
        """Begin the commands for its resources with `program`, such as "folkmoot --url URL"."""
        if not self.resources:
            return self
        return self._replace(advice=self.advice.replace("`folkmoot ", f"`{program} "))


class Measure(NamedTuple):
    """A monitored quantity, with the threshold at which it enters each state."""

    words: str
    advice: str
    limits: Mapping[State, float]
    sign: int = 1
    """1 if higher values are worse, or -1 if lower values are worse."""
    topic: str = ""
    """If set, `doctor` shows the value under this topic, even when it is within the limits."""


SYNC_MAX_MS = 25
SLOW_LEADER_FACTOR = 4
"""A transfer is advised if a quorum of the other voters syncs this many times faster."""
SYNC_ADVICE = "Every write waits for a sync: use a dedicated local SSD."

MEASURES = {
    "down": Measure("{:,} of the members down", "Start them, or replace them.", {State.WARNING: 1}),
    "lag": Measure(
        "is {:,} entries behind",
        "If the lag persists, check its disk and network.",
        {State.WARNING: 100_000},
    ),
    "stalled": Measure(
        "has stored nothing for {:,} s",
        "Check whether its disk hangs or is full, or replace it. Stop no other member until then.",
        {State.WARNING: STALL_S},
    ),
    "sync": Measure(
        "takes {:,} ms for a sync", SYNC_ADVICE, {State.WARNING: SYNC_MAX_MS}, topic="disk speed"
    ),
    "slowest_sync": Measure(
        "took {:,} ms for its slowest sync in the last 5 minutes",
        "Look for other users of its disk, a throttled volume, or errors in the kernel log. On "
        "shared://, this also counts time for which the server was paused.",
        {State.WARNING: 2000},
        topic="slowest sync",
    ),
    "round_trip": Measure(
        "is a round trip of {:,} ms from the leader",
        "Every write waits for a round trip to a quorum: check the network between the members.",
        {},
        topic="round trip",
    ),
    "elections": Measure(
        "unplanned elections in the last 5 minutes: {:,}",
        "Look for crashes, slow disks, busy hosts or packet loss in the servers' logs.",
        {State.WARNING: 3},
        topic="elections",
    ),
    "sessions_lost": Measure(
        "sessions lost in the last 5 minutes: {:,}",
        "Their clients lost all locks. `folkmoot explain NAME` shows why, for one lock.",
        {State.WARNING: 4},
        topic="sessions",
    ),
    "clients": Measure(
        "has {}% of its maximum number of clients",
        LIMITS["connections"].remedy,
        {State.WARNING: WARNING_PERCENT, State.CRITICAL: 95},
    ),
    "disk": Measure(
        "has {:,} MB left above its reserve",
        "Free some space, or enlarge the disk.",
        {State.WARNING: 500},
        -1,
    ),
    "certificate": Measure(
        "has a certificate or authority for {:,} more days",
        LIMITS["server_certificate"].remedy,
        {State.WARNING: WARNING_DAYS, State.CRITICAL: 3},
        -1,
    ),
    "limits": Measure("the fullest limit is {}% used", "Run `folkmoot doctor`.", {}),
    "credentials": Measure(
        "a client's token or certificate lasts {:,} more days", "Run `folkmoot doctor`.", {}, -1
    ),
}
_Fault = tuple[State, str, str]
"""The severity, description and remedy of a problem of the members."""


class Reading(NamedTuple):
    """The value of a measure for one member, or for the whole cluster if `member` is 0."""

    name: str
    member: int
    value: int
    limits: Mapping[State, float] = MappingProxyType({})
    """Limits that follow from the member's settings. Those of the measure take precedence."""
    advice: str = ""
    """Replaces the measure's general advice."""

    def state(self, measure: Measure) -> State:
        """Return the worst state whose limit the value has reached."""
        limits, sign = {**self.limits, **measure.limits}, measure.sign
        reached = [state for state, limit in limits.items() if sign * self.value >= sign * limit]
        return max(reached, default=State.OK)


def problems_of(view: ClusterView, measures: Mapping[str, Measure]) -> list[Finding]:
    """Return what is wrong, the worst first. Only the given measures are judged."""
    found = [_problem(*one) for one in _faults(view)]
    found += _of_resources(view)
    found += [_problem(State.CRITICAL, *one) for one in refusals(view)]
    down = ", ".join(one.client_address for one in view.members if one.status is None)
    largest_users = {
        (LIMITS[one.reading["limit"]].measure, one.node_id): largest_user_of(one.reading)
        for one in limits_of(view)
    }
    for reading in readings_of(view):
        measure = measures.get(reading.name)
        if measure is not None and (state := reading.state(measure)):
            text = measure.words.format(reading.value)
            text = f"member {reading.member} {text}" if reading.member else text
            text = f"{text} ({down})" if reading.name == "down" else text
            text += largest_users.get((reading.name, reading.member), "")
            found.append(_problem(state, text, reading.advice or measure.advice))
    return sorted(found, key=lambda problem: -problem.state)


def _problem(state: State, text: str, advice: str, *resources: str) -> Finding:
    return Finding(state, "health", text, advice, resources)


def _faults(view: ClusterView) -> Iterator[_Fault]:
    """Yield the problems that have no threshold in `MEASURES`, such as a missing leader."""
    up = [one for one in view.members if one.status]
    if view.joining:
        yield State.CRITICAL, view.no_leader_in_words, ""
    elif view.leader is None:
        leader_id = view.best["leader"]
        text = f"the leader, member {leader_id}, does not answer" if leader_id else "no leader"
        advice = "Start a majority of the voters, and let them reach each other."
        if view.has_majority:
            advice = (
                "A majority is running, so an election should finish within seconds. If this "
                "persists, check the members' logs and the network between them."
            )
        yield State.CRITICAL, text, advice
    elif all(one.is_drained or _is_cut_off(one) for one in up):
        yield State.CRITICAL, "no member accepts clients", "Run `folkmoot drain NODE --undo`."
    if view.is_stalled:
        stalled = [one.node_id for one in view.members if one.voter and one.is_stalled]
        text = f"writes cannot complete: the voters {stalled} store nothing"
        yield State.CRITICAL, text, "Check whether they are down or paused, then check their disks."
    for one in up:
        if one.shortage:
            is_cause = view.shortage == "disk low" and one.storage["low"]
            state = State.CRITICAL if one is view.leader or is_cause else State.WARNING
            advice = "Delete data, or add capacity."
            if state is State.CRITICAL:
                advice = f"Writes that add data are refused. {advice}"
            elif one.shortage == "disk full":
                advice = "Enlarge its disk, delete data, or replace it. Its log says what it lacks."
            yield state, f"member {one.node_id}: {one.shortage}", advice
        if one.is_drained:
            advice = f"Stop it, or: `folkmoot drain {one.node_id} --undo`."
            yield State.WARNING, f"member {one.node_id} is drained", advice
        yield from _file_faults(view, one)
        yield from _network_faults(view, one)
        if one.reported["certificate_reload_failed"]:
            text = f"member {one.node_id} cannot load its new certificate files"
            advice = "Its log has the reason. Copy all three files again before it restarts."
            yield State.WARNING, text, advice


def _of_resources(view: ClusterView) -> Iterator[Finding]:
    """Yield the problems of resources that the members' status reports."""
    if broken := view.best["broken"]:
        names = [one["name"] for one in view.best["broken_resources"]]
        text = f"broken resources: {broken}"
        yield _problem(State.WARNING, text, _advice_for_broken(view), *names)
    for holder in view.best["silent_holders"]:
        names = [name for _, _, name in holder["items"]]
        yield _problem(State.WARNING, describe_holder(holder), advice_for_holder(holder), *names)
    yield from _differences([one for one in view.members if one.status])
    yield from _backlogs(view)


def _backlogs(view: ClusterView) -> Iterator[Finding]:
    """Yield a problem for each listed backlog, and one with the count of the other full ones."""
    listed = view.best["backlogs"]
    for one in listed:
        advice = (
            "Run the cursor's consumer, or remove an abandoned cursor with "
            "`Topic.delete_cursor()`. To drop the oldest unread messages instead, run "
            f"{command_for('configure', one['topic'], 'bytes=SIZE')}."
        )
        state = State.CRITICAL if one["is_full"] else State.WARNING
        yield _problem(state, f"topic {one['topic']!r}: {one['text']}", advice, one["topic"])
    if count := view.best["backlogs_full"] - sum(one["is_full"] for one in listed):
        topics = "more topic(s)" if listed else "topic(s)"
        text = f"{count:,} {topics} refuse publish() because a cursor's backlog is full"
        advice = "`folkmoot doctor` names some of them to an administrator."
        yield _problem(State.CRITICAL, text, advice)


def _advice_for_broken(view: ClusterView) -> str:
    advice = "`folkmoot ls` shows the broken resources and their errors."
    keeper = next((one for one in view.members if one.storage["rescue_bytes"]), None)
    if keeper is not None:
        directory = shlex.quote(keeper.storage["directory"] or "DIR")
        for one in view.best["broken_resources"]:
            if (index := index_in(one["why"])) is not None:
                advice += (
                    f" Before you delete {one['name']!r}, save its state on member "
                    f"{keeper.node_id}: `{rescue_command(index, directory)}`."
                )
    return advice


def _file_faults(view: ClusterView, member: MemberView) -> Iterator[_Fault]:
    """Yield the problem of a running member whose data files are damaged, removed or replaced."""
    advice = damage_remedy(is_alone=len(view.members) == 1)
    if loss := member.storage["log_lost"]:
        yield State.CRITICAL, f"member {member.node_id} refuses writes: {loss}", advice
    elif damage := member.storage["damage"]:
        more = f" (and {len(damage) - 1} more)" if damage[1:] else ""
        text = f"member {member.node_id} has a damaged file, and could not restart: {damage[0]}"
        yield State.CRITICAL, text + more, advice
    if index := member.reported["lost_index"]:
        text = (
            f"member {member.node_id} started with a shortened log, which had reached index {index}"
        )
        advice = "Check its disk. Restart it once it has caught up, or replace it."
        yield State.CRITICAL, text, advice


def _network_faults(view: ClusterView, member: MemberView) -> Iterator[_Fault]:
    """Yield the problems of a running member's contact with the others."""
    advice = f"Check its log and the network route to {member.peer_address}."
    if view.leader is not None and _is_cut_off(member):
        yield State.WARNING, f"member {member.node_id} is cut off from the leader", advice
    elif member.awaits_leader:
        yield State.WARNING, f"member {member.node_id} is waiting for the leader", advice
    for other, cause in member.dead_links.items():
        text = f"the link from member {member.node_id} to member {other} is dead: {cause}"
        yield State.WARNING, text, "Check the firewalls and proxies between their peer addresses."


def _differences(up: Sequence[MemberView]) -> Iterator[Finding]:
    """Yield a problem for each diverged resource, naming the member that most others differ
    from. A caller who may not see the names gets one problem with their count.
    """
    found: dict[str, dict[int, set[int]]] = {}
    for member in up:
        for one in member.reported["differing_resources"]:
            pairs = found.setdefault(one["name"], {})
            # Record both directions, because the other member may be down or lack the resource.
            for other in one["members"]:
                pairs.setdefault(other, set()).add(member.node_id)
                pairs.setdefault(member.node_id, set()).add(other)
    if not found and (count := max((one.reported["differing"] for one in up), default=0)):
        advice = "`folkmoot doctor` shows an administrator the resources and the members."
        text = f"resources whose state differs between members: {count}"
        yield _problem(State.CRITICAL, text, advice)
    for name, pairs in found.items():
        node_id = max(pairs, key=lambda one: len(pairs[one]))
        others = sorted(pairs[node_id])
        whom = f"member{'s' * (len(others) > 1)} {', '.join(map(str, others))}"
        advice = "Make its state machine deterministic, and replace the member that diverged."
        text = f"{name!r} is not the same on member {node_id} as on {whom}"
        yield _problem(State.CRITICAL, text, advice, name)


def _is_cut_off(member: MemberView) -> bool:
    return member.is_cut_off or member.role in ("pre_candidate", "candidate")


def readings_of(view: ClusterView) -> Iterator[Reading]:
    """Yield the value of each measure."""
    yield Reading("down", 0, len(view.members) - view.up)
    recent = {
        "elections": [one.reported["recent_elections"] for one in view.members],
        "sessions_lost": [one.reported["recent_sessions_lost"] for one in view.members],
    }
    for name, counts in recent.items():
        if known := [count for count in counts if count is not None]:
            yield Reading(name, 0, int(sum(known)))
    for member in view.members:
        for name, value in _of_member(member):
            advice = _stall_advice(member) if name == "stalled" else ""
            yield Reading(name, member.node_id, max(int(value), 0), advice=advice)
        if member.status is not None and member.sync_ms is not None:
            timeout_s = member.status["election_timeout_s"]
            limits = {State.CRITICAL: 1000 * timeout_s / 2}
            advice = _transfer_advice(view, member.sync_ms) if member is view.leader else ""
            yield Reading("sync", member.node_id, int(member.sync_ms), limits, advice)
    yield from _of_limits(view)


def _of_limits(view: ClusterView) -> Iterator[Reading]:
    """Yield the worst usage and the earliest expiry among the limits without their own measure."""
    percents, days = [], []
    for reading, _, unix_s in limits_of(view):
        if LIMITS[reading["limit"]].measure:
            continue
        if reading["expires_at"] is None:
            percents.append(100 * reading["used"] // reading["max"])
        else:
            days.append(int((reading["expires_at"] - unix_s) / DAY_S))
    if percents:
        yield Reading("limits", 0, max(percents))
    if days:
        yield Reading("credentials", 0, min(days))


def _stall_advice(member: MemberView) -> str:
    """Return special advice if only the leader sees a member's stall, else an empty string.

    The cause is then probably a pause or the network, rather than the member's disk.
    """
    own_s = member.storage["stalled_s"]
    if member.shortage or own_s is None or own_s >= STALL_S / 2:
        return ""
    return (
        "It reports no storage delay, so it may have been paused, overloaded or cut off. Stop no "
        "other member until it has caught up."
    )


def _transfer_advice(view: ClusterView, leader_ms: float) -> str:
    """Name a better leader, if a quorum of other voters syncs much faster than the present one."""
    voters = [one for one in view.members if one.voter]
    faster = [
        one
        for one in voters
        if one.is_storing and one.sync_ms is not None
        if SLOW_LEADER_FACTOR * one.sync_ms < leader_ms
    ]
    candidates = [one for one in faster if not one.is_drained]
    if view.leader is None or not candidates or 2 * len(faster) <= len(voters):
        return ""
    best = min(candidates, key=lambda one: (-one.priority, one.sync_ms))
    remedy = f"run `folkmoot leader transfer {best.node_id}`"
    if best.priority < view.leader.priority:  # leadership would return to the slow member
        remedy = f"restart it with `priority` {best.priority} or less, and {remedy}"
    return f"It leads, so every write waits for its disk, although others are faster: {remedy}."


def _of_member(member: MemberView) -> Iterator[tuple[str, float]]:
    status, storage = member.status, member.storage
    if status is None:
        return
    if member.lag is not None:
        yield "lag", member.lag
    yield "stalled", member.stalled_s
    if storage["slowest_sync_ms"] is not None:
        yield "slowest_sync", storage["slowest_sync_ms"]
    if member.round_trip_ms is not None:
        yield "round_trip", member.round_trip_ms
    yield "clients", 100 * status["connections"] / status["connections_max"]
    if storage["free_bytes"] is not None:
        yield "disk", headroom(storage["free_bytes"], storage["reserve_bytes"]) / 1e6
    if status["certificate_ends_at"]:
        yield "certificate", (status["certificate_ends_at"] - status["unix_s"]) / 86_400
