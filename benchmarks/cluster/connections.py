"""The many-connections workloads: one client process, one request in flight per connection.

Like separate worker processes, the connections cannot batch their requests. Folkmoot's client is
`python -m benchmarks.cluster.connections ADDRESS OPERATION CONNECTIONS`, and etcd's is in
etcd_client/. For each line of input, both run for that many seconds and print "done". At the end of
input they close their sessions and print the latencies of the last run as JSON.
"""

from __future__ import annotations

import asyncio
import json
import select
import subprocess
import sys
import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from importlib.util import find_spec
from typing import Any

import anyio
from anyio.abc import TaskStatus

import folkmoot
from benchmarks.harness.processes import client_process, cpu_s
from benchmarks.harness.systems import CLIENT_TIMEOUT_S, System
from benchmarks.harness.workloads import VALUE, WARM_UP_S, summary

WORKLOADS = {
    "C64w": ("write", 64),
    "C64r": ("read", 64),
    "C64l": ("lock", 64),
    "C64c": ("contend", 64),
    "C500w": ("write", 500),
}
LOOP_OPTIONS = {"use_uvloop": find_spec("uvloop") is not None}


def measure(system: System, workload: str, seconds: float) -> dict[str, Any]:
    """Run one round. The CPU times exclude connecting and the warm-up."""
    operation, count = WORKLOADS[workload]
    leader = system.leader()
    command = [*system.connections_client(leader), operation, str(count)]
    with client_process(command) as client:
        _request_run(client, WARM_UP_S)
        before = {**system.cpu_by_role(leader), "client": cpu_s(client.pid)}
        started = time.monotonic()
        _request_run(client, seconds)
        elapsed = time.monotonic() - started
        after = {**system.cpu_by_role(leader), "client": cpu_s(client.pid)}
        latencies = json.loads(client.communicate(timeout=CLIENT_TIMEOUT_S)[0])
    costs = {
        f"{role}_us": round((after[role] - before[role]) / len(latencies) * 1e6, 1)
        for role in after
    }
    return summary(latencies, elapsed) | costs


def _request_run(client: subprocess.Popen[str], seconds: float) -> None:
    assert client.stdout is not None
    print(f"{seconds:f}", file=client.stdin, flush=True)
    if not select.select([client.stdout], [], [], seconds + CLIENT_TIMEOUT_S)[0]:
        raise TimeoutError(f"the client was still running after {seconds + CLIENT_TIMEOUT_S:g} s")
    if not client.stdout.readline():
        raise RuntimeError(f"the client exited with status {client.wait()}")


class Worker:
    """A client with its own connection, session, key and lock, and a lock that all share."""

    def __init__(self, cluster: folkmoot.Cluster, number: int) -> None:
        self._key = f"k{number:06d}"
        self._map = cluster.map("connections")
        self._lock = cluster.lock(f"lock/{self._key}")
        self._contended = cluster.lock("contended")

    async def write(self) -> None:
        await self._map.set(self._key, VALUE)

    async def read(self) -> None:
        await self._map.get(self._key)

    async def lock(self) -> None:
        async with self._lock.hold(timeout=10):
            pass

    async def contend(self) -> None:
        async with self._contended.hold(timeout=10):
            pass

    async def repeat(self, operation: str, deadline: float, latencies: list[float]) -> None:
        perform = getattr(self, operation)
        while (started := time.perf_counter()) < deadline:
            await perform()
            latencies.append(time.perf_counter() - started)


@asynccontextmanager
async def connect(address: str, count: int) -> AsyncIterator[list[Worker]]:
    """Open each client in its own task. Nested in one, their cancel scopes would slow them all."""
    finished = anyio.Event()

    async def keep_open(number: int, *, task_status: TaskStatus[Worker]) -> None:
        async with folkmoot.open(address) as cluster:
            worker = Worker(cluster, number)
            await worker.write()
            task_status.started(worker)
            await finished.wait()

    async with anyio.create_task_group() as tasks:
        yield [await tasks.start(keep_open, number) for number in range(count)]
        finished.set()


async def main(address: str, operation: str, count: str) -> None:
    latencies: list[float] = []
    async with connect(address, int(count)) as workers:
        while line := await asyncio.to_thread(sys.stdin.readline):
            latencies.clear()
            deadline = time.perf_counter() + float(line)
            await asyncio.gather(*(one.repeat(operation, deadline, latencies) for one in workers))
            print("done", flush=True)
    print(json.dumps(latencies))


if __name__ == "__main__":
    anyio.run(main, *sys.argv[1:], backend_options=LOOP_OPTIONS)
