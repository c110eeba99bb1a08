"""Folkmoot's side of `benchmarks/cluster/fleet.py`: idle workers that hold one lock each.

Usage: `python -m benchmarks.cluster.fleet_client ADDRESSES hold COUNT TIMEOUT_S FIRST_NUMBER RATE`.
It prints a report as JSON once all locks are held, and another for each line of input. It uses TLS
if FOLKMOOT_TLS_DIRECTORY is set. etcd's side, in etcd_client/, follows the same protocol. With
`burst` instead of `hold`, which only this side has, the workers do not pace each other.
"""

from __future__ import annotations

import json
import os
import select
import sys
import time
from functools import partial

from benchmarks.harness.herd import Call, Client, Herd
from folkmoot.client.session.pipeline import Command
from folkmoot.core.config import ClientConfig, TlsConfig

JOINS_PER_S = 1000
TLS_JOINS_PER_S = 200


def hold_locks(herd: Herd, count: int, first: int = 0, rate: int = 0) -> None:
    """Start `rate` clients a second, and run them until each has acquired its lock."""
    holders = set()

    def acquire(client: Client, number: int) -> None:
        def on_done(outcome: str) -> None:
            if outcome == "answered":
                holders.add(number)
            else:  # its session was lost, which the herd has counted
                herd.call_at(time.monotonic(), partial(acquire, client, number))

        client.core.set_holding(True)
        lock = client.core.targets.make(f"lock/{number}", "lock", 1, {})
        client.issue(Call(lock, Command(lock, "acquire", (1, None)), on_done))

    def join(number: int) -> None:
        acquire(herd.add(), number)

    rate, began = rate or (TLS_JOINS_PER_S if herd.credentials else JOINS_PER_S), time.monotonic()
    for number in range(count):
        herd.call_at(began + number / rate, partial(join, first + number))
    herd.until(lambda: len(holders) == count, count / rate + 90)


def _lacks_standby(client: Client) -> bool:
    connector = client.core.connector
    if connector.current is None or not client.core.bound:
        return True
    return connector.standby.peer is None and connector.addresses.needs_standby(connector.current)


def main(addresses: str, mode: str, count: str, timeout_s: str, first: str, rate: str) -> None:
    tls = TlsConfig(directory=os.environ.get("FOLKMOOT_TLS_DIRECTORY", ""))
    config = ClientConfig(session_timeout_s=float(timeout_s), tls=tls)
    with Herd(addresses.split(","), config, is_paced=mode == "hold") as herd:
        hold_locks(herd, int(count), int(first), int(rate))
        while True:
            report = {"lost": herd.lost.total(), "silence_s": round(herd.silence_s, 2)}
            report |= {"unsettled": sum(map(_lacks_standby, herd.clients)), **herd.purposes}
            print(json.dumps(report), flush=True)
            herd.silence_s = 0.0
            herd.until(lambda: select.select([sys.stdin], [], [], 0)[0])
            if not sys.stdin.readline():
                return


if __name__ == "__main__":
    main(*sys.argv[1:])
