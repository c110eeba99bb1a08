"""`python -m benchmarks.cluster.load`: too much work, too many clients, and clients that misbehave.

Each trial has three new servers with fsync and default settings. Exits with 1 if a goal is missed.

`--scale` multiplies the durations, and the numbers of TLS clients, watchers and events in the
output's titles. One process performs all client handshakes.
"""

from __future__ import annotations

import argparse
import asyncio
import os
import signal
import socket
import subprocess
import sys
import time
from collections.abc import AsyncIterator, Callable, Coroutine, Iterator
from contextlib import AsyncExitStack, ExitStack, contextmanager, suppress
from statistics import median
from typing import Any, NamedTuple

import psutil

import folkmoot
from benchmarks.cluster.fleet_client import hold_locks
from benchmarks.harness.herd import Herd
from benchmarks.harness.herd_writers import Writers
from benchmarks.harness.processes import rss_mib
from benchmarks.harness.vitals import ClientVitals, HerdVitals, server_figures
from benchmarks.harness.workloads import VALUE
from folkmoot.cli.common.members import ask, look
from folkmoot.cli.local.processes import LocalCluster, local_cluster
from folkmoot.client.url import addresses_of
from folkmoot.core.config import ClientConfig, TlsConfig
from folkmoot.runtime.system.descriptors import raise_limit

MEMORY_MIB_MAX = 256
BUSY_LOOP = """
import os, sys
while os.getppid() == int(sys.argv[1]):
    sum(range(100_000))
"""
STALLED_WATCHER = """
import folkmoot, folkmoot.sync, sys
with folkmoot.sync.open(sys.argv[1]) as cluster, cluster.map("data").watch() as changes:
    print("watching", flush=True)
    next(change for change in changes if isinstance(change, folkmoot.Resync))
"""


class Figure(NamedTuple):
    """What was measured, and the most that it may be."""

    name: str
    value: float
    most: float | None = None

    @property
    def is_met(self) -> bool:
        return self.most is None or self.value <= self.most


class Bench:
    """A cluster under trial, and its clients."""

    def __init__(self, cluster: LocalCluster, stack: AsyncExitStack, scale: float) -> None:
        self.cluster, self.stack, self.scale = cluster, stack, scale
        self.clients: list[folkmoot.Cluster] = []
        self.memory_mib = 0.0
        self._tasks, self._finished = asyncio.TaskGroup(), asyncio.Event()
        self.vitals: ClientVitals | HerdVitals = ClientVitals(self.clients)
        stack.enter_context(self.vitals.recording())

    async def start(self) -> None:
        await self.stack.enter_async_context(self._tasks)
        self.stack.callback(self._finished.set)

    async def _run_client(self, opened: asyncio.Future[folkmoot.Cluster]) -> None:
        # Clients opened in one task nest their cancel scopes, and every checkpoint walks them all.
        async with folkmoot.open(self.cluster.url) as client:
            opened.set_result(client)
            await self._finished.wait()

    def scaled(self, count: int) -> int:
        return max(1, round(count * self.scale))

    async def map(self) -> folkmoot.Map[Any]:
        """Return the map of a new client."""
        opened = asyncio.Future[folkmoot.Cluster]()
        self._tasks.create_task(self._run_client(opened))
        self.clients.append(await opened)
        await self.clients[-1].wait_ready(timeout=30)
        return self.clients[-1].map("data")

    def herd(self) -> Herd:
        """Return light clients, which replace those of `map` in the figures."""
        tls = TlsConfig(directory=str(self.cluster.certificate or ""))
        herd = self.stack.enter_context(Herd(self.cluster.addresses, ClientConfig(tls=tls)))
        self.vitals = HerdVitals(herd)
        return herd

    async def term(self) -> int:
        view = await look(addresses_of(self.cluster.url), timeout_s=5)
        return max(int(one.status["term"]) for one in view.members if one.status)

    def note_memory(self) -> None:
        pids = (server.pid for server in self.cluster.servers if server.running)
        self.memory_mib = max(self.memory_mib, *map(rss_mib, pids))

    async def server_metrics(self) -> list[dict[str, Any]]:
        running = [one.member.client_address for one in self.cluster.servers if one.running]
        return [await ask(address, "metrics", timeout_s=10) for address in running]

    async def health(self, first_term: int, elections_max: int | None = 0) -> list[Figure]:
        self.note_memory()
        clients, servers = self.vitals.figures(), server_figures(await self.server_metrics())
        return [
            Figure("elections", await self.term() - first_term, elections_max),
            Figure("sessions lost", self.vitals.sessions_lost(), 0),
            Figure("most memory of a server, MiB", self.memory_mib, MEMORY_MIB_MAX),
            *(Figure(f"clients: {name}", value) for name, value in clients.items()),
            *(Figure(f"servers: {name}", value) for name, value in servers.items()),
        ]


