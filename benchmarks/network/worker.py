"""A client host: `python -m benchmarks.network.worker URL TLS_DIRECTORY HOLDERS NAME`.

Each holder has its own client and lock. One more client writes 20 times a second, and renews
leases that hold a lock each. The worker prints a JSON report once all locks are held, and another
for each line of input. etcd_client/network.go follows the same protocol.
"""

from __future__ import annotations

import asyncio
import json
import logging
import random
import sys
import time
from collections import Counter
from contextlib import suppress

import folkmoot

TIMEOUT_S = folkmoot.ClientConfig().session_timeout_s
LEASES = 10
JOINS_MAX = 4
"""Clients that connect at once. They share an event loop, which more would stall."""


class Worker:
    def __init__(self, url: str, tls: str) -> None:
        self._url, self._tls = url, tls
        self._counts = Counter(locks=0, locks_lost=0, leases=0, leases_lost=0)
        self._wrote_at, self._gap_s = time.monotonic(), 0.0

    async def run(self, holders: int, name: str) -> None:
        async with folkmoot.open(self._url, tls=self._tls) as cluster, asyncio.TaskGroup() as group:
            joining = asyncio.Semaphore(JOINS_MAX)
            jobs = [
                self._write(cluster),
                *(self._hold_lock(f"{name}/lock/{n}", joining) for n in range(holders)),
                *(self._hold_lease(cluster, f"{name}/leased/{n}") for n in range(LEASES)),
            ]
            tasks = [*map(group.create_task, jobs)]
            while self._counts["locks"] + self._counts["leases"] < holders + LEASES:  # noqa: ASYNC110
                await asyncio.sleep(0.1)
            self._report()
            while await asyncio.to_thread(sys.stdin.readline):
                self._report()
            for task in tasks:
                task.cancel()

    def _report(self) -> None:
        gaps = {"gap_s": self._gap_s, "waiting_s": time.monotonic() - self._wrote_at}
        print(json.dumps({**self._counts, **gaps}), flush=True)
        self._gap_s = 0.0

    async def _hold_lock(self, name: str, joining: asyncio.Semaphore) -> None:
        await joining.acquire()
        async with folkmoot.open(self._url, tls=self._tls) as cluster:
            await cluster.wait_ready()
            joining.release()
            await _random_phase()
            with suppress(folkmoot.GrantLost):
                async with cluster.lock(name).hold():
                    await self._hold("locks")

    async def _hold_lease(self, cluster: folkmoot.Cluster, name: str) -> None:
        await _random_phase()
        with suppress(folkmoot.GrantLost):
            async with (
                await cluster.lease(TIMEOUT_S) as lease,
                cluster.lock(name).hold(lease=lease),
            ):
                await self._hold("leases")

    async def _hold(self, kind: str) -> None:
        self._counts[kind] += 1
        try:
            await asyncio.Event().wait()
        finally:
            self._counts[f"{kind}_lost"] += 1

    async def _write(self, cluster: folkmoot.Cluster) -> None:
        while True:
            with suppress(folkmoot.FolkmootError):
                await cluster.map("writes").set("key", "value", timeout=1)
                before, self._wrote_at = self._wrote_at, time.monotonic()
                self._gap_s = max(self._gap_s, self._wrote_at - before)
            await asyncio.sleep(0.05)


async def _random_phase() -> None:
    """Spread the renewals, so that one fault meets them at every point of their cycle."""
    await asyncio.sleep(random.uniform(0, TIMEOUT_S / 3))


if __name__ == "__main__":
    logging.basicConfig(level=logging.INFO, format="%(asctime)s %(message)s")
    asyncio.run(Worker(*sys.argv[1:3]).run(int(sys.argv[3]), sys.argv[4]))
