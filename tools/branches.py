"""`python -m tools.branches`: how many branches of the core its unit tests take.

The client's sessions and the storage count too. Only the unit tests of `core`, `client`, `server`
and `runtime` run: not the simulator, the fuzzers, or anything with real processes.
"""

from __future__ import annotations

import json
import os
import subprocess
import sys
from collections import Counter
from pathlib import Path

from tests.support import sampling

ROOT = Path(__file__).parents[1]
BUILD = ROOT / "build" / "branches"
ROOMS = ("core/raft", "core/state", "client/session", "server/storage", "core/replica")
TESTED = ("core", "client", "server", "runtime")
SHARE_MIN = 0.95


def measure() -> bool:
    """Run the tests, and write coverage.py's report; return whether they have passed."""
    BUILD.mkdir(parents=True, exist_ok=True)
    coverage, data = [sys.executable, "-m", "coverage"], f"--data-file={BUILD / 'data'}"
    source = "--source=" + ",".join(f"folkmoot/{room}" for room in ROOMS)
    tests = ["-m", "pytest", "-q", "--timeout=300"]  # tracing slows them down
    tests += [f"tests/unit/{package}" for package in TESTED]
    command = [*coverage, "run", data, source, *tests]
    environment = os.environ | {sampling.VARIABLE: "0"}  # only the seeds that CI runs count
    done = subprocess.run(command, cwd=ROOT, env=environment, stdout=sys.stderr)
    report = [*coverage, "json", "-q", data, "-o", str(BUILD / "report.json")]
    subprocess.run(report, cwd=ROOT, check=True)
    return not done.returncode


def main() -> int:
    """Return 1 if a test fails, or too few branches are taken in all."""
    has_passed = measure()
    counts = {room: Counter[str]() for room in (*ROOMS, "all")}
    for path, found in json.loads((BUILD / "report.json").read_text())["files"].items():
        for room in ("/".join(Path(path).parts[1:3]), "all"):
            counts[room]["branches"] += found["summary"]["num_branches"]
            counts[room]["taken"] += found["summary"]["covered_branches"]
    print(f"| package | branches | taken | share (goal {SHARE_MIN:.0%} total) |\n|---|--:|--:|--:|")
    for room, one in counts.items():
        share = one["taken"] / one["branches"]
        print(f"| {room} | {one['branches']:,} | {one['taken']:,} | {share:.1%} |")
    return int(not has_passed or counts["all"]["taken"] < SHARE_MIN * counts["all"]["branches"])


if __name__ == "__main__":
    sys.exit(main())
