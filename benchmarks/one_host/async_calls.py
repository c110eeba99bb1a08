"""The README's example with the async clients of Folkmoot and Redis."""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AbstractAsyncContextManager, asynccontextmanager

import folkmoot
from benchmarks.harness import redis_server

Payment = Callable[[str], Awaitable[None]]
"""Locks the invoice with this number, and writes its receipt unless there is one."""


def payment(system: str, folder: str) -> AbstractAsyncContextManager[Payment]:
    """Connect to a system whose servers are in `folder`."""
    if system.startswith("redis"):
        return _redis_payment(system, folder)
    return _folkmoot_payment(f"shared://{folder}/{system}")


@asynccontextmanager
async def _folkmoot_payment(url: str) -> AsyncIterator[Payment]:
    async def pay_once(number: str) -> None:
        async with cluster.lock(f"invoice/{number}").hold(timeout=5) as held:
            if not await receipts.contains(number):
                await receipts.set(number, "paid", fence=held)

    async with folkmoot.open(url) as cluster:
        receipts = cluster.map("receipts")
        yield pay_once


@asynccontextmanager
async def _redis_payment(system: str, folder: str) -> AsyncIterator[Payment]:
    from redis.asyncio import Redis

    async def pay_once(number: str) -> None:
        async with locks.lock(f"invoice/{number}", timeout=30, blocking_timeout=5):
            if not await data.exists(f"receipts/{number}"):
                await data.set(f"receipts/{number}", "paid")

    paths = (redis_server.socket_path(folder, kind) for kind in redis_server.servers_of(system))
    locks, data = (Redis(unix_socket_path=path) for path in paths)
    async with locks, data:
        yield pay_once
