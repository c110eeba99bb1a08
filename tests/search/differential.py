"""Run the differential test of the replicated state with any seeds, and count what occurred."""

import argparse
import sys
import traceback
from collections import Counter

from tests.support.core.differential import compare


def main() -> bool:
    parser = argparse.ArgumentParser(
        prog="python -m tests.search.differential", description=__doc__
    )
    parser.add_argument("--first", type=int, default=1000, help="the first seed")
    parser.add_argument("--seeds", type=int, default=200, help="the number of logs")
    options = parser.parse_args()
    seen = Counter({"logs failed": 0})
    for seed in range(options.first, options.first + options.seeds):
        try:
            seen.update(compare(seed))
        except Exception:  # noqa: BLE001 - reported, and the other seeds still run
            traceback.print_exc()
            seen["logs failed"] += 1
        else:
            seen["logs passed"] += 1
    print("| event | count |\n|---|--:|")
    print(*(f"| {event} | {count} |" for event, count in sorted(seen.items())), sep="\n")
    return bool(seen["logs failed"])


if __name__ == "__main__":
    sys.exit(main())
