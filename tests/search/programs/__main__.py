"""Run many random programs, or tell the story of one."""

from __future__ import annotations

import argparse
import itertools
import logging
import math
import sys
import time
from collections import Counter
from collections.abc import Callable, Sequence
from functools import partial
from typing import NamedTuple

from tests.search.programs import blocking, blocking_endings, blocking_readers
from tests.search.programs.plan import MISHAPS, NESTED, Plan
from tests.search.programs.run import run
from tests.search.programs.steps import USES
from tests.search.programs.world import World
from tests.support.search_command import search_command

LONG_RUN = 300
"""From so many seeds on, each step must have succeeded, and each mishap struck."""
SOMETIMES = (
    *MISHAPS,
    *(f"succeeded: {name}" for name in USES),
    "resyncs",
    "taken over",
    "final writes",
)


class Suite(NamedTuple):
    run: Callable[[int], Counter[str]]
    faults: Sequence[str]
    wanted: Sequence[str]
    """What must have happened in a long run."""
    arguments: Sequence[str]
    """The options that select this suite, to repeat a seed."""


def main(argv: list[str] | None = None) -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.search.programs", description=__doc__)
    add = parser.add_argument
    add("--seed", type=int, help="run this one, and tell what happened")
    add("--seeds", type=int, help="run so many (default: 100, or all that fit into --seconds)")
    add("--seconds", type=float, help="begin no seed after so long")
    add("--first", type=int, default=0, help="begin with this seed (default: 0)")
    add("--step", choices=USES, default="", metavar="NAME", help="only this kind of step")
    add("--blocking", action="store_true", help="test folkmoot.sync, in real time")
    add("--link", choices=blocking.LINKS, default="shared", help="how --blocking connects")
    arguments = parser.parse_args(argv)
    logging.root.addHandler(logging.NullHandler())  # sessions are lost on purpose
    count = arguments.seeds or (None if arguments.seconds else 100)
    seconds = arguments.seconds or math.inf
    if arguments.blocking:
        first, count = (arguments.first, count) if arguments.seed is None else (arguments.seed, 1)
        with blocking.serving(arguments.link) as rival:
            return _run_many(first, count, seconds, _blocking_suite(rival, arguments.step))
    if arguments.seed is not None:
        print("\n".join(_run(arguments.seed, arguments.step).simulation.story))
        return 0
    step = arguments.step
    wanted = (f"succeeded: {step}",) if step else SOMETIMES
    selection = ["--step", step] if step else []
    suite = Suite(lambda seed: _run(seed, step).counts, MISHAPS, wanted, selection)
    return _run_many(arguments.first, count, seconds, suite)


def _blocking_suite(rival: blocking.Rival, step: str) -> Suite:
    def run_ending(seed: int) -> Counter[str]:
        return blocking.run(rival, seed, blocking.Plan.draw(seed).only_ending())

    endings, forms = blocking_endings.ENDINGS, blocking_endings.FORMS
    wanted = [*endings, *(f"form: {name}" for name in forms), "final writes", "taken over"]
    if step == NESTED:
        return Suite(run_ending, endings, wanted, ["--blocking", "--step", step])
    wanted += [*blocking.FAULTS, *(f"succeeded: {name}" for name in blocking.STEPS)]
    for names in (*blocking_readers.STEPS.values(), blocking_readers.ENDINGS):
        wanted += [f"reader: {name}" for name in names]
    return Suite(partial(blocking.run, rival), (*blocking.FAULTS, *endings), wanted, ["--blocking"])


def _run(seed: int, step: str) -> World:
    return run(seed, Plan.draw(seed, [step] if step else USES))


def _run_many(first: int, count: int | None, seconds: float, suite: Suite) -> int:
    counts, ends_at = Counter[str](), time.monotonic() + seconds
    for seed in itertools.islice(itertools.count(first), count):
        if time.monotonic() > ends_at:
            break
        counts["seeds"] += 1
        try:
            counts.update(suite.run(seed))
        except Exception as error:  # noqa: BLE001 - told, and the other seeds go on
            counts["failed"] += 1
            replay = search_command("programs", "--seed", seed, *suite.arguments)
            print(f"{replay}: {error!r:.1000}", file=sys.stderr, flush=True)
    never = [name for name in suite.wanted if not counts[name]]
    rows = {
        "seeds": f"{counts['seeds']:,}, from {first} (next: `--first {first + counts['seeds']}`)",
        "failed": counts["failed"],
        "steps": f"{counts['steps']:,}",
        "guarded bodies": f"{counts['bodies']:,}",
        "bodies begun while a lost holder left nested blocks": f"{counts['unwinding']:,}",
        "final writes during a close or hand-over": f"{counts['final writes']:,}",
        'errors checked for a false `applied == "no"`': f"{counts['denials']:,}",
        "losses and deletions exempt from that check": f"{counts['exempt denials']:,}",
        "faults": f"{sum(counts[name] for name in suite.faults):,}",
        "never happened": ", ".join(never) or "nothing",
        "CPU time a seed": f"{time.process_time() / max(counts['seeds'], 1):.2f} s",
    }
    print("| random programs | |\n|---|---|")
    print("\n".join(f"| {name} | {value} |" for name, value in rows.items()))
    return 1 if counts["failed"] else 2 if never and counts["seeds"] >= LONG_RUN else 0


if __name__ == "__main__":
    sys.exit(main())
