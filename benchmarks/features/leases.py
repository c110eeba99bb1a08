"""`python -m benchmarks.features.leases [PART ...]`: what leases cost, as ratios within one run.

renewal  a renewal beside a map write, for a lease that owns nothing and one that owns much
idle     CPU and memory of many idle leases, and their simultaneous expiry
locks    locks without a lease, beside the commit that `--against` names
"""

from __future__ import annotations

import argparse
import asyncio
import json
import os
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

import anyio

import folkmoot
from benchmarks.harness.processes import cpu_s, rss_mib
from benchmarks.harness.workloads import VALUE
from folkmoot.cli.common.members import look
from folkmoot.cli.local.processes import LocalCluster, local_cluster

OWNED = 1000
"""Locks, and as many keys, of the lease that owns much."""
WORKERS = 64
IDLE_S = 5.0
ROUNDS = 7
PARTS = "renewal", "idle", "locks"
Operation = Callable[[int], Awaitable[object]]

_LOCKING = """
import sys, anyio, folkmoot
async def main():
    async with folkmoot.open(sys.argv[1]) as cluster:
        lock = cluster.lock("lock")
        for line in sys.stdin:
            for _ in range(int(line)):
                async with lock.hold():
                    pass
            print(flush=True)
anyio.run(main)
"""


@contextmanager
def servers_of(nodes: int) -> Iterator[LocalCluster]:
    with local_cluster(nodes=nodes, port=0) as servers:
        servers.start()
        anyio.run(servers.wait_ready, 60)
        yield servers


async def repeat(operation: Operation, count: int, workers: int) -> None:
    numbers = iter(range(count))

    async def work() -> None:
        for number in numbers:
            await operation(number)

    await asyncio.gather(*(work() for _ in range(workers)))


async def renewal(servers: LocalCluster) -> None:
    pids = [server.pid for server in servers.servers]
    async with folkmoot.open(servers.url) as cluster:
        entries, owned = cluster.map("entries"), cluster.map("owned")
        empty, full = await cluster.lease(3600), await cluster.lease(3600)
        await repeat(lambda n: cluster.lock(f"lock/{n}").acquire(lease=full), OWNED, WORKERS)
        await repeat(lambda n: owned.set(str(n), VALUE, lease=full), OWNED, WORKERS)
        operations: list[Operation] = [
            lambda n: entries.set(str(n % 1000), VALUE),
            lambda _: empty.renew(),
            lambda _: full.renew(),
        ]

        async def cost(operation: Operation, workers: int) -> tuple[float, float, float]:
            def clocks() -> tuple[float, float, float]:
                return time.perf_counter(), sum(map(cpu_s, pids)), time.process_time()

            before = clocks()
            await repeat(operation, 300 if workers == 1 else 5000, workers)
            wall, server, client = (new - old for old, new in zip(before, clocks(), strict=True))
            return wall, server, client

        print("| Renewal, in map writes | Time | Server CPU | Client CPU |\n|---|--:|--:|--:|")
        for workers in (1, WORKERS):
            rounds = [[await cost(one, workers) for one in operations] for _ in range(ROUNDS)]
            for at, what in (1, "nothing"), (2, f"{OWNED:,} locks and {OWNED:,} keys"):
                ratios = (
                    statistics.median(costs[at][kind] / costs[0][kind] for costs in rounds)
                    for kind in range(3)
                )
                cells = " | ".join(f"{ratio:.2f}" for ratio in ratios)
                print(f"| {workers} at a time, owning {what} | {cells} |")


