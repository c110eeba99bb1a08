"""Turns at a key, for tasks of one client that change it: for `Map.modify`.

A key that is set on the condition that it is unchanged is refused where another client was faster,
and each failure is an entry in the log. So the tasks of ONE client take turns at a key, and never
fail because of one another. Clients know nothing of each other: one that has failed waits for a
while, drawn at random from up to what an attempt takes, and from twice as much after each failure.
"""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import TYPE_CHECKING
from weakref import WeakKeyDictionary, WeakValueDictionary

import anyio

from folkmoot.core.client.deadline import Deadline
from folkmoot.core.errors import UsageError
from folkmoot.core.runtime import real_time
from folkmoot.transport.backend import caller

if TYPE_CHECKING:
    from folkmoot.core.client.client import ResourceHandle

_DOUBLINGS_MAX = 6

_TURNS: WeakKeyDictionary[ResourceHandle, WeakValueDictionary[str, anyio.Lock]] = (
    WeakKeyDictionary()
)
"""Keys that are being changed. A lock is there while a task has it or waits for it."""
_HOLDERS: WeakKeyDictionary[anyio.Lock, object] = WeakKeyDictionary()
"""Who has each of them: a task, or a thread."""


@asynccontextmanager
async def turn(resource: ResourceHandle, key: str, left: Deadline) -> AsyncIterator[None]:
    """Be the only task of this client that changes the key: first come, first served."""
    resource.client.check_alone(f"modifying {resource.type_name} {resource.name!r}")
    turns = _TURNS.setdefault(resource, WeakValueDictionary())
    lock = turns.get(key)
    if lock is None:
        lock = turns[key] = anyio.Lock(fast_acquire=True)
    if lock.locked():
        if _HOLDERS.get(lock) is caller():
            raise UsageError(
                f"{resource!r}, key {key!r}: a function that modifies it modifies it again, which "
                "would wait for itself"
            )
        message = f"{resource!r}, key {key!r}: other tasks of this client were changing it"
        with left.limit(message, resource.client):
            await lock.acquire()
    else:
        lock.acquire_nowait()
    _HOLDERS[lock] = caller()
    try:
        yield
    finally:
        del _HOLDERS[lock]
        lock.release()


async def back_off(resource: ResourceHandle, failures: int, begun: float, left: Deadline) -> None:
    """Wait before the next attempt, after so many failures, the last of which was `begun` then."""
    longest_s = (anyio.current_time() - begun) * 2 ** min(failures, _DOUBLINGS_MAX)
    pause_s = resource.client.random.uniform(0, longest_s)
    rest_s = left.seconds()
    await real_time.sleep(pause_s if rest_s is None else min(pause_s, rest_s))
