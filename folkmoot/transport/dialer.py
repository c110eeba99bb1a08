"""Connect to a host name by racing its addresses (RFC 8305).

Attempts start `ATTEMPT_DELAY_S` apart, or as soon as one fails, and the first connection wins. The
name is looked up again during the race, and new addresses join it. The races built into asyncio and
anyio take a fixed list and keep no history, so they cannot be used here.
"""

from __future__ import annotations

import math
import socket
from collections.abc import Awaitable, Callable
from functools import lru_cache
from typing import Generic, TypeVar

import anyio
from anyio.abc import TaskGroup

from folkmoot.runtime.cancellation.shelter import protect_task
from folkmoot.transport.resolver import NAMES_MAX, RETRY_S, Name, Resolver, is_ip_address

T = TypeVar("T")

ATTEMPT_DELAY_S = 0.25
RESOLUTION_DELAY_S = 0.05
"""How long to wait for a fresh DNS response before using the cached addresses."""
BURST_S = 30.0
"""Redialling within this time suggests that the previous connection reached a bad server."""
FAILURE_TURNS = 3
"""While redialling, the least recently used address is tried first. An address that has failed is
ranked as if it had been used this many dials later, so that it is retried less often.
"""
RETIRED_S = 60.0
"""How long the last address that connected remains a fallback after DNS stops listing it. DNS
caches can disagree, so the address may still be valid.
"""


class _History:
    """Ranks the addresses of one host and port.

    The last good address comes first. However, a frozen or partitioned server still accepts
    connections, so the addresses take turns when the caller keeps reconnecting.
    """

    def __init__(self) -> None:
        self._good = ""
        self._good_until = math.inf
        self._turn = 0
        self._turns: dict[str, int] = {}
        self._dialed_at = -math.inf

    def begin(self, name: Name, now: float, *, is_connected: bool) -> None:
        retained = [*name.addresses, self._good] if now < self._dialed_at + BURST_S else []
        self._turns = {ip: turn for ip, turn in self._turns.items() if ip in retained}
        self._dialed_at = now
        if is_connected:
            self._turns.setdefault(self._good, self._turn)
        self._turn += 1

    def ranked(self, name: Name, now: float) -> list[str]:
        ranked = sorted(name.addresses, key=lambda ip: (self._turns.get(ip, 0), ip != self._good))
        if not self._good or self._good in ranked:
            self._good_until = math.inf
            return ranked
        self._good_until = min(self._good_until, now + RETIRED_S)
        return [*ranked, self._good] if now < self._good_until else ranked

    def attempted(self, ip: str) -> None:
        self._turns[ip] = self._turn + FAILURE_TURNS

    def connected(self, ip: str) -> None:
        if ip != self._good:
            self._good, self._good_until = ip, math.inf
        self._turns[ip] = self._turn


class Dialer:
    """Chooses the IP address for each connection of one transport."""

    def __init__(self, resolver: Resolver) -> None:
        self._resolver = resolver
        self._history = lru_cache(NAMES_MAX)(lambda _host, _port: _History())

    async def dial(
        self,
        host: str,
        port: int,
        connect: Callable[[str, int], Awaitable[T]],
        close: Callable[[T], Awaitable[object]],
        *,
        is_connected: bool = False,
    ) -> T:
        """Return the first connection that `connect(ip, port)` makes, and `close` any others.

        `is_connected` means that the previous connection is still open, so the caller is looking
        for another server. Raises the first attempt's error if all fail, or the lookup's error if
        no address is known.
        """
        if is_ip_address(host):
            return await connect(host, port)
        name, history = self._resolver.name(host), self._history(host, port)
        history.begin(name, anyio.current_time(), is_connected=is_connected)
        return await _Race(self._resolver, name, history, lambda ip: connect(ip, port)).run(close)


class _Race(Generic[T]):
    """The attempts of one `dial()` call."""

    def __init__(
        self,
        resolver: Resolver,
        name: Name,
        history: _History,
        connect: Callable[[str], Awaitable[T]],
    ) -> None:
        self._resolver = resolver
        self._name = name
        self._history = history
        self._connect = connect
        self._tried: set[str] = set()
        self._errors: list[Exception] = []
        self._connections: list[tuple[str, T]] = []
        self._is_resolved = False
        self._next_at = anyio.current_time() + RESOLUTION_DELAY_S
        self._changed = anyio.Event()

    async def run(self, close: Callable[[T], Awaitable[object]]) -> T:
        self._name.watchers.append(self._on_lookup)
        try:
            async with anyio.create_task_group() as tasks:
                await self._start_attempts(tasks)
                tasks.cancel_scope.cancel()
            if self._connections:
                ip, connection = self._connections.pop(0)
                self._history.connected(ip)
                return connection
        finally:
            self._name.watchers.remove(self._on_lookup)
            with anyio.CancelScope(shield=True):
                for _, unused in self._connections:
                    await close(unused)
        if self._errors:
            raise self._errors[0]
        raise self._name.error or socket.gaierror(socket.EAI_NONAME, "it has no address")

    async def _start_attempts(self, tasks: TaskGroup) -> None:
        """Return when one attempt has succeeded or all have failed."""
        refresh_at = -math.inf
        while not self._connections:
            self._changed, now = anyio.Event(), anyio.current_time()
            untried = [ip for ip in self._history.ranked(self._name, now) if ip not in self._tried]
            is_exhausted = not untried and len(self._errors) == len(self._tried)
            # If the cached addresses refuse, do not wait for DNS: the caller has other servers.
            if is_exhausted and (self._tried or self._is_resolved):
                return
            if now >= refresh_at:
                self._resolver.refresh(self._name)
                refresh_at = anyio.current_time() + RETRY_S
            if untried and now >= self._next_at:
                ip = untried.pop(0)
                self._tried.add(ip)
                self._history.attempted(ip)
                self._next_at = now + ATTEMPT_DELAY_S
                tasks.start_soon(self._attempt, ip)
            wake_at = min(refresh_at, self._next_at) if untried else refresh_at
            with anyio.CancelScope(deadline=wake_at):
                await self._changed.wait()

    async def _attempt(self, ip: str) -> None:
        protect_task()
        try:
            self._connections.append((ip, await self._connect(ip)))
        except Exception as error:  # noqa: BLE001 - raised by run() if no attempt succeeds
            self._errors.append(error)
            self._next_at = -math.inf
        self._changed.set()

    def _on_lookup(self) -> None:
        self._is_resolved = True
        if not self._tried:
            self._next_at = -math.inf
        self._changed.set()
