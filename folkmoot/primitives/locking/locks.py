"""Several locks at once: all or none.

They are claimed at once, with nothing in between. So whoever wants some of the same locks stands
before or behind in all of their queues, and no two wait for each other, in whatever order they name
them. Who waits for one of them holds those that were free. With a timeout of 0, none is taken
unless all are free.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from contextlib import AsyncExitStack, suppress
from types import TracebackType
from typing import TYPE_CHECKING, Any, TypeVar

from folkmoot.core.client.command_collector import CommandCollector
from folkmoot.core.client.deadline import Deadline
from folkmoot.core.client.resource import NO_TIMEOUT
from folkmoot.core.diagnostics.usage_hints import instead
from folkmoot.core.errors import (
    Deadlock,
    GrantLost,
    NotDone,
    OperationTimeout,
    UsageError,
)
from folkmoot.core.protocol.client_frames import TOGETHER_MAX
from folkmoot.core.runtime.wakeup import Waiter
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
from folkmoot.primitives.grants.lease_claim import LeaseClaim, across_sessions
from folkmoot.primitives.locking.lock_machine import LockMachine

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


@instead({"with": "async with cluster.locks(...):", "await": "async with cluster.locks(...):"})
class Locks:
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

    @acquires
    async def obtain(self) -> Grants[Grant]:
        """Acquire all the locks without guarding a block. Prefer `async with`.

        Returns:
            The grants, keyed by lock name. You must release each one.

        Raises:
            LockTimeout: The timeout expired. None of the locks is held.
            Deadlock: Waiting would complete a cycle of holders that wait for each other.
        """
        client = self._client
        await client.stay()
        left = Deadline(self._timeout)
        while True:
            try:
                return await self._obtain(left.seconds())
            except WaitDropped:
                continue  # all are given back, and are requested together again
            except Deadlock:
                # Some were taken over from another process, past those who had waited for them. All
                # are given back now, so the next time this one stands where it belongs.
                if client.enclosing_grants():
                    raise
            except (GrantLost, OperationTimeout):
                await client.decided()  # not in the midst of a hand-over
                raise

    async def _obtain(self, timeout_s: float | None) -> Grants[Grant]:
        locks, request = self._locks.values(), self._request
        if request is None:
            return await self._claim([one._new_claim() for one in locks], timeout_s)  # noqa: SLF001
        kind = next(iter(locks))._words  # noqa: SLF001 - of the same kit

        async def attempt(wait_s: float | None, sent: list[LeaseClaim]) -> Grants[Grant]:
            claims = [LeaseClaim(one._resource, kind, request) for one in locks]  # noqa: SLF001
            try:
                return await self._claim(claims, wait_s)
            finally:
                sent.extend(claim for claim in claims if claim.call is not None)

        return await across_sessions(request.lease, kind, attempt, timeout_s)

    async def _claim(self, claims: Sequence[Claim], timeout_s: float | None) -> Grants[Grant]:
        waits: dict[str, Acquisition] = {}
        try:
            for name, claim in zip(self._locks, claims, strict=True):
                wait = Acquisition(claim, timeout_s)
                wait.begin()
                waits[name] = wait
            share_earlier([wait.claim.timed for wait in waits.values() if wait.claim.timed])
            await _hold([*waits.values()], self._label, self._ttl_ms)
        except BaseException:
            for wait in waits.values():
                wait.give_up()
            raise
        finally:
            for claim in claims:
                claim.group = ()  # a reference cycle would keep their resources open
        return Grants((name, Grant(wait.claim)) for name, wait in waits.items())

    async def __aenter__(self) -> Grants[Grant]:
        """Wait for all of them, at most for the timeout; return the grants by name."""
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


class _AllGranted(Waiter[None]):
    """What several claims wait for: that all are granted, or one never will be."""

    __slots__ = ("_missing",)

    def __init__(self, claims: Sequence[Claim]) -> None:
        super().__init__()
        self._missing = len(claims)
        for claim in claims:
            claim.decided, claim.group = self, claims

    def set_result(self, value: None) -> None:
        """Count one that is granted, or given up."""
        self._missing -= 1
        if self._missing <= 0:
            super().set_result(value)


async def _hold(waits: Sequence[Acquisition], label: str, ttl_ms: int) -> None:
    """Claim all at once, and wait until all are held. What fails is given up by the caller."""
    claims = [wait.claim for wait in waits]
    granted, client = _AllGranted(claims), claims[0].client
    with CommandCollector(client) as acquire:
        for wait in waits:
            args = wait.claim.key, wait.timeout_ms, *((0, label) if label else ())
            resource, scope = wait.claim.resource, wait.claim.opening_scope
            wait.sent(resource.send(LockMachine.acquire.__name__, *args, fence=scope))
    try:
        refused = await acquire.refused(waits[0].limit_s or NO_TIMEOUT)
    except UNANSWERED as error:
        raise await waits[0].why_not(error) from error
    if refused is not None:
        with suppress(NotDone):  # it says so where the lock is not free
            await waits[refused].finish()
        waits[refused].answered(0)
    for wait, call in zip(waits, acquire.calls, strict=True):
        wait.answered(await call.wait(NO_TIMEOUT))
    await (granted.wait() if granted.done else until_granted(claims))
    if ttl_ms:  # from now on: that of the first is not to run out while the last is waited for
        with CommandCollector(client) as extend:
            for claim in claims:
                claim.resource.send(LockMachine.extend, claim.token, ttl_ms)
        await extend.refused()  # where one was lost, this client has heard so before
    for claim in claims:
        claim.check()
