"""Simulate clusters: run many seeds, or replay, draw and shrink one run."""

from __future__ import annotations

import argparse
import contextlib
import itertools
import math
import os
import sys
import time
import traceback
from collections.abc import Mapping
from pathlib import Path

from tests.search.planted.registry import TWINS
from tests.search.sim.campaign import LONG_RUN, Tally, run_all, with_bug
from tests.search.sim.checks import Violation
from tests.search.sim.nemesis import faults_of
from tests.search.sim.options import CHANGES, Options
from tests.search.sim.picture import draw
from tests.search.sim.shrink import RUNS, Shrinker
from tests.search.sim.simulation import Failure, simulate
from tests.support.low_bounds import LIMITS, PORTIONS, lowered

PROGRESS_EACH = 100


def main(argv: list[str] | None = None) -> int:
    """Run the command line, and return the exit status.

    The status is 1 if a run fails. It is 2 if all seeds pass, but together missed a required
    coverage counter or rarely exercised an availability check.
    """
    parser = _parser()
    arguments = parser.parse_args(argv)
    if arguments.bug and arguments.bug not in TWINS:
        parser.error(f"--bug: no function in tests/search/planted is called {arguments.bug!r}")
    if arguments.options is not None:
        try:
            options = Options.parse(arguments.options)
        except ValueError as error:
            parser.error(f"--options: {error}")
        kinds = [act.__name__ for _, act in faults_of(options)]
        if idle := {one.kind for one in options.faults or ()} - set(kinds):
            parser.error(
                f"--options: {min(idle)!r} would not strike: it needs its rate, as `crash` needs "
                f"crash_rate=0.1. These have one: {', '.join(kinds) or 'none'}"
            )
    elif arguments.seed is not None:
        options = Options.draw(arguments.seed, arguments.nodes, arguments.changes)
    elif arguments.html:
        parser.error("--html draws one run: say which, by --seed or --options")
    else:
        return _run_many(arguments)
    with with_bug(arguments.bug):
        return _run_one(options, arguments)


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(prog="python -m tests.search.sim", description=__doc__)
    add = parser.add_argument
    add("--nodes", type=int, choices=(3, 5), help="instead of what the seed says")
    add("--with", choices=CHANGES, default="", dest="changes", help="what alone changes")
    add("--bug", default="", help="plant this bug: the name of a twin in tests/search/planted")
    add = parser.add_argument_group("many runs").add_argument
    add("--seeds", type=int, help="run so many (default: 20, or all that fit into --seconds)")
    add("--seconds", type=float, help="hand out no more seeds after so long")
    add("--first", type=int, default=0, help="begin with this seed (default: 0)")
    add("--jobs", type=int, default=os.cpu_count() or 1, help="processes (default: one a core)")
    add = parser.add_argument_group("one run").add_argument
    add("--seed", type=int, help="replay this one")
    add("--options", help="replay the run with these options, as a failure prints them")
    add("--html", type=Path, help="draw it into this file")
    add("--tail", type=int, default=60, help="records to print of a failure")
    add("--shrink", type=int, help=f"runs to spend on shrinking (default: {RUNS} for a seed)")
    return parser


def _run_one(options: Options, arguments: argparse.Namespace) -> int:
    print(options.describe())
    if options.low_bounds:
        with lowered(options.seed, PORTIONS, LIMITS) as bounds:
            _progress(f"low bounds: {bounds}")
    if arguments.html:
        arguments.html.write_text(draw(options, arguments.bug), encoding="utf-8")
        _progress(f"drawn: {arguments.html}")
    try:
        outcome = simulate(options, tail=arguments.tail)
    except Failure as failure:
        if not isinstance(failure.__cause__, Violation):
            traceback.print_exception(failure.__cause__)
        print(f"{failure}{arguments.bug}", flush=True)
        _shrink(options, failure, arguments)
        return 1
    _show_counts(outcome.counts)
    print(f"{outcome.simulated_s:.1f} s, {outcome.events} events, trace {outcome.digest}")
    return 0


def _shrink(options: Options, failure: Failure, arguments: argparse.Namespace) -> None:
    usual = 0 if arguments.options or arguments.html else RUNS
    runs = usual if arguments.shrink is None else arguments.shrink
    if not runs:
        return
    shrinker = Shrinker(options, failure, runs)
    shrinker.on_progress, before = _progress, shrinker.size
    _progress("shrinking; Ctrl-C keeps the smallest so far")
    with contextlib.suppress(KeyboardInterrupt):
        shrinker.shrink()
    print(f"--- shrunk from {before}\n             to {shrinker.size}\n{shrinker.failure.what}")
    print(f"--- replay: {shrinker.options.replay(arguments.bug)}")


def _run_many(arguments: argparse.Namespace) -> int:
    begun, tally = time.perf_counter(), Tally(arguments.first)
    ends_at = begun + (arguments.seconds or math.inf)
    count = arguments.seeds or (None if arguments.seconds else 20)
    seeds = itertools.islice(itertools.count(arguments.first), count)
    in_time = itertools.takewhile(lambda _: time.perf_counter() < ends_at, seeds)
    runs = (Options.draw(seed, arguments.nodes, arguments.changes) for seed in in_time)
    with contextlib.suppress(KeyboardInterrupt):
        for result in run_all(runs, arguments.jobs, arguments.bug):
            tally.add(result)
            if result.problem:
                _progress(f"seed {result.options.seed} FAILED: {result.problem}")
            if tally.seeds % PROGRESS_EACH == 0:
                _progress(f"done up to seed {result.options.seed}: {len(tally.failed)} failed")
    _show_counts(tally.counts)
    print(tally.table(time.perf_counter() - begun, arguments.jobs), end="\n\n")
    for result in tally.failed:
        print(f"- `{result.options.replay(arguments.bug)}`: {result.problem}")
    # `--with` disables some kinds of fault, so their counters may stay at zero.
    is_incomplete = tally.never and tally.seeds >= LONG_RUN and not arguments.changes
    if is_incomplete:
        print(f"- never happened: {', '.join(tally.never)}")
    for name in tally.rarely_applied:
        print(f"- {name} in fewer than half of the seeds")
    return 1 if tally.failed else 2 if is_incomplete or tally.rarely_applied else 0


def _show_counts(counts: Mapping[str, int]) -> None:
    _progress("\n".join(f"{count:10}  {name}" for name, count in counts.items() if count))


def _progress(text: str) -> None:
    print(text, file=sys.stderr, flush=True)


if __name__ == "__main__":
    sys.exit(main())
