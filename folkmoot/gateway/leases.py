"""Holds grants for HTTP callers, and keeps each validity that was promised to them.

A validity never exceeds the session's confirmed remaining time, so it survives a crash. While the
process lives, each grant has a task of its own that stays inside `async with grant` until the
validity ends or the caller releases. The client releases nothing while that block runs, even if
the cluster asks it to. The task belongs to no task group, so no other failure cancels it.
"""

import asyncio
import math
import secrets
import time
from collections.abc import AsyncIterator
from contextlib import AbstractAsyncContextManager, asynccontextmanager, suppress
from typing import Any

import anyio

import folkmoot
from folkmoot.gateway.clients import Client
from folkmoot.gateway.problems import draining, grant_lost
from folkmoot.gateway.schemas import Validity

DEFAULT_TTL_S = 10.0
_CLOCK_DRIFT = 0.001
"""The tolerated difference between the rates of the caller's clock and ours."""
_RELEASE_S = 2.0
_UNKNOWN = "the grant has expired, was released, or belongs to another gateway or token"


class Lease:
    """A grant or registration, and the time until which it is promised."""

    def __init__(self, client: Client, ttl_s: float) -> None:
        self.id = secrets.token_urlsafe(24)
        self.client = client
        self.ttl_s = ttl_s
        self.subject: Any = None
        """The `Grant` or `Registration`, once entered."""
        self.expires_at = 0.0
        self.ended = asyncio.Event()
        self.busy = asyncio.Lock()

    def check(self) -> None:
        """Raise unless it is held, as far as this process knows."""
        if self.ended.is_set():
            raise grant_lost(_UNKNOWN)
        if isinstance(self.subject, folkmoot.Grant):
            self.subject.check()
        elif not self.subject.is_listed:
            raise grant_lost("the instance is no longer registered")

    async def confirm(self) -> None:
        """Ask the cluster whether a grant is held. This also extends the session."""
        self.check()
        if not isinstance(self.subject, folkmoot.Grant):
            return  # a registration excludes no one, and has no fence
        try:
            async with self.client.cluster.transaction() as transaction:
                transaction.require(self.subject)
        except folkmoot.Fenced:
            raise grant_lost("the grant was broken") from None
        except folkmoot.OutcomeUnknown as error:
            raise folkmoot.Unavailable("the cluster did not confirm the grant: retry") from error

    @asynccontextmanager
    async def release(self) -> AsyncIterator[None]:
        """Run a block that releases the grant. If the cluster refuses, the promise stands."""
        async with self.busy:
            self.check()
            yield
            self.ended.set()

    async def wait_ended(self) -> None:
        """Wait until it is released, or its last validity has passed."""
        while not self.ended.is_set() and (left_s := self.expires_at - time.monotonic()) > 0:
            with anyio.move_on_after(left_s):
                await self.ended.wait()
        self.ended.set()
        async with self.busy:
            pass  # a release in flight goes first


class Leases:
    """All leases of one gateway."""

    def __init__(self) -> None:
        self._leases: dict[str, Lease] = {}
        self._holders: dict[Lease, asyncio.Task[None]] = {}
        self._is_draining = False

    async def add(
        self,
        client: Client,
        subject: AbstractAsyncContextManager[Any],
        ttl_s: float | None,
        received_at: float,
    ) -> tuple[Lease, Validity]:
        """Enter a grant or registration, and promise its first validity."""
        lease = Lease(client, ttl_s or DEFAULT_TTL_S)
        promised = asyncio.Future[Validity]()
        client.grants.take()
        self._leases[lease.id] = lease
        self._holders[lease] = asyncio.create_task(
            self._hold(lease, subject, received_at, promised)
        )
        return lease, await asyncio.shield(promised)

    def find(self, client: Client, id: str) -> Lease:
        """Return a caller's lease. One of another caller is treated as unknown."""
        lease = self._leases.get(id)
        if lease is None or lease.client is not client or lease.ended.is_set():
            raise grant_lost(_UNKNOWN)
        return lease

    async def renew(self, lease: Lease, ttl_s: float | None, received_at: float) -> Validity:
        """Promise another validity. Earlier ones stand, even if they end later."""
        self.check_open()
        async with lease.busy:  # a release in flight may yet be refused
            await lease.confirm()
            return self._promise(lease, ttl_s or lease.ttl_s, received_at)

    async def end(self, lease: Lease) -> None:
        """Leave the lease's block now, at its caller's request."""
        lease.ended.set()
        if holder := self._holders.get(lease):
            await asyncio.wait([holder])

    def stop_promising(self) -> float:
        """Refuse new grants and renewals. Return the seconds until the last validity ends."""
        self._is_draining = True
        now = time.monotonic()
        return max([now, *(lease.expires_at for lease in self._holders)]) - now

    async def drain(self) -> None:
        """Wait until the sessions can be closed without breaking a promise."""
        left_s = self.stop_promising()
        if self._holders:
            await asyncio.wait(self._holders.values(), timeout=left_s + _RELEASE_S)

    def check_open(self) -> None:
        """Raise if the gateway is draining."""
        if self._is_draining:
            raise draining()

    def _promise(self, lease: Lease, ttl_s: float, received_at: float) -> Validity:
        self.check_open()
        now = time.monotonic()
        valid_s = min(ttl_s, lease.client.cluster.session_remaining())
        lease.check()
        lease.expires_at = max(lease.expires_at, now + valid_s * (1 + _CLOCK_DRIFT))
        waited_s = (now - received_at) * (1 - _CLOCK_DRIFT)
        return {"valid_for": _round_down(valid_s), "waited": _round_down(waited_s)}

    async def _hold(
        self,
        lease: Lease,
        subject: AbstractAsyncContextManager[Any],
        received_at: float,
        promised: asyncio.Future[Validity],
    ) -> None:
        try:
            async with subject as lease.subject:
                with anyio.CancelScope(shield=True):
                    try:
                        promised.set_result(self._promise(lease, lease.ttl_s, received_at))
                        await lease.wait_ended()
                    finally:
                        await _requeue(lease.subject, was_delivered=promised.done())
        except Exception as error:
            if not promised.done():
                promised.set_exception(error)
            elif not isinstance(error, folkmoot.GrantLost):
                raise
        finally:
            del self._leases[lease.id], self._holders[lease]
            lease.client.grants.give()


async def _requeue(subject: object, *, was_delivered: bool) -> None:
    """Return an unfinished queue item, which leaving its block would acknowledge."""
    if isinstance(subject, folkmoot.Task):
        with suppress(folkmoot.NotHeld):
            if was_delivered:
                await subject.fail(delay=0, reason="the HTTP worker did not renew its grant")
            else:
                await subject.put_back()


def _round_down(seconds: float) -> float:
    return math.floor(seconds * 1000) / 1000
