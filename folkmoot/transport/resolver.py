"""Host name resolution with a cache that outlasts slow and failing DNS servers.

A lookup belongs to the resolver, not to the connection attempt that requested it, so an answer that
arrives after the attempt's timeout serves the next attempt. A failed lookup keeps the cached
addresses. That includes "no such name", which Kubernetes reports while a pod restarts.
"""

from __future__ import annotations

import asyncio
import ipaddress
import math
import socket
import sys
from collections.abc import Awaitable, Callable, Iterable
from concurrent.futures import Future
from contextlib import suppress
from itertools import chain, zip_longest

import anyio
import attrs

from folkmoot.core import lazy_attrs
from folkmoot.runtime import native
from folkmoot.runtime.backend import running_backend

REFRESH_S = 15.0
"""Interval between background lookups. `getaddrinfo` does not report a record's TTL."""
RETRY_S = 0.5
"""A lookup that is pending for this long may be repeated: a lost DNS packet stalls it for 5 s."""
LOOKUPS_MAX = 3
"""Concurrent lookups, and thus threads, per name."""
NAMES_MAX = 128

LookUp = Callable[[str], Awaitable[list[str]]]


def is_ip_address(host: str) -> bool:
    """Return whether `host` needs no lookup."""
    try:
        ipaddress.ip_address(host)
    except ValueError:
        return False
    return True


async def system_lookup(host: str) -> list[str]:
    """Return the IP addresses of `host`.

    Runs in a daemon thread: the event loop's pool may be full of the application's jobs, and a
    stalled lookup must not delay the program's exit.
    """
    result: Future[list[str]] = Future()
    done = anyio.Event()
    if running_backend() == "trio":
        call_soon = sys.modules["trio"].lowlevel.current_trio_token().run_sync_soon
    else:
        call_soon = asyncio.get_running_loop().call_soon_threadsafe

    def work() -> None:
        try:
            result.set_result(_addresses_of(host))
        except Exception as error:  # noqa: BLE001 - raised in the waiting task
            result.set_exception(error)
        with suppress(RuntimeError):  # the event loop has closed
            call_soon(done.set)

    try:
        native.thread_or_greenlet(work, "folkmoot.resolver").start()
    except RuntimeError:  # some Python versions start no thread once the main thread has returned
        work()
    await done.wait()
    return result.result()


def _addresses_of(host: str) -> list[str]:
    """Call the system's resolver, and alternate the address families (RFC 8305, section 4)."""
    families: dict[int, list[str]] = {}
    getaddrinfo, monkey = socket.getaddrinfo, sys.modules.get("gevent.monkey")
    if monkey is not None and not monkey.is_module_patched("threading"):
        # In a native thread, gevent's version would leak a hub and its descriptors.
        getaddrinfo = monkey.get_original("socket", "getaddrinfo")
    for family, *_, address in getaddrinfo(host, 0, type=socket.SOCK_STREAM):
        scope = f"%{address[3]}" if len(address) == 4 and address[3] else ""
        families.setdefault(family, []).append(f"{address[0]}{scope}")
    return [ip for ip in dict.fromkeys(chain(*zip_longest(*families.values()))) if ip]


@lazy_attrs.define(eq=False)
class Name:
    """The cached state of one host name."""

    host: str
    addresses: list[str] = attrs.field(factory=list)
    """The IP addresses from the latest successful lookup."""
    error: Exception | None = None
    """Why the last lookup failed, if it did."""
    pending: int = 0
    requested_at: float = -math.inf
    answered_at: float = -math.inf
    """When the lookup that returned `addresses` started."""
    watchers: list[Callable[[], None]] = attrs.field(factory=list)
    """Called whenever a lookup finishes."""


class Resolver:
    """One transport's DNS cache. `start_soon` must start tasks that end with the transport."""

    def __init__(self, start_soon: Callable[..., None], look_up: LookUp = system_lookup) -> None:
        self._start_soon = start_soon
        self._look_up = look_up
        self._names: dict[str, Name] = {}
        self._added: anyio.Event | None = None

    def name(self, host: str) -> Name:
        """Return the cache entry of `host`. A full cache evicts the least recently used one."""
        name = self._names[host] = self._names.pop(host, Name(host))
        if len(self._names) > NAMES_MAX:
            del self._names[next(iter(self._names))]
        return name

    def prefetch(self, hosts: Iterable[str]) -> None:
        """Resolve names before they are needed. May be called outside a task."""
        names = [self.name(host) for host in hosts if not is_ip_address(host)]
        if names and self._added is not None:
            self._added.set()

    def refresh(self, name: Name) -> None:
        """Start a lookup, unless a recent one is pending or the name has LOOKUPS_MAX pending."""
        now = anyio.current_time()
        if not name.pending or (name.pending < LOOKUPS_MAX and now >= name.requested_at + RETRY_S):
            name.pending += 1
            name.requested_at = now
            self._start_soon(self._resolve, name, now)

    async def run(self) -> None:
        """Keep the cache fresh until cancelled."""
        while True:
            self._added = anyio.Event()
            now = anyio.current_time()
            for name in list(self._names.values()):
                if now >= name.requested_at + REFRESH_S / 2:
                    self.refresh(name)
            with anyio.move_on_after(REFRESH_S):
                await self._added.wait()

    async def _resolve(self, name: Name, started_at: float) -> None:
        try:
            addresses = await self._look_up(name.host)
        except Exception as error:  # noqa: BLE001 - raised by the attempts that need the name
            name.error = error
        else:
            if addresses and started_at >= name.answered_at:
                name.addresses, name.answered_at, name.error = addresses, started_at, None
        finally:
            name.pending -= 1
        for watcher in name.watchers:
            watcher()
