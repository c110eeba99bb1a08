"""Empty jobs with one blocking worker on shared://, beside Redis streams and RQ (Linux only).

Each turn fills a queue, and then times the worker from the start of its first job to that of its
last. Redis syncs every write. The stream's consumer reads and acknowledges one job at a time,
without pipelining. RQ uses `SimpleWorker`, which does not fork. TMPDIR selects the disk.

In the second row, a caller adds one job at a time and waits for its result. The worker is another
process, and RQ's caller blocks on the result's stream, without polling.
"""

from __future__ import annotations

import argparse
import multiprocessing
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from functools import partial
from importlib import metadata
from typing import Any

import folkmoot.sync
from benchmarks.harness import redis_server, report
from benchmarks.harness.redis_server import SYNCED
from benchmarks.one_host.rounds import missing, version

Turn = Callable[[int], None]
"""Adds so many jobs, and runs them."""

KEEP_S, WAIT_S = 60, 30

_starts: list[float] = []


def job(_: object) -> None:
    _starts.append(time.perf_counter())


def with_folkmoot(cluster: folkmoot.sync.Cluster, count: int) -> None:
    queue = cluster.queue("jobs", int)
    for number in range(count):
        queue.put(number)
    with queue.worker(lambda task: job(task.value)) as worker:
        while len(_starts) < count:
            worker.wait(timeout=0.1)


def with_stream(store: Any, count: int) -> None:
    store.delete("jobs")
    store.xgroup_create("jobs", "workers", mkstream=True)
    numbers = [store.xadd("jobs", {"value": number}) for number in range(count)]
    for number in numbers:
        job(store.xreadgroup("workers", "one", {"jobs": ">"}, count=1))
        if store.xack("jobs", "workers", number) != 1:
            raise RuntimeError(f"Redis did not deliver job {number}")


def work_with_rq(store: Any, name: str, *, burst: bool) -> None:
    import rq

    class Worker(rq.SimpleWorker):
        def subscribe(self) -> None:
            """Start no thread for remote commands, because stopping it can take a minute."""

    Worker([name], connection=store).work(burst=burst, logging_level="WARNING")


def with_rq(store: Any, count: int) -> None:
    import rq

    queue = rq.Queue(connection=store)
    for number in range(count):
        queue.enqueue(f"{__name__}.job", number, result_ttl=0)
    work_with_rq(store, queue.name, burst=True)


def serve_folkmoot(folder: str) -> None:
    with folkmoot.sync.open(f"shared://{folder}/data") as cluster:
        cluster.queue("calls", int).worker(lambda task: -task.value).wait()


def serve_rq(folder: str) -> None:
    work_with_rq(redis_server.connect(folder, SYNCED), "calls", burst=False)


@contextmanager
def worker_process(serve: Callable[[str], None], folder: str) -> Iterator[None]:
    process = multiprocessing.get_context("spawn").Process(target=serve, args=(folder,))
    process.start()
    try:
        yield
    finally:
        process.kill()
        process.join()


def call_folkmoot(queue: folkmoot.sync.Queue[int], number: int) -> object:
    return queue.result(queue.put(number, keep_result=KEEP_S), timeout=WAIT_S)


def call_rq(queue: Any, number: int) -> object:
    sent = queue.enqueue("operator.neg", number, result_ttl=KEEP_S)
    return sent.latest_result(timeout=WAIT_S).return_value


def round_trips(call: Callable[[int], object], count: int) -> None:
    for number in range(count):
        if (result := call(number)) != -number:
            raise RuntimeError(f"job {number} returned {result!r}")
        job(result)


def rate(turn: Turn, count: int) -> float:
    _starts.clear()
    turn(count)
    if len(_starts) != count:
        raise RuntimeError(f"{len(_starts)} of {count} jobs were run")
    return (count - 1) / (_starts[-1] - _starts[0])


def compare(title: str, turns: dict[str, Turn], count: int, repeats: int) -> None:
    rates: dict[str, list[float]] = {name: [] for name in turns}
    for turn in turns.values():
        rate(turn, count)  # the warm-up
    for repeat in range(repeats):
        for name in reversed(turns) if repeat % 2 else turns:
            rates[name].append(rate(turns[name], count))
    ours = rates.pop("Folkmoot")
    print(report.peer_lines(title, ours, rates))


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m benchmarks.one_host.jobs", description=__doc__)
    parser.add_argument("--jobs", type=int, default=300, help="jobs in a turn (default: 300)")
    parser.add_argument("--repeats", type=int, default=9, help="number of rounds (default: 9)")
    arguments = parser.parse_args()
    if arguments.jobs < 2 or arguments.repeats < 1:
        parser.error("--jobs must be at least 2, and --repeats at least 1")
    if reason := missing("redis"):
        parser.error(reason)
    with (
        tempfile.TemporaryDirectory(prefix="folkmoot-bench-") as folder,
        redis_server.running(folder, SYNCED) as store,
        folkmoot.sync.open(f"shared://{folder}/data") as cluster,
        ExitStack() as workers,
    ):
        turns: dict[str, Turn] = {"Folkmoot": partial(with_folkmoot, cluster)}
        turns[f"Redis streams, {version('redis')}"] = partial(with_stream, store)
        calls: dict[str, Callable[[int], object]] = {}
        if reason := missing("rq"):
            print(f"skipping RQ, and the jobs with results: {reason}", file=sys.stderr)
        else:
            import rq

            name = f"RQ {metadata.version('rq')}"
            turns[name] = partial(with_rq, store)
            calls["Folkmoot"] = partial(call_folkmoot, cluster.queue("calls", int))
            calls[name] = partial(call_rq, rq.Queue("calls", connection=store))
        print(report.PEERS_HEADER)
        compare("Jobs per second", turns, arguments.jobs, arguments.repeats)
        if calls:
            for serve in serve_folkmoot, serve_rq:
                workers.enter_context(worker_process(serve, folder))
            turns = {name: partial(round_trips, call) for name, call in calls.items()}
            compare("Jobs with results per second", turns, arguments.jobs, arguments.repeats)


if __name__ == "__main__":
    main()