async def idle(servers: LocalCluster, count: int, due_s: float) -> None:
    pids = [server.pid for server in servers.servers]

    async def usage() -> list[tuple[float, float]]:
        before = list(map(cpu_s, pids))
        await anyio.sleep(IDLE_S)
        return [
            (100 * (cpu_s(pid) - used) / IDLE_S, rss_mib(pid))
            for pid, used in zip(pids, before, strict=True)
        ]

    async def terms() -> int:
        members = (await look(servers.addresses, timeout_s=5)).members
        return max(one.status["term"] for one in members if one.status)

    async with folkmoot.open(servers.url) as cluster:
        probe = cluster.counter("probe")
        await probe.add()
        empty, due_at = await usage(), time.monotonic() + due_s
        await repeat(lambda _: cluster.lease(due_at - time.monotonic()), count, 8 * WORKERS)
        await anyio.sleep_until(anyio.current_time() + due_at - time.monotonic() - IDLE_S - 1)
        term, full = await terms(), await usage()
        if time.monotonic() > due_at:
            sys.exit(f"creating {count:,} leases took too long: raise --due")
        added = [(new[0] - old[0], new[1] - old[1]) for old, new in zip(empty, full, strict=True)]
        await anyio.sleep(due_at - time.monotonic())
        slowest_s = 0.0
        while True:
            began = time.monotonic()
            await probe.add()
            slowest_s = max(slowest_s, time.monotonic() - began)
            if not (await cluster.client.directory.query("list_leases", 0))[0]:
                break
            await anyio.sleep(0.05)
        rows = {
            "Added CPU of the busiest server, % of a core": f"{max(added)[0]:.2f}",
            "Added memory per lease, bytes": f"{max(m for _, m in added) * 2**20 / count:,.0f}",
            "Time until all have expired, s": f"{time.monotonic() - due_at:.1f}",
            "Slowest write meanwhile, s": f"{slowest_s:.2f}",
            "Elections meanwhile": await terms() - term,
        }
    print(f"| {count:,} idle leases that are due together | |\n|---|--:|")
    print("\n".join(f"| {name} | {value} |" for name, value in rows.items()))


@contextmanager
def locker(source: Path) -> Iterator[Callable[[int], tuple[float, float]]]:
    """Run a server and a client from a source tree; yield what times a number of lock cycles."""
    usual = dict(os.environ)
    os.environ["PYTHONPATH"] = str(source)
    with servers_of(1) as servers:
        command = [sys.executable, "-P", "-c", _LOCKING, servers.url]
        with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as client:
            os.environ.clear()
            os.environ.update(usual)

            def cycles(count: int) -> tuple[float, float]:
                assert client.stdin is not None
                assert client.stdout is not None
                server_s, client_s = cpu_s(servers.servers[0].pid), cpu_s(client.pid)
                client.stdin.write(json.dumps(count).encode() + b"\n")
                client.stdin.flush()
                assert client.stdout.readline(), "the client has failed"
                return cpu_s(servers.servers[0].pid) - server_s, cpu_s(client.pid) - client_s

            cycles(200)
            yield cycles


def locks(commit: str) -> None:
    root = Path(folkmoot.__file__).parent.parent
    with tempfile.TemporaryDirectory() as directory:
        archive = subprocess.check_output(["git", "archive", commit, "folkmoot"], cwd=root)
        subprocess.run(["tar", "x", "-C", directory], input=archive, check=True)
        with locker(Path(directory)) as old, locker(root) as new:
            rounds = [(old(200), new(200)) for _ in range(5 * ROUNDS)]
    print(f"| CPU time of a lock without a lease, relative to {commit} | |\n|---|--:|")
    for at, name in enumerate(("Server", "Client")):
        print(f"| {name} | {statistics.median(now[at] / then[at] for then, now in rounds):.2f} |")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("parts", nargs="*", metavar="PART", help=f"of {', '.join(PARTS)}")
    parser.add_argument("--count", type=int, default=100_000, help="idle leases")
    parser.add_argument("--due", type=float, default=40.0, help="seconds until they expire")
    parser.add_argument("--against", default="581bcc88", metavar="COMMIT")
    asked = parser.parse_args()
    if unknown := set(asked.parts) - set(PARTS):
        parser.error(f"there is no part {min(unknown)!r}: choose from {', '.join(PARTS)}")
    for part in asked.parts or PARTS:
        if part == "locks":
            locks(asked.against)
        else:
            with servers_of(3) as servers:
                if part == "renewal":
                    anyio.run(renewal, servers)
                else:
                    anyio.run(idle, servers, asked.count, asked.due)
        print()


if __name__ == "__main__":
    main()
