"""Run web applications through seeded faults. A seed takes about a minute."""

import argparse
import shutil
import signal
import sys
import tempfile
from collections import Counter
from pathlib import Path

import attrs

from folkmoot import FolkmootError
from tests.testbeds.applications.bugs import BUGS
from tests.testbeds.applications.driver import FAULTS, Plan, Run
from tests.testbeds.applications.oracle import Violation


def main():
    parser = argparse.ArgumentParser(
        prog="python -m tests.testbeds.applications", description=__doc__
    )
    parser.add_argument("--first", type=int, default=0, help="the first seed")
    parser.add_argument("--seeds", type=int, default=6, help="the number of seeds")
    parser.add_argument("--faults", nargs="+", choices=FAULTS, help="replaces each seed's faults")
    parser.add_argument("--bug", choices=BUGS, help="a bug to plant in the application")
    parser.add_argument("--keep", action="store_true", help="keep the files of passing seeds too")
    given = parser.parse_args()
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # so that the services are killed

    counts, peaks = Counter(failed=0), Counter()
    for seed in range(given.first, given.first + given.seeds):
        plan = Plan.of(seed)
        plan = attrs.evolve(plan, faults=given.faults or plan.faults, bug=given.bug or "")
        run = Run(plan, Path(tempfile.mkdtemp(prefix=f"folkmoot-application-{seed}-")))
        print(f"seed {seed}:", plan.site, plan.store, plan.lifetime, plan.options, flush=True)
        try:
            run.run()
        except (Violation, FolkmootError) as error:
            counts["failed"] += 1
            print(f"  FAILED after {' '.join(run.steps)}: {error}\n  see {run.directory}")
        else:
            if not given.keep:
                shutil.rmtree(run.directory)
        counts.update(run.counts)
        peaks |= run.peaks

    print(f"\n| applications | |\n|---|--:|\n| seeds | {given.seeds}, from {given.first} |")
    for label, value in [*counts.items(), *peaks.items()]:
        print(f"| {label} | {round(value, 1):,} |")
    return bool(counts["failed"])


if __name__ == "__main__":
    sys.exit(main())
