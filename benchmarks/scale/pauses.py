"""The longest turn in the life of one large collection.

Run it with `python -m benchmarks.scale.pauses KIND SIZE`.
It runs the replicated state alone, with a server's memory upkeep, and reports CPU time. A turn
applies 500 items or serializes one slice of a snapshot.
"""

from __future__ import annotations

import argparse
import time
from collections.abc import Callable, Iterable, Iterator

from benchmarks.scale.sizes import Operation, State
from folkmoot.core.snapshot.compaction_policy import SLICE_BYTES
from folkmoot.core.util import disposal
from folkmoot.server import garbage_collector
from folkmoot.server.memory_upkeep import MemoryUpkeep

BATCH = 500
SNAPSHOT_EVERY = 100_000
VALUE = b"v" * 20
TTL_MS = 10**7
MAP = ["x", "map", 1, {}]
QUEUE = ["x", "queue", 1, {"size": 10**6}]
TOPIC = ["x", "topic", 1, {"count": 10**6, "bytes": 1 << 30}]

ADD: dict[str, Callable[[list[str]], list[Operation]]] = {
    "map": lambda keys: [[MAP, "set_many", [dict.fromkeys(keys, VALUE)]]],
    "expiring": lambda keys: [[MAP, "set_many", [dict.fromkeys(keys, VALUE), TTL_MS]]],
    "queue": lambda keys: [[QUEUE, "put", [VALUE, 0, 0, key[:-1]]] for key in keys],
    "topic": lambda keys: [[TOPIC, "publish", [VALUE]] for _ in keys],
    "resources": lambda keys: [[[key, "counter", 1, {}], "add", [1]] for key in keys],
}


def grow(state: State, kind: str, size: int) -> Iterator[object]:
    for first in range(0, size, BATCH):
        if first % SNAPSHOT_EVERY == 0:
            state.session = state.open()  # one session cannot open all resources
            freeze = state.multiplexer.freeze()
            while not freeze.step(SLICE_BYTES):
                yield None
            freeze.result()
        yield state.do(ADD[kind]([f"key/{n:011}" for n in range(first, first + BATCH)]))


def expire(state: State) -> Iterator[object]:
    state._time += TTL_MS
    for _ in range(10):
        yield state.open()


def remove(state: State) -> Iterator[object]:
    if (found := state.multiplexer.directory.named("x")) is not None:
        operation = [MAP, "clear", []] if found.type_name == "map" else [0, "delete", [found.id]]
        del found
        yield state.do([operation])


def measure(title: str, state: State, turns: Iterable[object]) -> None:
    upkeep, rest = MemoryUpkeep(state.multiplexer), iter(turns)
    times = [time.process_time()]
    while next(rest, rest) is not rest or upkeep.is_busy:
        upkeep.run(state.multiplexer, 0)
        times.append(time.process_time())
    longest = max(map(float.__sub__, times[1:], times), default=0)
    print(f"{title}: longest turn {longest * 1000:.0f} ms, total {times[-1] - times[0]:.1f} s")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("kind", choices=ADD)
    parser.add_argument("size", type=int)
    options, state = parser.parse_args(), State()
    garbage_collector.collect_rarely()
    garbage_collector.set_aside()
    with disposal.in_steps():
        measure("grow", state, grow(state, options.kind, options.size))
        if options.kind == "expiring":
            measure("expire", state, expire(state))
        measure("clear or delete", state, remove(state))


if __name__ == "__main__":
    main()