async def overload(bench: Bench, clients: int = 8) -> list[Figure]:
    """Twice the capacity for a minute, then half of it"""
    herd, term, seconds = bench.herd(), await bench.term(), bench.scaled(60)
    writers = Writers(herd, clients)
    capacity = writers.capacity(bench.scaled(8))
    bench.vitals.reset()
    writers.offer(2 * capacity, seconds, bench.note_memory)
    relieved, during = time.monotonic(), writers.outcomes.copy()
    writers.offer(capacity / 2, bench.scaled(25), bench.note_memory)
    writers.finish()
    return [
        Figure("capacity, writes of 200 keys a second", capacity),
        Figure("offered under overload, a second", during["offered"] / seconds),
        Figure("answered in time under overload, a second", during["answered"] / seconds),
        Figure("refused or not sent, a second", during["no"] / seconds),
        Figure("of unknown outcome, a second", during["maybe"] / seconds),
        Figure("seconds until no write takes over 0.5 s", max(0, writers.last_slow - relieved), 10),
        *await bench.health(term),
    ]


async def crowd(bench: Bench) -> list[Figure]:
    """The same from 500 clients"""
    return await overload(bench, 500)


async def tls_herd(bench: Bench) -> list[Figure]:
    """The leaders of 600 new TLS clients are killed, twice in a row"""
    leader, term = await bench.cluster.wait_ready(30), await bench.term()
    herd, count, served_s = bench.herd(), bench.scaled(600), 0.0
    hold_locks(herd, count)
    bench.vitals.reset()
    for _ in range(2):
        server = bench.cluster.server(leader)
        server.kill()
        killed, dead = time.monotonic(), server.member.client_address
        herd.until(lambda: dead not in herd.servers() and herd.connected == count, 60)  # noqa: B023
        served_s = max(served_s, time.monotonic() - killed)
        server.start()
        herd.run(ClientConfig().session_timeout_s)  # late expiries count too
        leader = herd.leader()  # asking a server would pause the clients
    return [
        Figure("seconds until all are served again", served_s, 30),
        *await bench.health(term, elections_max=None),
    ]


async def stalled_watcher(bench: Bench) -> list[Figure]:
    """One of 1,000 watchers is stopped, while 200 MB of events are meant for it"""
    data, count = await bench.map(), bench.scaled(999)
    watches = [
        await bench.stack.enter_async_context((await bench.map()).watch(key="all"))
        for _ in range(count)
    ]

    async def seconds_to_tell_all() -> float:
        times = []
        for number in range(20):
            for _ in range(50):
                await data.set("bulk", 1000 * VALUE)  # an event has the old value, too
            began = time.monotonic()
            await data.set("all", number)
            assert sum([await _wrong_events(watch, number, 1) for watch in watches]) == 0
            times.append(time.monotonic() - began)
            bench.note_memory()
        return median(times)

    term, alone_s = await bench.term(), await seconds_to_tell_all()
    environment = {**os.environ, "FOLKMOOT_CLIENT_SESSION_TIMEOUT_S": "600"}
    command = sys.executable, "-c", STALLED_WATCHER, bench.cluster.url
    stalled = await asyncio.create_subprocess_exec(
        *command, stdout=asyncio.subprocess.PIPE, env=environment
    )
    try:
        assert stalled.stdout is not None
        await stalled.stdout.readline()
        stalled.send_signal(signal.SIGSTOP)
        beside_s = await seconds_to_tell_all()
        stalled.send_signal(signal.SIGCONT)
        continued = time.monotonic()
        assert await asyncio.wait_for(stalled.wait(), 30) == 0
    finally:
        with suppress(ProcessLookupError):
            stalled.kill()
    return [
        Figure("ms until all others have a change, without it", 1000 * alone_s),
        Figure("ratio with the stopped watcher", beside_s / alone_s, 1.5),
        Figure("seconds until it has its Resync", time.monotonic() - continued, 10),
        *await bench.health(term),
    ]


