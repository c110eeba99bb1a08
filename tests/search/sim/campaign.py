"""Run many seeds in parallel and sum up the results. A failing seed does not stop the others."""

from __future__ import annotations

import gc
import os
import signal
import time
from collections import Counter, deque
from collections.abc import Iterable, Iterator
from concurrent.futures import Future, ProcessPoolExecutor
from contextlib import AbstractContextManager, nullcontext
from multiprocessing import get_context
from typing import NoReturn

import attrs

from tests.search.planted import planted
from tests.search.sim.options import Options
from tests.search.sim.simulation import Failure, Outcome, simulate
from tests.search.sim.trace import APPLIED, REFUSED_CLIENT, SLOW_SERVER, SOMETIMES
from tests.support.processes import run_python

LONG_RUN = 300
"""A campaign of at least this many seeds fails if a coverage counter in `SOMETIMES` stays at zero,
unless `--with` has selected one variant.
"""
SAMPLE_MIN = 20
"""A campaign of at least this many seeds fails if an availability check reached a verdict in fewer
than half of the runs. One-host runs are not counted.
"""
REPEAT_EACH = 100
"""Seeds divisible by this are rerun under another PYTHONHASHSEED, to check determinism. Runs that
fail or have a planted bug are not rerun.
"""
CPU_S_MAX = 300
"""A run that uses more CPU seconds is assumed to loop forever. A typical run takes one or two."""
_AHEAD = 4
"""Runs queued for each process, so that no process idles while the parent waits for a long run."""
_SHOWN = ("elections", "crashes", "partitions", "entries committed", "snapshots installed")
_RATED = ("elections", "crashes", "entries committed")
"""Counters reported per CPU second. Unlike seeds per second, they do not reward shorter runs."""
_CLUSTER_ROWS = (
    "partitions",
    "entries committed",
    "snapshots installed",
    SLOW_SERVER,
    REFUSED_CLIENT,
    *APPLIED,
)
"""Rows that one-host runs do not count."""


@attrs.define
class Result:
    options: Options
    outcome: Outcome | None = None
    problem: str = ""
    was_repeated: bool = False
    cpu_s: float = 0.0


def with_bug(name: str) -> AbstractContextManager[None]:
    """Run a block with a planted bug, if one is named."""
    return planted(name) if name else nullcontext()


def run_all(runs: Iterable[Options], jobs: int, bug: str = "") -> Iterator[Result]:
    """Yield results in input order, so that an interrupted campaign has no gaps in its seeds."""
    with ProcessPoolExecutor(jobs, get_context("spawn"), _prepare_process) as processes:
        in_flight: deque[Future[Result]] = deque()
        for options in runs:
            in_flight.append(processes.submit(_run, options, bug))
            if len(in_flight) >= _AHEAD * jobs:
                yield in_flight.popleft().result()
        yield from (one.result() for one in in_flight)


def _prepare_process() -> None:
    signal.signal(signal.SIGINT, signal.SIG_IGN)  # the parent ends the campaign
    signal.signal(signal.SIGVTALRM, _give_up)
    collect_rarely()


def collect_rarely() -> None:
    """Make automatic garbage collection rare, because most objects live for a whole run.

    The caller should call `gc.collect()` between runs.
    """
    gc.freeze()
    gc.set_threshold(500_000)


def _give_up(*_: object) -> NoReturn:
    raise TimeoutError(f"the run has not ended after {CPU_S_MAX} s of CPU time")


def _run(options: Options, bug: str) -> Result:
    result, begun = Result(options), time.process_time()
    signal.setitimer(signal.ITIMER_VIRTUAL, CPU_S_MAX)
    try:
        with with_bug(bug):
            result.outcome = simulate(options, tail=1)
    except Failure as failure:
        result.problem = failure.what
    if result.outcome is not None and not bug and options.seed % REPEAT_EACH == 0:
        result.was_repeated, result.problem = True, repeat(result.outcome)
    gc.collect()
    result.cpu_s = time.process_time() - begun
    return result


def repeat(outcome: Outcome) -> str:
    """Rerun under another hash seed. Return an error text if the trace differs, and "" if not."""
    hash_seed = str((outcome.options.seed + 1) % (1 << 32))
    words = ["-m", "tests.search.sim", "--shrink=0", "--options", outcome.options.describe()]
    again = run_python(*words, env={**os.environ, "PYTHONHASHSEED": hash_seed}, timeout=None)
    return (
        "" if outcome.digest in again.stdout else f"another trace with PYTHONHASHSEED={hash_seed}"
    )


@attrs.define
class Tally:
    """The sum of many results."""

    first: int
    seeds: int = 0
    clusters: int = 0
    """The number of seeds with availability checks, which is all but the one-host runs."""
    repeated: int = 0
    events: int = 0
    simulated_s: float = 0.0
    cpu_s: float = 0.0
    counts: Counter[str] = attrs.field(factory=Counter)
    applied: Counter[str] = attrs.field(factory=Counter)
    """For each availability check in `APPLIED`, the number of passing runs that exercised it."""
    failed: list[Result] = attrs.field(factory=list)

    def add(self, result: Result) -> None:
        self.seeds += 1
        self.clusters += not result.options.one_host
        self.repeated += result.was_repeated
        self.cpu_s += result.cpu_s
        if result.problem:
            self.failed.append(result)
        if result.outcome is not None:
            self.events += result.outcome.events
            self.simulated_s += result.outcome.simulated_s
            self.counts.update(result.outcome.counts)
            self.applied.update(name for name in APPLIED if result.outcome.counts[name])

    @property
    def rarely_applied(self) -> list[str]:
        """The availability checks that reached a verdict in under half of the cluster runs.

        The list is empty if fewer than `SAMPLE_MIN` seeds have run.
        """
        rare = [name for name in APPLIED if 2 * self.applied[name] < self.clusters]
        return rare if self.seeds >= SAMPLE_MIN else []

    @property
    def never(self) -> list[str]:
        """The counters in `SOMETIMES` that no seed has hit."""
        return [name for name in SOMETIMES if not self.counts[name]]

    def table(self, elapsed_s: float, jobs: int) -> str:
        """The summary, in Markdown."""
        rows = {
            "seeds": (
                f"{self.seeds:,}, from {self.first} (next: `--first {self.first + self.seeds}`)"
            ),
            "failed": f"{len(self.failed)}",
            "repeated under another hash seed": f"{self.repeated}",
            "simulated": f"{self.simulated_s / 3600:.2f} cluster-hours, {self.events:,} events",
            **{name: f"{self.counts[name]:,}" for name in _SHOWN},
            '"sometimes" counters hit': f"{len(SOMETIMES) - len(self.never)} of {len(SOMETIMES)}",
            **{name: f"in {self.applied[name]:,} of {self.seeds:,} seeds" for name in APPLIED},
            SLOW_SERVER: f"{self.counts[SLOW_SERVER]:,} times",
            REFUSED_CLIENT: f"{self.counts[REFUSED_CLIENT]:,} times",
            "seeds a second": f"{self.seeds / elapsed_s:.2f} with `--jobs {jobs}`",
            "CPU time a seed": f"{self.cpu_s / max(self.seeds, 1):.2f} s",
            "for each CPU second": ", ".join(
                f"{self.counts[name] / (self.cpu_s or 1):,.1f} {name}" for name in _RATED
            ),
        }
        if not self.clusters:
            rows = {name: value for name, value in rows.items() if name not in _CLUSTER_ROWS}
        lines = [f"| {name} | {value} |" for name, value in rows.items()]
        return "\n".join(["| simulation | |", "|---|---|", *lines])
