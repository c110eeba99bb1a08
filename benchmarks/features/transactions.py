"""A transaction over three maps beside a single write.

Run it with `python -m benchmarks.features.transactions`.
Three servers with fsync on, in processes of their own. Both take turns, as absolute figures move
with the machine; the last line of each workload has the ratio of the medians. The third in turn is
the most that a transaction could reach: its three writes under way at once, and no transaction.
"""

from __future__ import annotations

import argparse
import statistics

import anyio

import folkmoot
from benchmarks.harness.workloads import VALUE, drive, key_of
from folkmoot.cli.local.processes import local_cluster

WRITERS = {"W1": 1, "W2": 64}


async def measure(url: str, seconds: float, repeats: int) -> None:
    """Run both in turns, and print rates."""
    async with folkmoot.open(url) as cluster:
        maps = [cluster.map(name) for name in ("stock", "orders", "mails")]

        async def write(worker: int, number: int) -> None:
            await maps[0].set(key_of(worker, number), VALUE)

        async def transact(worker: int, number: int) -> None:
            async with cluster.transaction() as t:
                for one in maps:
                    t.do(one.set, key_of(worker, number), VALUE)

        async def write_apart(worker: int, number: int) -> None:
            await maps[worker % 3].set(key_of(worker // 3, number), VALUE)

        for name, writers in WRITERS.items():
            kinds = (write, 1), (transact, 1), (write_apart, 3)
            rates = [
                [len(await drive(one, writers * by, seconds)) / by / seconds for one, by in kinds]
                for _ in range(repeats)
            ]
            single, several, apart = map(statistics.median, zip(*rates, strict=True))
            print(
                f"{name}: {single:,.0f} writes/s, {several:,.0f} transactions/s of three: "
                f"{several / single:.2f} of the rate, {single / several:.2f} times the time "
                f"(three writes without one: {apart / single:.2f} of the rate)"
            )


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seconds", type=float, default=3.0)
    parser.add_argument("--repeats", type=int, default=3)
    asked = parser.parse_args()
    with local_cluster(nodes=3, port=0) as servers:
        servers.start()
        anyio.run(servers.wait_ready, 20)
        anyio.run(measure, servers.url, asked.seconds, asked.repeats)
        anyio.run(servers.stop)


if __name__ == "__main__":
    main()
