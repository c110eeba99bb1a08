"""Acquire several locks together.

Guarantees:

* The caller gets all of the locks or, on an error, keeps none.
* All requests are applied in one transaction. Two callers that want some of the same locks
  therefore have the same order in every queue, and cannot deadlock with each other, in whatever
  order they name the locks.
* While a caller waits for some locks, it holds the ones that it has been granted. With a timeout of
  0, no lock is taken unless all are free.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import AsyncExitStack, suppress
from types import TracebackType
from typing import TYPE_CHECKING, Any, TypeVar

from folkmoot.client.command_collector import CommandCollector
from folkmoot.client.deadline import Deadline
from folkmoot.client.resource import NO_TIMEOUT, Call
from folkmoot.core.diagnostics.usage_hints import NeedsEntering, counts_as_use, refuses_with
from folkmoot.core.errors import (
    Deadlock,
    FolkmootError,
    GrantLost,
    NotDone,
    OperationTimeout,
    UsageError,
)
from folkmoot.core.protocol.client_frames import TOGETHER_MAX
from folkmoot.core.public_names import publish
from folkmoot.core.types import Duration
from folkmoot.primitives.base.options import time_to_live
from folkmoot.primitives.base.timeouts import share_earlier
from folkmoot.primitives.grants.acquire import (
    UNANSWERED,
    Acquisition,
    until_granted,
)
from folkmoot.primitives.grants.call_origin import acquires
from folkmoot.primitives.grants.claim import Claim
from folkmoot.primitives.grants.confirmation import WaitDropped
from folkmoot.primitives.grants.guarded_grant import Grant
from folkmoot.primitives.grants.lease import Lease, lease_request
from folkmoot.primitives.grants.lease_claim import LeaseClaim, prepare_lease, request_for
from folkmoot.primitives.locking.lock_machine import LockMachine
from folkmoot.runtime.wakeup import Waiter

if TYPE_CHECKING:
    from folkmoot.primitives.locking.lock import Lock

G = TypeVar("G", bound=Any)


class Grants(dict[str, G]):
    """The grants of several locks, keyed by lock name. Each has its own fencing token."""

    def check(self) -> None:
        """Verify that every lock is still held.

        Raises:
            LockLost: One of the locks was lost.
        """
        for grant in self.values():
            grant.check()

    @property
    def held(self) -> bool:
        """Whether every lock is still held."""
        return all(grant.held for grant in self.values())


@refuses_with("async with cluster.locks(...):")
class Locks(NeedsEntering):
    """Several locks acquired together: `async with cluster.locks("a", "b") as held`."""

    def __init__(
        self,
        locks: Mapping[str, Lock],
        timeout: Duration | None = None,
        ttl: Duration | None = None,
        label: str = "",
        lease: Lease | None = None,
    ) -> None:
        if not 1 <= len(locks) <= TOGETHER_MAX:
            raise UsageError(f"locks(): give the names of 1 to {TOGETHER_MAX} locks")
        self._locks = locks
        self._client = next(iter(locks.values()))._client  # noqa: SLF001 - of the same kit
        self._request = lease_request(self._client, lease, is_exclusive=True, ttl=ttl)
        self._timeout = timeout
        self._ttl_ms, self._label = time_to_live(ttl), label
        self._stack: AsyncExitStack | None = None
        self._warn_if_unused(repr(self), "nothing was locked: write `async with`, or call obtain()")

    @counts_as_use
    @acquires
    async def obtain(self) -> Grants[Grant]:
        """Acquire all the locks without guarding a block. Prefer `async with`.

        Returns:
            The grants, keyed by lock name. You must release each one.

        Raises:
            LockTimeout: The timeout expired. None of the locks is held.
            Deadlock: Waiting would complete a cycle of holders that wait for each other.
        """
        await self._client.stay()
        return await self._repeat(self._obtain)

    async def _repeat(
        self, attempt: Callable[[float | None], Awaitable[Grants[Grant]]]
    ) -> Grants[Grant]:
        """Await `attempt(timeout)`, and then request the locks again for as long as necessary."""
        client, left = self._client, Deadline(self._timeout)
        while True:
            try:
                return await attempt(left.seconds())
            except WaitDropped:
                pass  # all claims were released, so request them together again
            except Deadlock:
                # A hand-over from another process can give this client some of the locks ahead of
                # earlier waiters, which breaks the common queue order. All claims are released by
                # now, so a retry restores that order. Inside a block that holds other grants,
                # however, the deadlock may be real.
                if client.enclosing_grants():
                    raise
            except (GrantLost, OperationTimeout):
                await client.decided()  # let any close or hand-over in progress finish first
                raise
            attempt = self._obtain

    async def _obtain(self, timeout_s: float | None) -> Grants[Grant]:
        locks, request = self._locks.values(), self._request
        if request is None:
            return await self._claim([one._new_claim() for one in locks], timeout_s)  # noqa: SLF001
        kind = next(iter(locks))._words  # noqa: SLF001 - of the same kit
        await prepare_lease(request.lease, timeout_s)
        request = request_for(request.lease, is_exclusive=True)  # each call needs its own ID
        claims = [LeaseClaim(one._resource, kind, request) for one in locks]  # noqa: SLF001
        return await self._claim(claims, timeout_s)

    async def _claim(self, claims: Sequence[Claim], timeout_s: float | None) -> Grants[Grant]:
        waits: list[Acquisition] = []

        async def request() -> None:
            for claim in claims:
                wait = Acquisition(claim, timeout_s)
                wait.begin()
                waits.append(wait)
            share_earlier([claim.timed for claim in claims if claim.timed])
            await self._request_all(waits)

        return await self._await(claims, waits, request)

    async def _await(
        self,
        claims: Sequence[Claim],
        waits: Sequence[Acquisition],
        wait_for_all: Callable[[], Awaitable[None]],
    ) -> Grants[Grant]:
        """Return the grants after `wait_for_all()`. If that fails, give up the waits."""
        try:
            await wait_for_all()
        except BaseException as error:
            for wait in waits:
                wait.give_up()
            if isinstance(error, FolkmootError):
                for claim in claims:
                    await claim.report(error)
            raise
        finally:
            for claim in claims:
                claim.group = ()  # a reference cycle would keep their resources open
        return Grants(zip(self._locks, map(Grant, claims), strict=True))

    async def _request_all(self, waits: Sequence[Acquisition]) -> None:
        """Wait for all claims. A lease's are requested again together, without being withdrawn."""
        while True:
            try:
                return await _hold(waits, self._label, self._ttl_ms)
            except WaitDropped as dropped:
                if self._request is None:
                    raise
                for wait in waits:
                    await wait.prepare_resend(dropped)

    async def __aenter__(self) -> Grants[Grant]:
        """Acquire all the locks within the timeout, and return the grants by lock name."""
        if self._stack is not None:
            raise UsageError(f"{self!r} was entered before: create a new one for each block")
        self._stack = AsyncExitStack()
        grants = await self.obtain()
        async with AsyncExitStack() as stack:
            for grant in grants.values():
                await stack.enter_async_context(grant)
            self._stack = stack.pop_all()
        return grants

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> bool | None:
        assert self._stack is not None, f"{self!r} is left and was not entered"
        return await self._stack.__aexit__(kind, error, trace)

    def __repr__(self) -> str:
        return f"<locks {', '.join(map(repr, self._locks))}>"


