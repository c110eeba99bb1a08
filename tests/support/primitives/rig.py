"""Real clients and a real node over an in-memory network, for tests of proxies.

    async with rig() as cluster:
        a, b = await cluster.client("a"), await cluster.client("b")

Nothing sleeps: `settle` lets everything happen that can happen without time passing.
"""

from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager

import anyio.lowlevel

from folkmoot.client.client import Client, ResourceHandle
from folkmoot.core.config import ClientConfig, LimitsConfig
from folkmoot.primitives.base.settings import to_stored
from folkmoot.primitives.coordination.election import Election
from folkmoot.primitives.data.counter import Counter
from folkmoot.primitives.locking.lock import Lock
from folkmoot.primitives.locking.lock_machine import LockMachine
from folkmoot.primitives.maps.map import Map
from folkmoot.primitives.messaging.topic import Topic
from folkmoot.transport.memory import MemoryTransport
from tests.support.core.lone_node import LoneNode, in_memory

TURNS = 80
"""More turns of the event loop than any exchange in these tests needs."""

TIMEOUT_S = 600.0
"""The session timeout. It is so long that no keep-alive disturbs tests that count log entries."""

_KEPT: list[ResourceHandle] = []
"""Keeps the current test's resource handles alive. Dropping a handle would release its locks, which
would hide a missing release in the code under test.
"""


def kept(resource: ResourceHandle) -> ResourceHandle:
    _KEPT.append(resource)
    return resource


class Cluster:
    def __init__(self, server: LoneNode, stack: AsyncExitStack) -> None:
        self.network = server.transport.network
        self.server = server
        self.stack = stack
        self.clients: list[Client] = []

    async def client(self, host: str = "a", **config) -> Client:
        """Start a client that ends with the rig. Call it outside any cancel scope of the test."""
        self.clients.append(await self.stack.enter_async_context(self.transient(host, **config)))
        return self.clients[-1]

    @asynccontextmanager
    async def transient(self, host: str = "t", **config) -> AsyncIterator[Client]:
        """Run a client, and wait until it has a session."""
        async with MemoryTransport(self.network, host) as transport:
            settings = ClientConfig(**{"name": host, "session_timeout_s": TIMEOUT_S, **config})
            async with Client(self.server.addresses, transport, settings) as client:
                await client.wait_ready()
                yield client

    async def settle(self) -> None:
        for _ in range(TURNS):
            await anyio.lowlevel.checkpoint()

    def expire(self, client: Client) -> None:
        """End a client's session on the server, which notifies the client."""
        # Close the session instead of expiring it. An expiry requires advancing the clock, which
        # would affect other sessions too.
        self.server.end_session(client.session_id, "closed")

    def lose_session(self, client=0):
        """Advance the clock until a client's session expires."""
        self.server.end_session(self.clients[client].session_id)

    def map(self, client=0, type=None, *, name="m", **options):
        return Map(self.clients[client].resource(name, "map"), type, **options)

    def counter(self, client=0, bounds=None):
        config = Counter.configuration(bounds)
        return Counter(self.clients[client].resource("n", "counter", config=config))


async def holder_and_waiters(any_lock: Lock) -> tuple[str | None, list[str]]:
    """Return the client name of the lock's holder, or None, and the names of its waiters."""
    view = await any_lock.describe()
    holder = view.holder.client if view.holder else None
    return holder, [waiter.client for waiter in view.waiters]


def lock(client: Client, name: str = "l", **config: float) -> Lock:
    return Lock(kept(client.resource(name, "lock", 1, to_stored(LockMachine, **config))))


def election(client: Client, name: str = "e") -> Election[str]:
    return Election(kept(client.resource(name, "election")), str)


def topic(client: Client, name: str = "t", **config: int) -> Topic[str]:
    return Topic(kept(client.resource(name, "topic", 1, Topic.configuration(**config))), str)


@asynccontextmanager
async def rig(count=0, *, server_limits=None, **config) -> AsyncIterator[Cluster]:
    """Start a node, and `count` clients on the hosts "c0", "c1" and so on."""
    limits = server_limits or LimitsConfig()
    async with in_memory(limits=limits) as (server, _), AsyncExitStack() as stack:
        cluster = Cluster(server, stack)
        for n in range(count):
            await cluster.client(f"c{n}", name=f"client-{n}", reconnect_delay_s=0.0, **config)
        yield cluster
    _KEPT.clear()
