"""Compare reads of a local view with reads of a dict: `python -m benchmarks.features.views`."""

from __future__ import annotations

import time
import timeit
from dataclasses import dataclass
from typing import Any

import folkmoot.sync

READS = 10_000
ROUNDS = 40


@dataclass(frozen=True)
class Flag:
    """An immutable typed value."""

    on: bool


VALUES: dict[str, Any] = {
    "bool": True,
    "frozen": Flag(on=True),
    "flat": {"on": True},
    "nested": {"on": [1]},
}


def measure(statement: str, *subjects: object) -> list[float]:
    """Return each subject's best CPU time per read in nanoseconds, from alternating rounds."""
    timers = [
        timeit.Timer(f"{statement};" * 10, "m = subject", time.thread_time, {"subject": subject})
        for subject in subjects
    ]
    rounds = [[timer.timeit(READS // 10) for timer in timers] for _ in range(ROUNDS)]
    return [min(times) / READS * 1e9 for times in zip(*rounds, strict=True)]


def main() -> None:
    """Print one line for each kind of value and read."""
    with folkmoot.sync.open("memory://") as cluster:
        for name, value in VALUES.items():
            plain = {f"key-{number}": value for number in range(1000)}
            table = cluster.map(name, type(value)) if isinstance(value, Flag) else cluster.map(name)
            table.set_many(plain)
            with table.cached() as view:
                for statement in ("m['key-7']", "m.get('key-7')", "m.get('none')", "'key-7' in m"):
                    base, ours = measure(statement, plain, view)
                    print(f"{name:6} {statement:15} {ours:6.0f} ns {ours / base:6.1f}x a dict")


if __name__ == "__main__":
    main()
