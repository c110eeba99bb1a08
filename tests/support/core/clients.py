"""Clients of a single node, in real or virtual time."""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from typing import Any

import trio
import trio.testing

from folkmoot.client.client import Client, ResourceHandle
from folkmoot.core.config import ClientConfig
from folkmoot.transport.memory import MemoryNetwork
from tests.support.core.lone_node import LoneNode, in_memory

Pair = tuple[Client, LoneNode]


@asynccontextmanager
async def pair(config: ClientConfig | None = None, **settings: Any) -> AsyncIterator[Pair]:
    async with (
        in_memory(**settings) as (server, near),
        Client(server.addresses, near, config) as client,
    ):
        yield client, server


def counter(client: Client, name: str = "n") -> ResourceHandle:
    return client.resource(name, "counter")


CONFIG = ClientConfig(session_timeout_s=3.0)
World = tuple[Client, LoneNode, MemoryNetwork]


@asynccontextmanager
async def world(config: ClientConfig = CONFIG, **settings: Any) -> AsyncIterator[World]:
    async with (
        in_memory(**settings) as (server, near),
        Client(server.addresses, near, config) as client,
    ):
        yield client, server, near.network


def in_virtual_time(test: Callable[[], Awaitable[None]]) -> Callable[[], None]:
    def run() -> None:
        trio.run(test, clock=trio.testing.MockClock(autojump_threshold=0))

    run.__name__ = test.__name__
    return run
