"""`folkmoot log check`: replays a log in a subprocess, and finds the entry at which it fails.

Such a replay is called a trial. A trial that crashes or is killed reveals only the batch that it
was applying. A second trial then applies that batch one entry at a time, and reports each entry
first.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import closing
from itertools import pairwise
from pathlib import Path
from typing import Any

import attrs

from folkmoot.cli.common.exits import ExitCode
from folkmoot.cli.common.options import Options
from folkmoot.cli.common.output import to_json
from folkmoot.cli.common.progress_bar import Bars
from folkmoot.cli.storage.log_entries import for_display
from folkmoot.core.server.progress_report import Progress
from folkmoot.core.state.machine import Machine
from folkmoot.offline.trial_process import TrialProcess, TrialRequest, TrialResult, run_and_report
from folkmoot.system.processes import ending


def check_log(options: Options, directory: Path, machines: Sequence[str]) -> TrialResult:
    """Replay the log in a subprocess. If that dies in a batch, replay again to find the entry."""
    request = TrialRequest(options.load().node, machines, directory)
    first = _run(options, request)
    if first.is_finished or not first.batch:
        return first
    second = _run(options, attrs.evolve(request, singly_from=first.batch))
    if not second.fault:
        options.notice(
            f"the first attempt {ending(first.code)}, but the second was not: this host may be "
            "low on memory"
        )
    return second


def _run(options: Options, request: TrialRequest) -> TrialResult:
    with closing(Bars()) as bars, TrialProcess(request) as trial:

        def show(done: int, total: int) -> None:
            bars.show(Progress("applying the log", done, total, "entries"))

        result = trial.wait(options.notice, None if options.json else show)
    for warning in result.warnings:
        options.notice(f"warning: {warning}")
    return result


# -- kept for callers of earlier releases ----------------------------------------------------------

Heard = TrialResult


def find_fault(options: Options, directory: Path, more: Sequence[str]) -> TrialResult:
    """Call `check_log` with the machines that the command-line arguments `more` name."""
    return check_log(
        options, directory, [name for flag, name in pairwise(more) if flag == "--machine"]
    )


def replay_aloud(
    options: Options, directory: Path, machines: Sequence[type[Machine]], singly_from: int
) -> int:
    """Implement --singly-from: run a trial in this process, and print each report as JSON."""

    def send(**report: Any) -> None:
        report.pop("error", None)
        if report.get("entry"):
            report["entry"] = for_display(report["entry"])
        options.out.line(to_json(report))

    request = TrialRequest(options.load().node, (), directory, singly_from or None)
    return ExitCode.OK if run_and_report(request, machines, send) else ExitCode.INTERNAL
