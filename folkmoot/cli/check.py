"""`folkmoot check`: one line and an exit code, as Nagios, Icinga and their kin expect them.

With files it checks a recorded history instead: see `check_history.py`.
"""

from __future__ import annotations

import math
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import click

from folkmoot.cli.argument_types import SECONDS
from folkmoot.cli.options import CliCommand, Options
from folkmoot.core.errors import ConnectionLost, FolkmootError, UsageError
from folkmoot.views.problems import (
    MEASURES,
    Measure,
    Problem,
    Reading,
    State,
    problems_of,
    readings_of,
)


class _Plugin(CliCommand):
    """A mistyped option must not end with 2, which means CRITICAL."""

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        try:
            return super().parse_args(ctx, args)
        except click.UsageError as error:
            ctx.exit(_report(ctx.obj, [(State.UNKNOWN, error.format_message(), "")], []))


@click.command(cls=_Plugin)
@click.argument("files", nargs=-1, type=click.Path(path_type=Path))
@click.option("--warning", multiple=True, metavar="NAME=N", help="Warn at this value.")
@click.option("--critical", multiple=True, metavar="NAME=N", help="Be critical at this value.")
@click.option("--html", type=click.Path(path_type=Path), help="FILES: draw what was found.")
@click.option("--skew", type=SECONDS, help="FILES: how far the clocks of machines may differ.")
@click.option("--seconds", type=SECONDS, help="FILES: the time for each resource.  [default: 60]")
@click.option("--black-box", is_flag=True, help="FILES: allow orders other than that of the log.")
@click.pass_obj
def check(
    options: Options,
    /,
    files: tuple[Path, ...],
    warning: tuple[str, ...],
    critical: tuple[str, ...],
    **of_files: Any,
) -> int:
    """Say in a line whether all is well. Exits with 0 OK, 1 WARNING, 2 CRITICAL or 3 UNKNOWN.

    It is critical without a leader, and while that refuses writes. The limits, each N or none:

    \b
      NAME                                        warning  critical
      down         members that do not answer           1
      lag          entries that one is behind      100000
      clients      % of those that one takes           80        95
      disk         MB left above the reserve          500
      certificate  days left                           21         3

    With FILES that clients have recorded, it checks that every answer in them could have come from
    one correct server. Exits with 0 linearizable, 2 violation or 3 undecided.

    \b
      folkmoot check --warning disk=5000 --critical down=2
      FOLKMOOT_HISTORY=run.ndjson python app.py; folkmoot check run.ndjson
    """
    try:
        if files and (warning or critical):
            raise UsageError("--warning and --critical are for a running cluster: give no FILES")
        if files:
            from folkmoot.cli.check_history import check_files

            return check_files(options.out, files, **of_files)
        if any(of_files.values()):
            raise UsageError("these options are for a recorded history: name its FILES")
    except UsageError as error:
        return _report(options, [(State.UNKNOWN, str(error), "")], [])
    return _check_cluster(options, warning, critical)


def _check_cluster(options: Options, warning: tuple[str, ...], critical: tuple[str, ...]) -> int:
    from folkmoot.cli import running
    from folkmoot.cli.members import look
    from folkmoot.url import addresses_of

    async def main(signals: running.Signals) -> int:
        try:
            measures = with_limits({State.WARNING: warning, State.CRITICAL: critical})
            view = await look(addresses_of(options.url), timeout_s=min(options.timeout, 2.0))
        except FolkmootError as error:
            state = State.CRITICAL if isinstance(error, ConnectionLost) else State.UNKNOWN
            return _report(options, [(state, str(error), "")], [])
        return _report(options, problems_of(view, measures), list(readings_of(view)))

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


def _report(options: Options, problems: list[Problem], readings: list[Reading]) -> int:
    state, texts = problems[0][0] if problems else State.OK, [text for _, text, _ in problems]
    values = {f"{name}_{member}" if member else name: value for name, member, value in readings}
    line = f"FOLKMOOT {state.name} - {'; '.join(texts) or 'the cluster serves'}"
    if values:
        line += " | " + " ".join(f"{name}={value}" for name, value in values.items())
    options.out.show({"state": state.name, "problems": texts, "values": values}, line)
    return state
