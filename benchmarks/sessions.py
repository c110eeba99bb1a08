"""The cost of a session: memory, keep-alives, and reconnecting after the leader is killed."""

from __future__ import annotations

import asyncio
import gc
import time

import anyio

import folkmoot
from benchmarks.connections import LOOP_OPTIONS, connect
from benchmarks.processes import cpu_s, rss_mib
from benchmarks.systems import CLIENT_TIMEOUT_S, System

SESSIONS = 500
KEEP_ALIVES_PER_TIMEOUT = 3


def measure(system: System) -> dict[str, float]:
    system.start()
    gc.disable()  # a collection would pause all clients at once, unlike separate workers
    try:
        return anyio.run(_measure, system, system.leader(), backend_options=LOOP_OPTIONS)
    finally:
        gc.enable()


async def _measure(system: System, leader: int) -> dict[str, float]:
    servers = system.processes.children
    pid = servers[leader].pid
    empty_mib = rss_mib(pid)
    async with (
        asyncio.timeout(CLIENT_TIMEOUT_S),
        connect(system.server_address(leader), SESSIONS) as workers,
    ):
        before = cpu_s(pid)
        await asyncio.sleep(folkmoot.ClientConfig().session_timeout_s)
        idle_s = cpu_s(pid) - before
        grown_mib = rss_mib(pid) - empty_mib

        system.processes.kill(leader)
        killed_at = time.monotonic()
        survivors = {server.pid: cpu_s(server.pid) for server in servers.values()}
        results = await asyncio.gather(*(one.write() for one in workers), return_exceptions=True)
        # Both survivors count: in the worst case, every client reconnects to the same one.
        reconnect_s = sum(cpu_s(one) - used for one, used in survivors.items())
        return {
            "session_bytes": round(grown_mib * 2**20 / SESSIONS),
            "keep_alive_us": round(idle_s / SESSIONS / KEEP_ALIVES_PER_TIMEOUT * 1e6),
            "reconnect_us": round(reconnect_s / SESSIONS * 1e6),
            "recovery_s": round(time.monotonic() - killed_at, 2),
            "failed_writes": sum(result is not None for result in results),
        }
