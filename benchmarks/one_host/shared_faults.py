"""Kill and pause the workers and the server of a shared directory, then check the history.

python -m benchmarks.one_host.shared_faults [--seconds 600] [--seed 1]

A failed run keeps its directory and history.
"""

from __future__ import annotations

import argparse
import multiprocessing
import os
import random
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from collections import Counter
from contextlib import suppress
from multiprocessing.process import BaseProcess
from pathlib import Path

import anyio

import folkmoot.sync
from benchmarks.harness.report import print_counts
from folkmoot.core.errors import PASSING
from folkmoot.shared.control import query
from folkmoot.shared.layout import Layout

WORKERS = 8
EXPECTED = (*PASSING, folkmoot.GrantLost, folkmoot.LockTimeout, folkmoot.Fenced)
FAULTS = {
    "kill worker": 4,
    "pause worker": 3,
    "kill server": 3,
    "pause server": 2,
    "pause worker and kill server": 2,
    "kill all workers": 1,
    "kill everything": 1,
}


def work(place: Path) -> None:
    """Increment a counter, and a map entry under a lock. Log each acknowledged value."""
    os.environ["FOLKMOOT_HISTORY"] = str(place / "history.ndjson")
    with (place / "acknowledged").open("a", buffering=1) as log:
        while True:
            with folkmoot.sync.open(f"shared://{place}/data") as cluster:
                for _ in range(random.randint(1, 200)):
                    time.sleep(random.uniform(0, 0.4))
                    with suppress(*EXPECTED):
                        log.write(f"counter {cluster.counter('counter').add(1)}\n")
                        with cluster.lock("lock").hold(timeout=2) as held:
                            value = cluster.map("map").get("n", 0) + 1
                            time.sleep(0.03)
                            cluster.map("map").set("n", value, fence=held)
                            log.write(f"map {value}\n")


class Run:
    def __init__(self, place: Path, seed: int) -> None:
        self.place, self.random = place, random.Random(seed)
        self.layout = Layout(str(place / "data"))
        self.workers = [self.start_worker() for _ in range(WORKERS)]

    def start_worker(self) -> BaseProcess:
        worker = multiprocessing.get_context("fork").Process(target=work, args=(self.place,))
        worker.start()
        return worker

    def server_pid(self) -> int:
        for _ in range(300):
            if server := anyio.run(query, self.layout):
                return server.pid
            time.sleep(0.1)
        raise AssertionError("no server for 30 s")

    def kill_workers(self, victims: list[BaseProcess]) -> None:
        for worker in victims:
            worker.kill()
        for worker in victims:
            worker.join()
            self.workers.remove(worker)

    def inject(self, fault: str) -> None:
        assert all(worker.is_alive() for worker in self.workers), "a worker crashed"
        worker, server = self.random.choice(self.workers), self.server_pid()
        paused = (server if fault == "pause server" else worker.pid) if "pause" in fault else None
        if paused:
            os.kill(paused, signal.SIGSTOP)
        try:
            if fault.endswith(("kill server", "everything")):
                os.kill(server, signal.SIGKILL)
            if fault == "kill worker":
                self.kill_workers([worker])
            elif fault in ("kill all workers", "kill everything"):
                self.kill_workers(self.workers[:])
            time.sleep(self.random.uniform(0, 7 if paused else 0.3))
        finally:
            if paused:
                os.kill(paused, signal.SIGCONT)
        self.workers += [self.start_worker() for _ in range(WORKERS - len(self.workers))]

    def check_acknowledged(self) -> int:
        with folkmoot.sync.open(f"shared://{self.layout.root}") as cluster:
            final = {
                "counter": cluster.counter("counter").get(),
                "map": cluster.map("map").get("n"),
            }
        assert not self.layout.has_server(), "the server outlived its clients"
        lines = (self.place / "acknowledged").read_text().splitlines()
        assert len(lines) == len(set(lines)), "a value was acknowledged twice"
        for name, value in map(str.split, lines):
            assert int(value) <= (final[name] or 0), f"{name} lost the value {value}"
        return len(lines)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seconds", type=float, default=600)
    parser.add_argument("--seed", type=int, default=1)
    options = parser.parse_args()
    place = Path(tempfile.mkdtemp(prefix="folkmoot-shared-"))
    print("working in", place, flush=True)
    run, faults = Run(place, options.seed), Counter[str]()
    deadline = time.monotonic() + options.seconds
    try:
        while time.monotonic() < deadline:
            time.sleep(run.random.uniform(0.5, 5))
            [fault] = run.random.choices(list(FAULTS), list(FAULTS.values()))
            run.inject(fault)
            faults[fault] += 1
    finally:
        run.kill_workers(run.workers[:])
    totals = {"acknowledged increments": run.check_acknowledged(), "faults": faults.total()}
    print_counts("shared directory", totals | faults)
    subprocess.run(
        [sys.executable, "-m", "folkmoot", "check", place / "history.ndjson"], check=True
    )
    shutil.rmtree(place)


if __name__ == "__main__":
    main()
