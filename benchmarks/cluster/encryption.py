"""What TLS, access rules and encryption at rest cost writes.

Run it with `python -m benchmarks.cluster.encryption`.
Three clusters of three servers each, with fsync on. They take short turns, as absolute figures move
with the machine, and each ratio is the median over the rounds.
"""

from __future__ import annotations

import argparse
import os
import statistics
import subprocess
import sys
from contextlib import ExitStack
from unittest import mock

import anyio

import folkmoot
from benchmarks.features.transactions import WRITERS
from benchmarks.harness.workloads import VALUE, drive, key_of
from folkmoot.cli.local.processes import TLS_VARIABLE, LocalCluster, local_cluster

COMPARED = (("TLS", "plain"), ("TLS and rules", "TLS"), ("at rest", "plain"))


async def rate(kind: str, servers: LocalCluster, writers: int, seconds: float) -> float:
    """Return the writes a second."""
    async with folkmoot.open(servers.url, tls=servers.certificate or "") as cluster:
        users, directory = cluster.map("users"), cluster.client.directory
        if servers.certificate is not None:
            await directory.command("set_rules", "client/*", "", ["admin"], True)
            await directory.command("enforce_rules", kind == "TLS and rules")

        async def write(worker: int, number: int) -> None:
            await users.set(key_of(worker, number), VALUE)

        return len(await drive(write, writers, seconds)) / seconds


async def measure(clusters: dict[str, LocalCluster], seconds: float, repeats: int) -> None:
    """Run all in turns, forwards and backwards, and print ratios."""
    for name, writers in WRITERS.items():
        rounds = []
        for number in range(repeats):
            order = [*clusters.items()][:: -1 if number % 2 else 1]
            rounds.append({kind: await rate(kind, one, writers, seconds) for kind, one in order})
        print(f"{name}: {statistics.median(one['plain'] for one in rounds):,.0f}/s in plain text")
        for kind, base in COMPARED:
            low, middle, high = statistics.quantiles(one[kind] / one[base] for one in rounds)
            print(f"  {kind} / {base}: {middle:.2f} (quartiles {low:.2f} and {high:.2f})")


def started(stack: ExitStack, *, tls: bool = False, keyring: bool = False) -> LocalCluster:
    """Start a cluster, which ends with `stack`."""
    servers, variables = stack.enter_context(local_cluster(port=0, tls=tls)), {}
    if keyring:
        path = variables["FOLKMOOT_STORAGE_KEYRING"] = str(servers.directory / "keys")
        words = [sys.executable, "-m", "folkmoot", "keyring", "init", path]
        subprocess.run(words, check=True, capture_output=True)
    with mock.patch.dict(os.environ, variables):
        servers.start()
    anyio.run(servers.wait_ready, 20)
    os.environ.pop(TLS_VARIABLE, None)
    stack.callback(anyio.run, servers.stop)
    return servers


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seconds", type=float, default=1.0)
    parser.add_argument("--repeats", type=int, default=20)
    asked = parser.parse_args()
    with ExitStack() as stack:
        clusters = {"at rest": started(stack, keyring=True), "plain": started(stack)}
        clusters["TLS"] = clusters["TLS and rules"] = started(stack, tls=True)
        anyio.run(measure, clusters, asked.seconds, asked.repeats)


if __name__ == "__main__":
    main()
