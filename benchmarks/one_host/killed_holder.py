"""The time from killing a mutex's holder on `shared://` to the grant of the next waiter.

python -m benchmarks.one_host.killed_holder [--rounds 30]

Also reports the cost of an uncontended acquisition and release. TMPDIR selects the disk.
"""

from __future__ import annotations

import argparse
import random
import statistics
import subprocess
import sys
import tempfile
import threading
import time

import folkmoot.sync

HOLDER = """
import folkmoot.sync, sys
with folkmoot.sync.open(sys.argv[1]).mutex("held"):
    print(flush=True)
    sys.stdin.read()
"""
PAIRS = 500


def kill_to_grant_s(url: str, mutex: folkmoot.sync.Mutex) -> float:
    """Start a holder, wait behind it, and kill it."""
    command = [sys.executable, "-c", HOLDER, url]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as holder:
        assert holder.stdout is not None
        holder.stdout.readline()
        killed_at: list[float] = []

        def kill() -> None:
            killed_at.append(time.perf_counter())
            holder.kill()

        threading.Timer(random.uniform(0.1, 0.2), kill).start()
        with mutex:
            return time.perf_counter() - killed_at[0]


def main() -> None:
    """Run the rounds and print the figures."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", type=int, default=30)
    rounds = parser.parse_args().rounds
    with tempfile.TemporaryDirectory() as directory:
        url = f"shared://{directory}/data"
        with folkmoot.sync.open(url) as cluster:
            mutex = cluster.mutex("held")
            mutex.locked()
            times_ms = [1000 * kill_to_grant_s(url, mutex) for _ in range(rounds)]
            began = time.perf_counter()
            for _ in range(PAIRS):
                with mutex:
                    pass
            pair_ms = 1000 * (time.perf_counter() - began) / PAIRS
    median_ms = statistics.median(times_ms)
    print(f"kill to grant: median {median_ms:.0f} ms, maximum {max(times_ms):.0f} ms")
    print(f"acquire and release: {pair_ms:.2f} ms")


if __name__ == "__main__":
    main()
