"""A service of the `shared://` tests: it holds a lock and a mutex, counts, and runs jobs.

It appends what it does to the file `events`, next to the store, and exits on any error.
"""

import os
import signal
import sys
import time
import traceback
from pathlib import Path

import folkmoot.sync

NAME = Path(__file__).stem
EVENTS = Path(os.environ["FOLKMOOT_URL"].removeprefix("shared://")).with_name("events")


def record(text):
    with EVENTS.open("a") as file:
        file.write(f"{NAME} {text}\n")


def work(job):
    record(f"begin {job.value}")
    for step in range(20):
        cluster.map("progress").set(NAME, step, fence=job)
        time.sleep(0.1)
    record(f"end {job.value}")


signal.signal(signal.SIGTERM, lambda *_: sys.exit())
sys.excepthook = lambda *error: record("".join(traceback.format_exception(*error)))
with folkmoot.sync.open() as cluster:
    jobs, counter = cluster.queue("jobs", str), cluster.counter(f"{NAME}/count")
    with cluster.mutex(f"{NAME}/mutex"), cluster.lock(NAME) as held, jobs.worker(work, ttl=60):
        record("started")
        count, pause_s = counter.get(), 0.0
        while True:
            began = time.monotonic()
            count += 1
            assert counter.add() == count, "a write was lost or repeated"
            jobs.put(f"{NAME}-{count}")
            held.check()
            pause_s = max(pause_s, time.monotonic() - began)
            record(f"count {count} pause {pause_s:.1f}")
            time.sleep(0.25)
