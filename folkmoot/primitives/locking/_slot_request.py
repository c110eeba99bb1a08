"""One request for the slots of a pool. Each slot is a lock, and one more lock gives out turns.

1. The request acquires the turn.
2. It joins the queues of its slots, in growing batches, until enough are granted or it is in all.
3. It releases the turn, and waits. With enough slots, it leaves the other queues.

The turn fences step 2, so any two requests have the same order in every queue that they share. The
earliest request therefore waits only for holders, and requests cannot deadlock with each other.
Nobody waits for a slot during a turn, so a request never delays one that shares no slot with it.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from itertools import islice
from random import Random
from typing import Any

import attrs

from folkmoot.client.command_collector import CommandCollector
from folkmoot.client.deadline import GRACE_S, Deadline
from folkmoot.client.resource import NO_TIMEOUT, Call
from folkmoot.core import lazy_attrs
from folkmoot.core.errors import (
    Deadlock,
    Fenced,
    FolkmootError,
    GrantLost,
    LockTimeout,
    Unavailable,
    UsageError,
)
from folkmoot.core.types import Duration, seconds
from folkmoot.primitives.base.timeouts import withdrawn
from folkmoot.primitives.grants.acquire import UNANSWERED, Acquisition
from folkmoot.primitives.grants.claim import Claim
from folkmoot.primitives.grants.confirmation import WaitDropped
from folkmoot.primitives.grants.guarded_grant import Grant, claim_of
from folkmoot.primitives.grants.local_ttl import TTL
from folkmoot.primitives.grants.silent_holders import WaitMonitor
from folkmoot.primitives.locking.lock import Lock
from folkmoot.primitives.locking.lock_machine import LockMachine
from folkmoot.runtime import real_time
from folkmoot.runtime.wakeup import Waiter

Slot = str | int

TURN_TTL_S = 10.0
"""The TTL of a turn, which takes it away from a process that was stopped during it."""
LIST_ORDER_SLOTS = 64
"""The size up to which a pool is searched in the order of its list. A larger one is searched at
random, which finds a free slot in a few attempts unless nearly all are held.
"""


def search_order(size: int, random: Random) -> Iterator[int]:
    """Yield each position in a list of slots once. Each costs the same, whatever the size."""
    if size <= LIST_ORDER_SLOTS:
        yield from range(size)
        return
    moved: dict[int, int] = {}  # a Fisher-Yates shuffle that stores only what it has swapped
    for last in reversed(range(size)):
        chosen = random.randint(0, last)
        yield moved.get(chosen, chosen)
        moved[chosen] = moved.get(last, last)


class PoolLock(Lock):
    """The lock of a slot or of the turn.

    A hand-over releases it, because the successor's request might never ask for that slot.
    `SlotRequest` detects re-entry itself.
    """

    _words = attrs.evolve(Lock._words, is_exclusive=False, outlives_its_client=False)  # noqa: SLF001


class _Granted(Waiter[None]):
    """A waiter that claims share. It completes when enough are granted, or when one fails."""

    __slots__ = ("missing",)

    def __init__(self, count: int) -> None:
        super().__init__()
        self.missing = count

    def set_result(self, value: None) -> None:
        self.missing -= 1
        if self.missing <= 0:
            super().set_result(value)


@lazy_attrs.define
class SlotRequest:
    """One call's request for `count` slots.

    - After `obtain()`, no claim remains except those that it returned.
    """

    title: str
    turns: Lock
    lock_of: Callable[[Slot], Lock]
    slots: Sequence[Slot]
    """The slots to choose from, which exclude `enclosing`."""
    enclosing: Sequence[Slot]
    """The slots that the blocks around the caller hold."""
    count: int
    timeout: Duration | None
    ttl_ms: int
    label: str
    _waits: dict[int, Acquisition] = attrs.field(init=False, factory=dict)
    """The claims, by their slot's position in `slots`."""
    _withdrawal: Call[Any] | None = attrs.field(init=False, default=None)
    """The last withdrawal. The cluster applies the earlier ones before it."""

    async def obtain(self) -> tuple[dict[Slot, Claim], int]:
        """Return the granted claims in the order of `slots`, and the token of the turn."""
        client, left = self.turns._client, Deadline(self.timeout)  # noqa: SLF001
        timeout_s = None if self.timeout is None else seconds(self.timeout)
        if len(self.slots) < self.count:
            raise self._timeout_error() if timeout_s == 0 else self._reentry_error()
        limit_s = None if timeout_s is None else timeout_s or client.config.connect_timeout_s
        try:
            with real_time.move_on_after(None if limit_s is None else limit_s + GRACE_S):
                return await self._repeat(left)
            if timeout_s == 0:
                raise Unavailable(
                    f"the cluster has not said whether {self.title} has free slots: "
                    f"{client.describe_connection()}"
                )
            raise self._timeout_error()
        except (GrantLost, LockTimeout):
            await client.decided()  # let any close or hand-over in progress finish first
            raise

    async def _repeat(self, left: Deadline) -> tuple[dict[Slot, Claim], int]:
        while True:
            try:
                return await self._attempt(left)
            except (WaitDropped, Fenced):
                pass  # this client was silent, and has lost its place in a queue or its turn
            except GrantLost as error:
                if error.cause != TTL or self._waits:
                    raise  # otherwise the turn has expired before this task could use it
            finally:
                self._keep([])

    async def _attempt(self, left: Deadline) -> tuple[dict[Slot, Claim], int]:
        granted = _Granted(self.count)
        turn = await self.turns.acquire(ttl=TURN_TTL_S, label=self.label)
        try:
            await self._join_queues(turn, granted)
            must_wait = not granted.done and left.seconds() != 0
            if must_wait:
                await self._check_nobody_waits_for_caller()
            else:
                await self._choose(granted)  # before the next turn, which needs the spare slots
        finally:
            claim_of(turn).loss()  # the application never had this grant, so report no loss later
            claim_of(turn).release_nowait()
        if must_wait:
            WaitMonitor.start(claim_of(turn).client)
            with real_time.move_on_after(left.seconds()):
                await granted.wait()
            await self._choose(granted)
        return await self._finish(), turn.token

    async def _join_queues(self, turn: Grant, granted: _Granted) -> None:
        order, size = search_order(len(self.slots), claim_of(turn).client.random), self.count
        while not granted.done and (batch := list(islice(order, size))):
            size *= 4
            for wait in [self._join_queue(position, turn, granted) for position in batch]:
                assert wait.claim.call is not None, f"{wait.claim.title} was not requested"
                try:
                    wait.answered(await wait.claim.call.wait(NO_TIMEOUT))
                except UNANSWERED as error:
                    raise await wait.why_not(error) from error

    def _join_queue(self, position: int, turn: Grant, granted: _Granted) -> Acquisition:
        claim = self.lock_of(self.slots[position])._new_claim()  # noqa: SLF001 - of the same kit
        claim.decided = granted
        wait = Acquisition(claim, None)
        wait.begin()
        self._waits[position] = wait
        args = claim.key, None, 0, self.label
        wait.sent(claim.resource.send(LockMachine.acquire, *args, fence=turn.fence))
        return wait

    async def _choose(self, granted: _Granted) -> None:
        """Keep `count` slots if that many are granted, and withdraw all other claims."""
        if granted.done:
            await granted.wait()  # raises the error of a claim, if any
        found = sorted(position for position, wait in self._waits.items() if wait.claim.token)
        self._keep(found[: self.count] if len(found) >= self.count else [])

    def _keep(self, positions: Sequence[int]) -> None:
        kept = {position: self._waits.pop(position) for position in positions}
        for wait in self._waits.values():
            wait.claim.loss()  # as for the turn
            wait.give_up()
            self._withdrawal = wait.claim.release_call or self._withdrawal
        self._waits = kept

    async def _finish(self) -> dict[Slot, Claim]:
        """Return the claims that were kept, once the cluster shows the other slots as free."""
        if self._withdrawal is not None:
            with suppress(FolkmootError):  # the end of the session has the same effect
                await self._withdrawal.waiter.wait()
        if not self._waits:
            raise self._timeout_error()
        claims = {self.slots[position]: wait.claim for position, wait in self._waits.items()}
        await self._start_ttl(list(claims.values()))
        for claim in claims.values():
            claim.check()
        self._waits = {}
        return claims

    async def _start_ttl(self, claims: Sequence[Claim]) -> None:
        """Start the TTLs only now, so that no slot expires during the wait for another."""
        if self.ttl_ms:
            with CommandCollector(claims[0].client) as extend:
                for claim in claims:
                    claim.resource.send(LockMachine.extend, claim.token, self.ttl_ms)
            await extend.refused()  # a refusal means a loss, which the claim's `check` raises
            for claim in claims:
                claim.start_ttl(self.ttl_ms)

    async def _check_nobody_waits_for_caller(self) -> None:
        """Refuse to wait behind a request that may need a slot of an enclosing block."""
        for slot in self.enclosing:
            if (waiter := await self.lock_of(slot).peek()) is not None:
                raise Deadlock(
                    f"this code holds slot {slot!r} of {self.title}, and would wait for another "
                    f"behind {waiter!r}, which waits for that one. Request all slots in one call, "
                    "with hold(count)"
                )

    def _reentry_error(self) -> UsageError:
        return UsageError(
            f"this code already holds {len(self.enclosing)} of the slots of {self.title}, so a "
            f"request for {self.count} more would wait for itself. Leave the outer block first"
        )

    def _timeout_error(self) -> FolkmootError:
        what = f"{self.count} of the slots of {self.title}"
        text = f"{what} could not be granted in time (timeout={seconds(self.timeout or 0):g})"
        return withdrawn(LockTimeout, text, "; describe() lists the holders")
