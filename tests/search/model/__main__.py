"""Visit every state of three Raft servers in each scope, and check the safety properties."""

from __future__ import annotations

import argparse
import gc
import sys
import time
import traceback
from pathlib import Path

from tests.search.model.execution import ImpossibleStep, replay
from tests.search.model.explorer import STATES_MAX, Explorer, Result
from tests.search.model.planted import BUGS, planted
from tests.search.model.scopes import SCOPES
from tests.support.search_command import search_command

TRACES = Path("build/model-check")
LIMITS = """
The result holds only within these bounds, and is not a proof of the whole system.
Not modelled: clocks, leases, progress, learners, the storage layer, sessions and state machines.
See docs/internals/model-checking.md."""


def verdict_of(name: str, result: Result) -> str:
    if result.violation is not None:
        return f"VIOLATES {result.violation.name}"
    if not result.is_finished:
        return "UNFINISHED"
    missing = SCOPES[name].reaches - result.milestones
    return f"NEVER REACHED {', '.join(sorted(missing))}" if missing else "complete"


def check(names: list[str], states_max: int, bug: str | None) -> bool:
    """Print a row for each scope, and stop at a violation. Return whether all are complete."""
    print("| scope | candidates in each term | other bounds | states | CPU seconds | result |")
    print("|---|---|---|--:|--:|---|")
    verdicts = set()
    for name in names:
        scope, began = SCOPES[name], time.process_time()
        result = Explorer(scope).run(states_max)
        gc.collect()
        verdicts.add(verdict := verdict_of(name, result))
        print(
            f"| {name} | {scope.describe_terms()} | {scope.describe_bounds()} | {result.states:,} "
            f"| {time.process_time() - began:.0f} | {verdict} |",
            flush=True,
        )
        if result.violation is not None:
            report_violation(name, result, bug)
            return False
    if "UNFINISHED" in verdicts:
        print(f"\nAn unfinished scope has more than {states_max:,} states: raise --states.")
    print(LIMITS)
    return verdicts == {"complete"}


def report_violation(name: str, result: Result, bug: str | None) -> None:
    path, text = TRACES / f"{name}.txt", "".join(f"{line}\n" for line in result.trace)
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(text, encoding="utf-8")
    command = search_command("model", name, "--replay", path, *(["--bug", bug] if bug else []))
    print(f"\n{text}\nViolation of {result.violation}")
    print(f"To replay it: {command}")


def replay_file(name: str, path: Path) -> bool:
    trace = [line.strip() for line in path.read_text(encoding="utf-8").splitlines() if line.strip()]
    violation = replay(SCOPES[name], trace)
    if violation is not None and violation.__cause__ is not None:
        traceback.print_exception(violation.__cause__)
    print(f"Violation of {violation}" if violation else f"No violation in {len(trace)} steps.")
    return violation is None


def main(arguments: list[str] | None = None) -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.search.model", description=__doc__)
    parser.add_argument("scopes", nargs="*", help=f"any of {', '.join(SCOPES)} (default: all)")
    parser.add_argument("--states", type=int, default=STATES_MAX, help="the limit for each scope")
    parser.add_argument(
        "--bug", choices=BUGS, metavar="BUG", help=f"plant one of {', '.join(BUGS)}"
    )
    parser.add_argument("--replay", type=Path, metavar="FILE", help="take the steps of a trace")
    options = parser.parse_args(arguments)
    names = options.scopes or ([BUGS[options.bug][0]] if options.bug else [*SCOPES])
    if unknown := set(names) - SCOPES.keys():
        parser.error(f"there is no scope {min(unknown)!r}: choose from {', '.join(SCOPES)}")
    if options.states < 1:
        parser.error(f"--states is {options.states}: it must be at least 1")
    if options.replay and len(names) != 1:
        parser.error("--replay needs exactly one scope: name the one that produced the trace")
    with planted(options.bug):
        if not options.replay:
            return not check(names, options.states, options.bug)
        try:
            return not replay_file(names[0], options.replay)
        except (ImpossibleStep, OSError, UnicodeError) as error:
            parser.exit(2, f"{options.replay}: {error}\n")


if __name__ == "__main__":
    gc.set_threshold(50_000, 20, 100)  # a search keeps most of its objects
    sys.exit(main())
