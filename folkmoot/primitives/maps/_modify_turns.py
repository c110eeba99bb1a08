"""Reduces conflicts between concurrent `Map.modify` calls for the same key.

`modify` writes a key only if its version is unchanged, and each failed attempt costs a log entry.
Calls within one client therefore share a local lock for each key, and never conflict with each
other. Different clients cannot share that lock, so they use randomized exponential backoff.
"""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import AbstractAsyncContextManager, asynccontextmanager, nullcontext
from typing import TYPE_CHECKING
from weakref import WeakKeyDictionary, WeakValueDictionary

import anyio

from folkmoot.client.deadline import Deadline, call_clock
from folkmoot.client.session.loan import DIRECT_CALL, in_event_loop
from folkmoot.core.errors import UsageError
from folkmoot.runtime import real_time
from folkmoot.runtime.backend import caller
from folkmoot.runtime.wakeup import Waiter

if TYPE_CHECKING:
    from folkmoot.client.client import ResourceHandle

_DOUBLINGS_MAX = 6

_QUEUES: WeakKeyDictionary[ResourceHandle, WeakValueDictionary[str, anyio.Lock]] = (
    WeakKeyDictionary()
)
"""For each key, the lock that orders the tasks that have or want its turn."""
_TURNS: dict[tuple[ResourceHandle, str], Turn] = {}
"""The current turn of each key being modified."""


class Turn:
    """One call's exclusive right to modify a key. Its plain methods are safe in any thread."""

    __slots__ = ("_place", "owner", "successor")

    def __init__(self, resource: ResourceHandle, key: str, owner: object) -> None:
        self._place = resource, key
        self.owner = owner
        self.successor: Waiter[None] | None = None
        """If a thread has this turn: the waiting task, which it must wake after `leave`."""

    def take_nowait(self) -> bool:
        """Take the turn, unless another call has it or waits for it. Return whether that worked."""
        resource, key = self._place
        return key not in _QUEUES.get(resource, ()) and _TURNS.setdefault(self._place, self) is self

    async def take(self) -> None:
        """Wait for the turn, as the first task in the key's queue."""
        while (other := _TURNS.setdefault(self._place, self)) is not self:
            waiter = other.successor = Waiter()
            if _TURNS.get(self._place) is other:  # or it has left without seeing the waiter
                await waiter.wait()

    def leave(self) -> None:
        """End the turn, if it was taken. Idempotent."""
        if _TURNS.get(self._place) is self:
            del _TURNS[self._place]


def turn(resource: ResourceHandle, key: str, left: Deadline) -> AbstractAsyncContextManager[None]:
    """Hold this client's local lock for modifying a key. Callers acquire it in arrival order."""
    if (direct := DIRECT_CALL.get()) is not None and direct.resource is resource:
        direct.take_turn(key)  # an `async with` would not end it reliably after an interrupt
        return nullcontext()
    return _turn_of_task(resource, key, left)


@asynccontextmanager
async def _turn_of_task(resource: ResourceHandle, key: str, left: Deadline) -> AsyncIterator[None]:
    resource.client.check_alone(f"modifying {resource.type_name} {resource.name!r}")
    own, other = Turn(resource, key, caller()), _TURNS.get((resource, key))
    if other is not None and other.owner is own.owner:
        raise UsageError(
            f"{resource!r}, key {key!r}: a nested modify() of the same key "
            "would wait for itself: return the new value from the outer function instead"
        )
    queues = _QUEUES.setdefault(resource, WeakValueDictionary())
    queue = queues.get(key)
    if queue is None:
        queue = queues[key] = anyio.Lock(fast_acquire=True)
    message = f"{resource!r}, key {key!r}: other tasks of this client were changing it"
    if queue.locked():
        with left.limit(message, resource.client):
            await queue.acquire()
    else:
        queue.acquire_nowait()
    try:
        if _TURNS.setdefault((resource, key), own) is not own:
            with left.limit(message, resource.client):
                await own.take()
        yield
    finally:
        own.leave()
        queue.release()


async def back_off(resource: ResourceHandle, failures: int, begun: float, left: Deadline) -> None:
    """Sleep for a random time before the next attempt, but not past the deadline `left`.

    The failed attempt started at `begun`, by `call_clock`. The longest possible pause is that
    attempt's duration, doubled for each failure, up to `_DOUBLINGS_MAX` times.
    """
    longest_s = (call_clock()() - begun) * 2 ** min(failures, _DOUBLINGS_MAX)

    async def pause() -> None:
        pause_s, rest_s = resource.client.random.uniform(0, longest_s), left.seconds()
        await real_time.sleep(pause_s if rest_s is None else min(pause_s, rest_s))

    await in_event_loop(resource, pause)
