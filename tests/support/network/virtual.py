"""DNS and a TCP balancer for simulated clusters. The resolver and the dialer are the real ones."""

import itertools
import math
import socket
from contextlib import AsyncExitStack, asynccontextmanager

import anyio
import anyio.lowlevel

import folkmoot
from folkmoot.core.errors import ConnectionLost
from folkmoot.core.protocol.address import parse_address
from folkmoot.transport.dialer import Dialer
from folkmoot.transport.memory import MemoryTransport
from folkmoot.transport.resolver import Resolver

BALANCER = "balancer:7400"


class Site:
    """Gives each started server a new IP address. Former addresses drop connection attempts."""

    def __init__(self, monkeypatch):
        self.lag_s = 0
        self.lookup_s = 0.001
        self.is_dns_down = False
        self.is_firewalled = False
        """Whether clients reach only the balancer."""
        self.dead_backend = "closes"
        self.choose = None
        """Returns the name of the balancer's next backend."""
        self.records = {}
        self.hosts = {}
        self._numbers = itertools.count(2)
        monkeypatch.setattr(
            "folkmoot.testing.simulation.MemoryTransport", lambda *args: _Transport(self, *args)
        )

    def register(self, name, host):
        ip = f"127.0.0.{next(self._numbers)}"
        self.hosts[ip] = host
        records = self.records.setdefault(name, [])
        records.append((anyio.current_time() + self.lag_s if records else -math.inf, ip))
        return ip

    async def look_up(self, name):
        await anyio.sleep(self.lookup_s)
        if self.is_dns_down or name not in self.records:
            raise socket.gaierror(socket.EAI_AGAIN, "no answer")
        return [ip for since, ip in self.records[name] if since <= anyio.current_time()][-1:]


class _Transport(MemoryTransport):
    def __init__(self, site, network, host):
        super().__init__(network, host)
        self._site, self._ip = site, ""

    async def __aenter__(self):
        await super().__aenter__()
        self._resolver = Resolver(self._running().start_soon, self._site.look_up)
        self._dialer = Dialer(self._resolver)
        self._running().start_soon(self._resolver.run)
        return self

    def prefetch(self, addresses):
        self._resolver.prefetch(parse_address(address)[0] for address in addresses)

    async def listen(self, address, on_link, **options):
        name, port = parse_address(address)
        self._ip = self._ip or self._site.register(name, self.host)
        return await super().listen(f"{self._ip}:{port}", on_link, **options)

    async def connect(self, address, receiver, **options):
        if address == BALANCER:
            return await self._balance(receiver, options)
        if self._site.is_firewalled and not self._ip:
            await anyio.sleep_forever()
        try:
            found = await self._dialer.dial(
                *parse_address(address), self._reach, lambda _: anyio.lowlevel.checkpoint()
            )
        except OSError as error:
            raise ConnectionLost(str(error)) from error
        return await super().connect(found, receiver, **options)

    def _is_up(self, ip):
        return self.network.passes(self.host, self._site.hosts[ip])

    async def _reach(self, ip, port):
        if not self._is_up(ip):
            await anyio.sleep_forever()
        return f"{ip}:{port}"

    async def _balance(self, receiver, options):
        site = self._site
        _, ip = site.records[site.choose()][-1]
        if self._is_up(ip) or site.dead_backend == "refuses":
            return await super().connect(f"{ip}:7400", receiver, **options)
        if site.dead_backend == "hangs":
            await anyio.sleep_forever()
        listener = await super().listen("balancer:0", lambda _: _Closer(), **options)
        return await super().connect(listener.address, receiver, **options)


class _Closer:
    def on_frames(self, link, frames):
        link.close()

    def on_closed(self, link, reason):
        pass


@asynccontextmanager
async def holders(url, count, prefix="job"):
    """Open clients that hold one lock each. Yields a function that counts the lost locks."""
    async with AsyncExitStack() as stack:
        grants = []
        for number in range(count):
            cluster = await stack.enter_async_context(folkmoot.open(url))
            grants.append(await cluster.lock(f"{prefix}-{number}").acquire(timeout=30))
            await anyio.sleep(2 / count)  # stagger the clients' keep-alives
        yield lambda: sum(not grant.held for grant in grants)
