"""What is wrong with a cluster, and how badly."""

from __future__ import annotations

import enum
from collections.abc import Iterator, Mapping, Sequence
from typing import NamedTuple

from folkmoot.core.budget.host import headroom
from folkmoot.views.members import ClusterView, MemberView


class State(enum.IntEnum):
    """The exit codes of monitoring plugins."""

    OK = 0
    WARNING = 1
    CRITICAL = 2
    UNKNOWN = 3


class Measure(NamedTuple):
    """A number that is held against limits. To reach one is to be in that state."""

    words: str
    advice: str
    limits: Mapping[State, float]
    sign: int = 1
    """-1: less is worse."""


MEASURES = {
    "down": Measure("{:,} of the members down", "Start them, or replace them.", {State.WARNING: 1}),
    "lag": Measure(
        "is {:,} entries behind",
        "If the lag persists, check its disk and network.",
        {State.WARNING: 100_000},
    ),
    "clients": Measure(
        "has {}% of its maximum number of clients",
        "Raise limits.connections_max and `ulimit -n`.",
        {State.WARNING: 80, State.CRITICAL: 95},
    ),
    "disk": Measure(
        "has {:,} MB left above its reserve",
        "Free some space, or enlarge the disk.",
        {State.WARNING: 500},
        -1,
    ),
    "certificate": Measure(
        "has a certificate or authority for {:,} more days",
        "Renew it; no restart is needed.",
        {State.WARNING: 21, State.CRITICAL: 3},
        -1,
    ),
}
SILENCE_MAX_S = 5
Problem = tuple[State, str, str]
"""How bad it is, what it is, and what to do."""


class Reading(NamedTuple):
    """The value of a measure, for a member or (0) for the cluster."""

    name: str
    member: int
    value: int


def problems_of(view: ClusterView, measures: Mapping[str, Measure]) -> list[Problem]:
    """Return what is wrong, the worst first."""
    found = list(_faults(view))
    down = ", ".join(one.client_address for one in view.members if one.status is None)
    for name, member, value in readings_of(view):
        words, advice, limits, sign = measures[name]
        reached = [state for state, limit in limits.items() if sign * value >= sign * limit]
        if reached:
            text = words.format(value)
            found.append(
                (max(reached), f"member {member} {text}" if member else f"{text} ({down})", advice)
            )
    return sorted(found, key=lambda problem: -problem[0])


def _faults(view: ClusterView) -> Iterator[Problem]:
    """Yield the problems that are no matter of a limit."""
    up = [one for one in view.members if one.status]
    if view.leader is None:
        said = view.best.get("leader")
        text = f"the leader, member {said}, does not answer" if said else "no leader"
        yield State.CRITICAL, text, "Start a majority of the voters, and let them reach each other."
    elif all(one.is_drained or _is_cut_off(one, view) for one in up):
        yield State.CRITICAL, "no member accepts clients", "Run `folkmoot drain NODE --undo`."
    for one in up:
        if one.shortage:
            state = State.CRITICAL if one is view.leader else State.WARNING
            yield state, f"member {one.node_id}: {one.shortage}", "Delete data, or add capacity."
        if one.is_drained:
            advice = f"Stop it, or: `folkmoot drain {one.node_id} --undo`."
            yield State.WARNING, f"member {one.node_id} is drained", advice
        if view.leader is not None and _is_cut_off(one, view):
            advice = f"Check its log and the network route to {one.peer_address}."
            yield State.WARNING, f"member {one.node_id} is cut off from the leader", advice
    if broken := view.best.get("broken"):
        yield (
            State.WARNING,
            f"broken resources: {broken}",
            "`folkmoot ls` shows the broken resources and their errors.",
        )
    yield from _differences(up)


def _differences(up: Sequence[MemberView]) -> Iterator[Problem]:
    """Yield each resource that is not the same on all members, with who differs from the most."""
    found: dict[str, dict[int, set[int]]] = {}
    for member in up:
        for one in (member.status or {}).get("differing_resources", ()):
            pairs = found.setdefault(one["name"], {})
            for other in one["members"]:  # it may be down, or lack the resource
                pairs.setdefault(other, set()).add(member.node_id)
                pairs.setdefault(member.node_id, set()).add(other)
    for name, pairs in found.items():
        node_id = max(pairs, key=lambda one: len(pairs[one]))
        others = sorted(pairs[node_id])
        whom = f"member{'s' * (len(others) > 1)} {', '.join(map(str, others))}"
        advice = "Make its state machine deterministic, and replace the member that diverged."
        yield State.CRITICAL, f"{name!r} is not the same on member {node_id} as on {whom}", advice


def _is_cut_off(member: MemberView, view: ClusterView) -> bool:
    silences = {one["node_id"]: one.get("last_contact_s") for one in view.best.get("members", ())}
    is_silent = (silences.get(member.node_id) or 0) > SILENCE_MAX_S
    return is_silent or member.role in ("pre_candidate", "candidate")


def readings_of(view: ClusterView) -> Iterator[Reading]:
    """Yield the value of each measure."""
    yield Reading("down", 0, len(view.members) - view.up)
    for member in view.members:
        for name, value in _of_member(member):
            yield Reading(name, member.node_id, max(int(value), 0))


def _of_member(member: MemberView) -> Iterator[tuple[str, float]]:
    status, storage = member.status, member.storage
    if status is None:
        return
    if member.lag is not None:
        yield "lag", member.lag
    yield "clients", 100 * status["connections"] / status["connections_max"]
    if storage.get("free_bytes") is not None:
        yield "disk", headroom(storage["free_bytes"], storage["reserve_bytes"]) / 1e6
    if status.get("certificate_ends_at"):
        yield "certificate", (status["certificate_ends_at"] - status["unix_s"]) / 86_400
