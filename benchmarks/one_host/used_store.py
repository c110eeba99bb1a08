"""Opening a used directory beside a new one, and whether short scripts slow down over time."""

from __future__ import annotations

import argparse
import os
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from functools import cache
from pathlib import Path
from statistics import mean, median

import folkmoot.sync

USED_LOCKS = 26_000
SCRIPT = """
import sys, folkmoot.sync
with folkmoot.sync.open(sys.argv[1]) as cluster:
    for number in range(100):
        with cluster.lock(f"invoice/{sys.argv[2]}/{number}"):
            pass
    cluster.map("runs").set("last", sys.argv[2])
"""


def take_locks(cluster: folkmoot.sync.Cluster, count: int) -> None:
    for number in range(count):
        with cluster.lock(f"invoice/{number}"):
            pass


@cache
def _used_store() -> tempfile.TemporaryDirectory[str]:
    place = tempfile.TemporaryDirectory()
    with folkmoot.sync.open(f"shared://{place.name}") as cluster:
        take_locks(cluster, USED_LOCKS)
    return place


def copy_used_store(data: Path) -> None:
    """Create a data directory in which many locks have been taken and released."""
    shutil.copytree(_used_store().name, data)


def start_s(data: Path, locks: int = 0) -> tuple[float, float]:
    """Take locks, and time the first write after a kill of the server, and after a close."""
    with folkmoot.sync.open(f"shared://{data}") as cluster:
        take_locks(cluster, locks // 2)
        began = time.perf_counter()
        os.kill(int((data / "LOCK").read_text().split()[1]), signal.SIGKILL)
        cluster.counter("starts").add(1)
        killed_s = time.perf_counter() - began
        take_locks(cluster, locks // 2)
    began = time.perf_counter()
    with folkmoot.sync.open(f"shared://{data}") as cluster:
        cluster.counter("starts").add(1)
        return killed_s, time.perf_counter() - began


def script_s(data: Path, run: int) -> float:
    began = time.perf_counter()
    subprocess.run([sys.executable, "-c", SCRIPT, f"shared://{data}", str(run)], check=True)
    return time.perf_counter() - began


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", type=int, default=9)
    parser.add_argument("--scripts", type=int, default=300)
    options = parser.parse_args()
    with tempfile.TemporaryDirectory() as temporary:
        place = Path(temporary)
        # The number of locks varies, so that the kills fall all over a compaction's cycle.
        rounds = [
            (start_s(place / "used", 2400 + 170 * number), start_s(place / f"new {number}"))
            for number in range(options.rounds)
        ]
        for column, end in enumerate(("kill", "close") if rounds else ()):
            ratios = [used[column] / new[column] for used, new in rounds]
            print(f"after a {end}: {median(ratios):.2f} of a new store, at most {max(ratios):.2f}")
        times = [script_s(place / "scripts", run) for run in range(options.scripts)]
        if tenth := len(times) // 10:
            first, slowest = mean(times[:tenth]), mean(sorted(times)[-tenth:])
            print(f"slowest tenth of the scripts: {slowest / first:.2f} of the first")
            print(f"last tenth of the scripts: {mean(times[-tenth:]) / first:.2f} of the first")


if __name__ == "__main__":
    main()