async def _wrong_events(watch: AsyncIterator[Any], first: int, count: int) -> int:
    wanted = range(first, first + count)
    return sum([getattr(await anext(watch), "value", None) != number for number in wanted])


def _cut_connections() -> int:
    """Break all TCP connections of this process, under the feet of their clients."""
    count = 0
    for one in psutil.Process().net_connections("tcp"):
        with suppress(OSError), socket.socket(fileno=os.dup(one.fd)) as copy:
            copy.shutdown(socket.SHUT_RDWR)
            count += 1
    return count


async def reconnects(bench: Bench) -> list[Figure]:
    """Connections of 100 watchers break while events are in flight"""
    data, rounds, each = await bench.map(), bench.scaled(105), 100
    watches = [
        await bench.stack.enter_async_context((await bench.map()).watch()) for _ in range(100)
    ]
    term, cuts, wrong = await bench.term(), 0, 0
    for first in range(0, rounds * each, each):
        writes = []
        for number in range(first, first + each):
            writes.append(asyncio.create_task(data.set("key", number)))
            if number % 20 == 0:
                await writes[-1]
        cuts += _cut_connections()
        async with asyncio.timeout(60):
            await asyncio.gather(*writes)
            wrong += sum([await _wrong_events(watch, first, each) for watch in watches])
    return [
        Figure("events", rounds * each * len(watches)),
        Figure("connections broken", cuts),
        Figure("events lost, repeated or out of order", wrong, 0),
        *await bench.health(term),
    ]


TRIALS: dict[str, Callable[[Bench], Coroutine[Any, Any, list[Figure]]]] = {
    one.__name__: one for one in (overload, crowd, tls_herd, stalled_watcher, reconnects)
}


async def measure(name: str, scale: float) -> list[Figure]:
    with local_cluster(port=0, tls=TRIALS[name] is tls_herd) as cluster:
        cluster.start()
        await cluster.wait_ready(30)
        async with AsyncExitStack() as stack:
            bench = Bench(cluster, stack, scale)
            await bench.start()
            figures = await TRIALS[name](bench)
            if not all(figure.is_met for figure in figures):
                for number in (1, 2, 3):
                    print(cluster.server(number).log_path.read_text()[-4000:], file=sys.stderr)
            return figures


@contextmanager
def busy_loops(count: int) -> Iterator[None]:
    """Run processes that compete for the CPU. They also exit if this process is killed."""
    with ExitStack() as stack:
        for _ in range(count):
            command = sys.executable, "-c", BUSY_LOOP, str(os.getpid())
            # Linux shares the CPU between sessions first. In ours, they would mainly starve us.
            process = subprocess.Popen(command, start_new_session=True)
            stack.callback(stack.enter_context(process).kill)
        yield


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m benchmarks.cluster.load", description=__doc__)
    parser.add_argument("--only", nargs="+", choices=TRIALS, default=TRIALS)
    parser.add_argument("--scale", type=float, default=1.0, help="of counts and times")
    parser.add_argument("--busy-loops", type=int, default=0, help="competing processes to run")
    given, missed = parser.parse_args(), 0
    raise_limit()
    print("| trial | figure | measured | at most |\n|---|---|--:|--:|", flush=True)
    for name in given.only:
        title = TRIALS[name].__doc__
        print(f"{title} ...", file=sys.stderr)
        with busy_loops(given.busy_loops):
            figures = asyncio.run(measure(name, given.scale))
        for figure in figures:
            value = f"{figure.value:,.1f}".removesuffix(".0") + ("" if figure.is_met else " MISSED")
            most = "" if figure.most is None else figure.most
            print(f"| {title} | {figure.name} | {value} | {most} |", flush=True)
            title, missed = "", missed + (not figure.is_met)
    return bool(missed)


if __name__ == "__main__":
    sys.exit(main())
