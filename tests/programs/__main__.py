"""What `make programs` calls: run many random programs, or tell the story of one."""

from __future__ import annotations

import argparse
import itertools
import logging
import math
import sys
import time
from collections import Counter

from tests.programs.plan import MISHAPS, Plan
from tests.programs.run import run
from tests.programs.steps import USES
from tests.programs.world import World

LONG_RUN = 300
"""From so many seeds on, each step must have succeeded, and each mishap struck."""
SOMETIMES = (*MISHAPS, *(f"succeeded: {name}" for name in USES), "resyncs", "taken over")


def main(argv: list[str] | None = None) -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.programs", description=__doc__)
    add = parser.add_argument
    add("--seed", type=int, help="run this one, and tell what happened")
    add("--seeds", type=int, help="run so many (default: 100, or all that fit into --seconds)")
    add("--seconds", type=float, help="begin no seed after so long")
    add("--first", type=int, default=0, help="begin with this seed (default: 0)")
    add("--step", choices=USES, default="", metavar="NAME", help="only this kind of step")
    arguments = parser.parse_args(argv)
    logging.root.addHandler(logging.NullHandler())  # sessions are lost on purpose
    if arguments.seed is not None:
        print("\n".join(_run(arguments.seed, arguments.step).simulation.story))
        return 0
    count = arguments.seeds or (None if arguments.seconds else 100)
    return _run_many(arguments.first, count, arguments.seconds or math.inf, arguments.step)


def _run(seed: int, step: str) -> World:
    return run(seed, Plan.draw(seed, [step] if step else USES))


def _run_many(first: int, count: int | None, seconds: float, step: str) -> int:
    counts, ends_at = Counter[str](), time.monotonic() + seconds
    for seed in itertools.islice(itertools.count(first), count):
        if time.monotonic() > ends_at:
            break
        counts["seeds"] += 1
        try:
            counts.update(_run(seed, step).counts)
        except Exception as error:  # noqa: BLE001 - told, and the other seeds go on
            counts["failed"] += 1
            replay = f"make programs SEED={seed}" + (f" STEP={step}" if step else "")
            print(f"{replay}: {error!r:.400}", file=sys.stderr, flush=True)
    wanted = [f"succeeded: {step}"] if step else SOMETIMES
    never = [name for name in wanted if not counts[name]]
    rows = {
        "seeds": f"{counts['seeds']:,}, from {first} (next: `FIRST={first + counts['seeds']}`)",
        "failed": counts["failed"],
        "steps": f"{counts['steps']:,}",
        "guarded bodies": f"{counts['bodies']:,}",
        "faults": f"{sum(counts[name] for name in MISHAPS):,}",
        "never happened": ", ".join(never) or "nothing",
        "CPU time a seed": f"{time.process_time() / max(counts['seeds'], 1):.2f} s",
    }
    print("| random programs | |\n|---|---|")
    print("\n".join(f"| {name} | {value} |" for name, value in rows.items()))
    return 1 if counts["failed"] else 2 if never and counts["seeds"] >= LONG_RUN else 0


if __name__ == "__main__":
    sys.exit(main())
