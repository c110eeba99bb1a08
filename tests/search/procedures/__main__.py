"""Run seeded sequences of the manual's procedures on real processes, checked against a model."""

import argparse
import logging
import shutil
import sys
import tempfile
import traceback
from collections import Counter
from functools import partial
from pathlib import Path

from tests.search.procedures.sequence import run


def main():
    parser = argparse.ArgumentParser(prog="python -m tests.search.procedures", description=__doc__)
    parser.add_argument("--first", type=int, default=0, help="the first seed")
    parser.add_argument("--seeds", type=int, default=20, help="the number of sequences")
    parser.add_argument("--steps", type=int, default=4, help="the procedures in each sequence")
    options = parser.parse_args()
    report, tally = partial(print, file=sys.stderr), Counter({"sequences failed": 0})
    for seed in range(options.first, options.first + options.seeds):
        root = Path(tempfile.mkdtemp(prefix="procedures-"))
        logging.basicConfig(filename=root / "application.log", force=True)
        try:
            tally.update(run(seed, options.steps, root, report))
        except Exception:  # noqa: BLE001 - reported, and the other seeds still run
            report(f"{traceback.format_exc()}seed {seed} FAILED; its files are in {root}")
            tally["sequences failed"] += 1
        else:
            shutil.rmtree(root)
            tally["sequences passed"] += 1
    print("| event | count |\n|---|--:|")
    print(*(f"| {event} | {count} |" for event, count in sorted(tally.items())), sep="\n")
    return bool(tally["sequences failed"])


if __name__ == "__main__":
    sys.exit(main())
