"""Send random conversations to servers, or replay and shrink one."""

from __future__ import annotations

import argparse
import contextlib
import sys
import time
import traceback

from benchmarks.harness.report import print_counts
from tests.search.fuzz.clients import told
from tests.search.fuzz.conversation import Conversation, Found, Report, shrink
from tests.search.fuzz.intruders import Intrusion

SHOWN_MAX = 300
"""Characters of a frame that are printed."""


def main(argv: list[str] | None = None) -> int:
    """Hold conversations for so long, or one; 1 if something was found."""
    parser = argparse.ArgumentParser(prog="python -m tests.search.fuzz", description=__doc__)
    parser.add_argument("--seconds", type=float, default=60, help="go on for so long (default: 60)")
    parser.add_argument("--seed", type=int, help="replay this one, and leave out what it needs not")
    parser.add_argument("--first", type=int, default=0, help="begin with this seed (default: 0)")
    parser.add_argument("--with", dest="more", choices=["rules"], help="access rules are on")
    arguments = parser.parse_args(argv)
    kind = Intrusion if arguments.more else Conversation
    begun = time.perf_counter()
    total, seed = Report(), arguments.first if arguments.seed is None else arguments.seed
    slowest = (0.0, seed)
    while True:
        before = time.process_time()
        try:
            total += kind(seed).run()
        except Found as found:
            traceback.print_exception(found.error)
            print(found)
            if arguments.seed is not None:
                _explain(found)
            return 1
        now = time.perf_counter()
        slowest = max(slowest, (time.process_time() - before, seed))
        if arguments.seed is not None or now - begun >= arguments.seconds:
            break
        seed += 1
    counts = {
        "conversations": total.conversations,
        "frames": total.frames,
        "restarts": total.restarts,
        "restarts from a compacted log": total.restored,
    }
    print_counts("protocol fuzzing", counts)
    print(f"Nothing found in {now - begun:.0f} s. Slowest: seed {slowest[1]}, {slowest[0]:.1f} s.")
    return 0


def _explain(found: Found) -> None:
    """Print what was said last in the shortest conversation that fails as well."""
    steps = shrink(found)
    again = found.kind(found.seed)
    with contextlib.suppress(Found):
        again.run(steps)
    print(f"    needed are the steps {steps}; the last frames of these:")
    for step, client, (frame_type, _, body) in again.said:
        print(f"    {step:3} client {client}: {told(frame_type, body)[:SHOWN_MAX]}")


if __name__ == "__main__":
    sys.exit(main())
