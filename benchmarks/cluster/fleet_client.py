"""Folkmoot's side of `benchmarks/cluster/fleet.py`: idle workers that hold one lock each.

Usage: `python -m benchmarks.cluster.fleet_client ADDRESSES hold COUNT TIMEOUT_S FIRST_NUMBER`. It
prints a report as JSON once all locks are held, and another for each line of input. etcd's side, in
etcd_client/, follows the same protocol.
"""

from __future__ import annotations

import json
import select
import sys
import time
from collections import Counter
from functools import partial

from benchmarks.harness.herd import Call, Herd
from folkmoot.core.config import ClientConfig
from folkmoot.core.session.pipeline import Command

JOINS_PER_S = 1000
TLS_JOINS_PER_S = 200


def hold_locks(herd: Herd, count: int, first: int = 0) -> None:
    """Start clients at a steady rate, and run them until each has acquired its lock."""
    outcomes = Counter[str]()

    def join(number: int) -> None:
        client = herd.add()
        client.core.set_holding(True)
        lock = client.core.targets.make(f"lock/{number}", "lock", 1, {})
        acquire = Command(lock, "acquire", (1, None))
        client.issue(Call(lock, acquire, lambda outcome: outcomes.update([outcome])))

    rate, began = TLS_JOINS_PER_S if herd.credentials else JOINS_PER_S, time.monotonic()
    for number in range(count):
        herd.call_at(began + number / rate, partial(join, first + number))
    herd.until(lambda: outcomes.total() == count, count / rate + 30)
    if outcomes["answered"] < count:
        raise RuntimeError(f"only {outcomes['answered']} of {count} clients acquired their lock")


def main(addresses: str, _: str, count: str, timeout_s: str, first: str) -> None:
    config = ClientConfig(session_timeout_s=float(timeout_s))
    with Herd(addresses.split(","), config) as herd:
        hold_locks(herd, int(count), int(first))
        while True:
            report = {"lost": herd.lost.total(), "silence_s": round(herd.silence_s, 2)}
            print(json.dumps(report), flush=True)
            herd.silence_s = 0.0
            herd.until(lambda: select.select([sys.stdin], [], [], 0)[0])
            if not sys.stdin.readline():
                return


if __name__ == "__main__":
    main(*sys.argv[1:])