class AllGranted(Waiter[None]):
    """A waiter that several claims share. It completes when all are granted or one fails."""

    __slots__ = ("_missing",)

    def __init__(self, claims: Sequence[Claim]) -> None:
        super().__init__()
        self._missing = len(claims)
        for claim in claims:
            claim.decided, claim.group = self, claims

    def set_result(self, value: None) -> None:
        """Count one claim as granted or abandoned, and complete after the last one."""
        self._missing -= 1
        if self._missing <= 0:
            super().set_result(value)


async def _hold(waits: Sequence[Acquisition], label: str, ttl_ms: int) -> None:
    """Request all locks in one transaction, and wait until all are held.

    If this raises, the caller must abandon the claims.
    """
    claims = [wait.claim for wait in waits]
    granted, client = AllGranted(claims), claims[0].client
    with CommandCollector(client) as acquire:
        for wait in waits:
            args = wait.claim.key, wait.timeout_ms, *((0, label) if label else ())
            resource, scope = wait.claim.resource, wait.claim.opening_scope
            wait.sent(resource.send(LockMachine.acquire.__name__, *args, fence=scope))
    await until_held(waits, acquire.calls, granted, acquire.refused, ttl_ms)


async def until_held(
    waits: Sequence[Acquisition],
    calls: Sequence[Call[Any]],
    granted: AllGranted,
    outcome: Callable[[float], Awaitable[int | None]],
    ttl_ms: int,
) -> None:
    """Wait for locks that were requested in one transaction.

    `outcome(timeout)` returns the position of the request that was refused, if any.
    """
    claims = [wait.claim for wait in waits]
    client = claims[0].client
    try:
        refused = await outcome(waits[0].limit_s or NO_TIMEOUT)
    except UNANSWERED as error:
        raise await waits[0].why_not(error) from error
    if refused is not None:
        with suppress(NotDone):  # NotDone only means that the lock was not free
            await waits[refused].finish()
        waits[refused].answered(0)
    for wait, call in zip(waits, calls, strict=True):
        wait.answered(await call.wait(NO_TIMEOUT))
    await (granted.wait() if granted.done else until_granted(claims))
    # Start the TTLs only now, so that the first lock cannot expire during the wait for the last.
    if ttl_ms:
        with CommandCollector(client) as extend:
            for claim in claims:
                claim.resource.send(LockMachine.extend, claim.token, ttl_ms)
        # The TTL transaction is refused if a lock was lost. The client has then been told of the
        # loss, so `check` below raises it.
        await extend.refused()
        for claim in claims:
            claim.start_ttl(ttl_ms)
    for claim in claims:
        claim.check()


publish(globals())
