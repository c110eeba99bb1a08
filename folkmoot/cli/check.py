"""`folkmoot check`: one line and an exit code, as Nagios, Icinga and their kin expect them."""

from __future__ import annotations

import enum
import math
from collections.abc import Iterator, Mapping
from typing import TYPE_CHECKING, NamedTuple

import click

from folkmoot.cli.options import CliCommand, Options
from folkmoot.core.errors import ConnectionLost, FolkmootError, UsageError

if TYPE_CHECKING:
    from folkmoot.cli.members import ClusterView, MemberView


class State(enum.IntEnum):
    """The exit codes of monitoring plugins."""

    OK = 0
    WARNING = 1
    CRITICAL = 2
    UNKNOWN = 3


class Measure(NamedTuple):
    """A number that is held against limits. To reach one is to be in that state."""

    words: str
    limits: Mapping[State, float]
    sign: int = 1
    """-1: less is worse."""


MEASURES = {
    "down": Measure("members down: {:,}", {State.WARNING: 1}),
    "lag": Measure("is {:,} entries behind", {State.WARNING: 100_000}),
    "clients": Measure("has {}% of the clients it takes", {State.WARNING: 80, State.CRITICAL: 95}),
    "disk": Measure("has {:,} MB left above its reserve", {State.WARNING: 500}, -1),
    "certificate": Measure(
        "has a certificate or authority for {:,} more days",
        {State.WARNING: 21, State.CRITICAL: 3},
        -1,
    ),
}
SILENCE_MAX_S = 5
Problem = tuple[State, str]


class Reading(NamedTuple):
    """The value of a measure, for a member or (0) for the cluster."""

    name: str
    member: int
    value: int


class _Plugin(CliCommand):
    """A mistyped option must not end with 2, which means CRITICAL."""

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        try:
            return super().parse_args(ctx, args)
        except click.UsageError as error:
            ctx.exit(_report(ctx.obj, [(State.UNKNOWN, error.format_message())], []))


@click.command(cls=_Plugin)
@click.option("--warning", multiple=True, metavar="NAME=N", help="Warn at this value.")
@click.option("--critical", multiple=True, metavar="NAME=N", help="Be critical at this value.")
@click.pass_obj
def check(options: Options, warning: tuple[str, ...], critical: tuple[str, ...]) -> int:
    """Say in a line whether all is well. Exits with 0 OK, 1 WARNING, 2 CRITICAL or 3 UNKNOWN.

    It is critical without a leader, and while that refuses writes. The limits, each N or none:

    \b
      NAME                                        warning  critical
      down         members that do not answer           1
      lag          entries that one is behind      100000
      clients      % of those that one takes           80        95
      disk         MB left above the reserve          500
      certificate  days left                           21         3

    \b
      folkmoot check --warning disk=5000 --critical down=2
    """
    from folkmoot.cli import running
    from folkmoot.cli.members import look
    from folkmoot.url import addresses_of

    async def main(signals: running.Signals) -> int:
        try:
            measures = with_limits({State.WARNING: warning, State.CRITICAL: critical})
            view = await look(addresses_of(options.url), timeout_s=min(options.timeout, 2.0))
        except FolkmootError as error:
            state = State.CRITICAL if isinstance(error, ConnectionLost) else State.UNKNOWN
            return _report(options, [(state, str(error))], [])
        return _report(options, problems_of(view, measures), list(_readings(view)))

    return running.run(main)


def with_limits(given: Mapping[State, tuple[str, ...]]) -> dict[str, Measure]:
    """Return the measures, with limits from the command line. Raises UsageError."""
    found = dict(MEASURES)
    for state, texts in given.items():
        for text in texts:
            name, _, number = text.partition("=")
            if name not in found or not (number.isdecimal() or number == "none"):
                raise UsageError(f"{text!r} is no limit: write NAME=N for {', '.join(found)}")
            limit = found[name].sign * math.inf if number == "none" else float(number)
            found[name] = found[name]._replace(limits={**found[name].limits, state: limit})
    return found


def problems_of(view: ClusterView, measures: Mapping[str, Measure]) -> list[Problem]:
    """Return what is wrong, the worst first."""
    found = list(_faults(view))
    down = ", ".join(one.client_address for one in view.members if one.status is None)
    for name, member, value in _readings(view):
        words, limits, sign = measures[name]
        reached = [state for state, limit in limits.items() if sign * value >= sign * limit]
        if reached:
            text = words.format(value)
            found.append(
                (max(reached), f"member {member} {text}" if member else f"{text} ({down})")
            )
    return sorted(found, key=lambda problem: -problem[0])


def _faults(view: ClusterView) -> Iterator[Problem]:
    """Yield the problems that are no matter of a limit."""
    up = [one for one in view.members if one.status]
    if view.leader is None:
        said = view.best.get("leader")
        yield State.CRITICAL, f"the leader, member {said}, does not answer" if said else "no leader"
    elif all(one.is_drained or _is_cut_off(one, view) for one in up):
        yield State.CRITICAL, "no member takes clients"
    for one in up:
        if one.shortage:
            state = State.CRITICAL if one is view.leader else State.WARNING
            yield state, f"member {one.node_id}: {one.shortage}"
        if one.is_drained:
            yield State.WARNING, f"member {one.node_id} is drained"
        if view.leader is not None and _is_cut_off(one, view):
            yield State.WARNING, f"member {one.node_id} is cut off from the leader"
    if broken := view.best.get("broken"):
        yield State.WARNING, f"broken resources: {broken}"


def _is_cut_off(member: MemberView, view: ClusterView) -> bool:
    silences = {one["node_id"]: one.get("last_contact_s") for one in view.best.get("members", ())}
    is_silent = (silences.get(member.node_id) or 0) > SILENCE_MAX_S
    return is_silent or member.role in ("pre_candidate", "candidate")


def _readings(view: ClusterView) -> Iterator[Reading]:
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
        yield "disk", (storage["free_bytes"] - storage["reserve_bytes"]) / 1e6
    if status.get("certificate_ends_at"):
        yield "certificate", (status["certificate_ends_at"] - status["unix_s"]) / 86_400


def _report(options: Options, problems: list[Problem], readings: list[Reading]) -> int:
    state, texts = problems[0][0] if problems else State.OK, [text for _, text in problems]
    values = {f"{name}_{member}" if member else name: value for name, member, value in readings}
    line = f"FOLKMOOT {state.name} - {'; '.join(texts) or 'the cluster serves'}"
    if values:
        line += " | " + " ".join(f"{name}={value}" for name, value in values.items())
    options.out.show({"state": state.name, "problems": texts, "values": values}, line)
    return state
