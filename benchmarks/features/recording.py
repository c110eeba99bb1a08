"""`python -m benchmarks.features.recording`: what it costs to record a history, and to check it.

Two clients of the same three servers take turns; one of them records.
"""

from __future__ import annotations

import asyncio
import os
import statistics
import time
from typing import Any

import folkmoot
from benchmarks.harness.workloads import VALUE, drive, key_of
from folkmoot.cli.local.processes import LocalCluster, local_cluster
from folkmoot.history.checking import check
from folkmoot.history.reading import read

ROUNDS = 8


async def writes(data: folkmoot.Map[Any], writers: int) -> int:
    async def write(worker: int, number: int) -> None:
        await data.set(key_of(worker, number), VALUE)

    return len(await drive(write, writers, 0.5))


async def measure(servers: LocalCluster) -> None:
    await servers.wait_ready(30)
    path = servers.directory / "history.ndjson"
    print("| figure | measured |\n|---|--:|")
    async with folkmoot.open(servers.url) as plain:
        os.environ["FOLKMOOT_HISTORY"] = str(path)
        async with folkmoot.open(servers.url) as recorded:
            for writers in (1, 64):
                ratios = [
                    await writes(recorded.map("a"), writers) / await writes(plain.map("b"), writers)
                    for _ in range(ROUNDS)
                ]
                low, middle, high = statistics.quantiles(ratios)
                what = f"rate of writes while recording, {writers} at a time (quartiles)"
                print(f"| {what} | {middle:.2f} ({low:.2f} to {high:.2f}) |")
    began = time.process_time()
    tally = check(read([path])).tallies["map"]
    print(f"| bytes for each write | {path.stat().st_size / tally.calls:.0f} |")
    seconds = time.process_time() - began
    print(
        f"| seconds to find {tally.calls:,} writes {tally.verdict.name.lower()} | {seconds:.1f} |"
    )


if __name__ == "__main__":
    with local_cluster(port=0) as cluster:
        cluster.start()
        asyncio.run(measure(cluster))
