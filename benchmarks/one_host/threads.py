"""What a call of `folkmoot.sync` costs over the asynchronous one.

Run it with `python -m benchmarks.one_host.threads`.
Both add to the same counter in turns, so that whatever else the machine does hits both alike. The
third in turn is the least that any design with an event loop in another thread can cost on this
machine: the same operation, handed over and back by two bare locks.
"""

from __future__ import annotations

import argparse
import statistics
import threading
import time
from collections.abc import Callable

import folkmoot.sync
from folkmoot.sync.runtime import thread


def median_of(call: Callable[[], object]) -> float:
    """Return the seconds that a call takes."""
    took = []
    for _ in range(300):
        begun = time.perf_counter()
        call()
        took.append(time.perf_counter() - begun)
    return statistics.median(took)


def main() -> None:
    parser = argparse.ArgumentParser(
        prog="python -m benchmarks.one_host.threads", description=__doc__
    )
    parser.add_argument("--url", default="memory://", help="the cluster (default: memory://)")
    parser.add_argument("--rounds", type=int, default=30, help="of 300 calls each (default: 30)")
    options = parser.parse_args()
    clock = time.perf_counter

    with folkmoot.sync.open(options.url) as cluster:
        counter = cluster.counter("calls")
        counter.add(1)
        asynchronous = counter._async

        async def from_a_task() -> float:
            took = []
            for _ in range(300):
                begun = clock()
                await asynchronous.add(1)
                took.append(clock() - begun)
            return statistics.median(took)

        def by_bare_locks() -> float:
            asked, answered = threading.Lock(), threading.Lock()
            asked.acquire()
            answered.acquire()

            async def serve() -> None:
                for _ in range(300):
                    asked.acquire()
                    await asynchronous.add(1)
                    answered.release()

            def ask() -> None:
                asked.release()
                answered.acquire()

            thread.run_later(serve)
            return median_of(ask)

        rounds = [
            (thread.run(from_a_task), median_of(lambda: counter.add(1)), by_bare_locks())
            for _ in range(options.rounds)
        ]
    task_us = 1e6 * statistics.median(task for task, _, _ in rounds)
    more_us = 1e6 * statistics.median(other - task for task, other, _ in rounds)
    least_us = 1e6 * statistics.median(bare - task for task, _, bare in rounds)
    print(f"from a task {task_us:.0f} us; from a thread {more_us:.0f} us more, ", end="")
    print(f"of which two bare switches of threads take {least_us:.0f}")


if __name__ == "__main__":
    main()
