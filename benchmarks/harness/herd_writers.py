"""Write load from a herd, for the overload trials of `benchmarks/cluster/load.py`."""

from __future__ import annotations

import itertools
import math
import time
from collections import Counter
from collections.abc import Callable
from functools import partial

from benchmarks.harness.herd import Call, Herd
from folkmoot.client.session.pipeline import Command

VALUES = {f"k{number}": b"v" * 20 for number in range(200)}
"""Many keys in each write, so that the servers reach their limit long before the clients."""
TIMEOUT_S = 10.0
SLOW_S = 0.5
CONCURRENCY = 64


class Writers:
    """Clients that write to one map in turn."""

    def __init__(self, herd: Herd, count: int) -> None:
        self.outcomes = Counter[str]()
        """The number of writes that were "offered", and of each outcome of a `Call`."""
        self.last_slow = 0.0
        """The start of the latest write that took longer than SLOW_S."""
        self._herd, self._pending = herd, 0
        clients = [herd.add() for _ in range(count)]
        maps = [client.core.targets.make("data", "map", 1, {}) for client in clients]
        self._turns = itertools.cycle(zip(clients, maps, strict=True))
        self._encoded = Command(maps[0], "set_many", (VALUES,))
        herd.until(lambda: herd.connected == count, 60)
        herd.run(1.0)  # the clients move to the leader

    def capacity(self, seconds: float) -> float:
        """Return the writes per second with CONCURRENCY of them in flight."""
        end = time.monotonic() + seconds

        def repeat() -> None:
            if (now := time.monotonic()) < end:
                self._write(now, repeat)

        for _ in range(CONCURRENCY):
            repeat()
        self._herd.run(seconds)
        rate = self.outcomes["answered"] / seconds
        self.finish()
        self.outcomes.clear()
        return rate

    def offer(self, rate: float, seconds: float, each_second: Callable[[], None]) -> None:
        """Start writes at a fixed rate, however slowly they are answered."""
        began, count = time.monotonic(), round(rate * seconds)

        def start(number: int) -> None:
            self._write(began + number / rate)
            if number + 1 < count:
                self._herd.call_at(began + (number + 1) / rate, partial(start, number + 1))

        start(0)
        for second in range(math.ceil(seconds)):
            self._herd.call_at(began + second, each_second)
        self._herd.run(seconds)

    def finish(self) -> None:
        """Wait for the outcome of every write."""
        self._herd.until(lambda: not self._pending)

    def _write(self, due: float, then: Callable[[], None] | None = None) -> None:
        def on_done(outcome: str) -> None:
            self._pending -= 1
            self.outcomes[outcome] += 1
            if time.monotonic() - due > SLOW_S:
                self.last_slow = max(self.last_slow, due)
            if then is not None:
                then()

        client, target = next(self._turns)
        self._pending += 1
        self.outcomes["offered"] += 1
        client.issue(Call(target, self._encoded, on_done), TIMEOUT_S)
