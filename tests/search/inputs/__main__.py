"""Fuzz the decoders of foreign input, guided by coverage."""

from __future__ import annotations

import argparse
import logging
import multiprocessing
import os
import resource
import signal
import sys
import time
import traceback
from collections import Counter
from multiprocessing.connection import Connection
from pathlib import Path
from random import Random

import atheris

from tests.search.inputs.target import Target, constant_checksums, load_targets

OUTPUT = Path("build/inputs")
INPUT_BYTES_MAX = 20_000
INPUT_CPU_S = 5.0
"""For one input to instrumented code. CPU time, so that a busy machine causes no findings."""
BUSY_FACTOR = 20
"""A target that has not had its CPU time after so many times as long is taken to hang."""
PROCESS_BYTES_MAX = 1 << 30
STATEFUL_SHARES = 4
"""A target with state gets this many times the time of a plain decoder."""


class TooSlow(BaseException):
    """An input has used up its time. Not an Exception, which the product might catch."""


class Campaign:
    """The fuzzing of one target, in a process of its own: libFuzzer never returns."""

    def __init__(self, name: str, target: Target, seconds: float, report: Connection) -> None:
        self._directory = OUTPUT / name
        self._target = target
        self._seconds = seconds
        self._report = report
        self._counts: Counter[str] = Counter()
        self._shortest: dict[str, int] = {}
        """The size of the shortest input for each place that has raised."""

    def run(self) -> None:
        """Go on from the corpus that earlier runs have left."""
        from tests.search.inputs.mutator import (
            Mutator,  # imports the product, so not before `main` has
        )

        def mutate(data: bytes, size_max: int, seed: int) -> bytes:
            return Mutator(Random(seed), atheris.Mutate).mutate(data)[:size_max]

        corpus = self._directory / "corpus"
        with (self._directory / "log").open("w") as log:
            os.dup2(log.fileno(), sys.stderr.fileno())
        resource.setrlimit(resource.RLIMIT_DATA, (PROCESS_BYTES_MAX, PROCESS_BYTES_MAX))
        signal.signal(signal.SIGPROF, _interrupt)
        flags = [f"-max_len={INPUT_BYTES_MAX}", f"-artifact_prefix={self._directory}/"]
        flags.append("-mutate_depth=2")  # after five changes in a row little is well-formed
        atheris.Setup(["inputs", str(corpus), *flags], self._try, custom_mutator=mutate)
        atheris.Fuzz()

    def _try(self, data: bytes) -> None:
        self._counts["inputs"] += 1
        signal.setitimer(signal.ITIMER_PROF, INPUT_CPU_S)
        try:
            self._counts["accepted"] += self._target.check(data)
        except (Exception, TooSlow) as error:  # noqa: BLE001 - one finding must not hide the next
            self._save(data, error)
        signal.setitimer(signal.ITIMER_PROF, 0)
        if time.process_time() >= self._seconds:  # of this process, which began with the fork
            self._counts.update(
                findings=len(self._shortest), cpu_ms=time.process_time_ns() // 10**6
            )
            self._report.send(self._counts)
            os._exit(0)

    def _save(self, data: bytes, error: BaseException) -> None:
        cause = error.__cause__ or error
        place = traceback.extract_tb(cause.__traceback__ or error.__traceback__)[-1]
        name = f"{type(cause).__name__}-{Path(place.filename).stem}-{place.lineno}"
        if len(data) < self._shortest.get(name, sys.maxsize):
            self._shortest[name] = len(data)
            (self._directory / f"{name}.bin").write_bytes(data)
            story = "".join(traceback.format_exception(error))
            (self._directory / f"{name}.txt").write_text(story, errors="backslashreplace")


def _interrupt(*_: object) -> None:
    raise TooSlow(f"more than {INPUT_CPU_S} s of CPU time")


def fuzz(name: str, target: Target, seconds: float) -> Counter[str]:
    """Fuzz one target. A process that dies or hangs counts as a finding."""
    corpus = OUTPUT / name / "corpus"
    corpus.mkdir(parents=True, exist_ok=True)
    for number, seed in enumerate(target.seeds()):
        (corpus / f"seed-{number}").write_bytes(seed)
    context = multiprocessing.get_context("fork")  # instrumenting again would take long
    results, report = context.Pipe(duplex=False)
    child = context.Process(target=Campaign(name, target, seconds, report).run)
    child.start()
    child.join(BUSY_FACTOR * seconds + 60 * INPUT_CPU_S)
    child.kill()
    counts: Counter[str] = results.recv() if results.poll() else Counter(findings=1)
    counts["corpus"] = len(list(corpus.iterdir()))
    return counts


def _row(name: str, counts: Counter[str]) -> str:
    cells = [f"{counts[key]:,}" for key in ("inputs", "accepted", "corpus", "findings")]
    return f"| {name} | {counts['cpu_ms'] / 1000:.0f} | {' | '.join(cells)} |"


def main() -> int:
    """Share the time among the targets; return 1 if something was found."""
    parser = argparse.ArgumentParser(prog="python -m tests.search.inputs", description=__doc__)
    parser.add_argument("--seconds", type=float, default=300, help="of CPU time in all (300)")
    parser.add_argument("names", nargs="*", metavar="TARGET", help="default: all")
    arguments = parser.parse_args()
    logging.disable()
    with atheris.instrument_imports(include=["folkmoot", "cronsim", "h11", "tomllib"]):
        targets = load_targets()
    names = arguments.names or list(targets)
    if unknown := set(names) - set(targets):
        parser.error(f"there is no target {min(unknown)}: choose from {', '.join(targets)}")
    shares = {name: STATEFUL_SHARES if targets[name].has_state else 1 for name in names}
    share_s, begun, results = arguments.seconds / sum(shares.values()), time.monotonic(), {}
    with constant_checksums():
        for name in names:
            results[name] = fuzz(name, targets[name], share_s * shares[name])
            print(_row(name, results[name]), file=sys.stderr)
    total = sum(results.values(), Counter[str]())
    print("| target | CPU s | inputs | accepted | corpus | findings |\n|---|--:|--:|--:|--:|--:|")
    print(*(_row(*one) for one in results.items()), sep="\n")
    print(_row(f"all, in {time.monotonic() - begun:.0f} s of wall time", total))
    if total["findings"]:
        print(f"\nEach finding is in {OUTPUT}/TARGET: its input (.bin) and its traceback (.txt).")
    return int(bool(total["findings"]))


if __name__ == "__main__":
    sys.exit(main())
