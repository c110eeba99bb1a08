"""Reduces conflicts between concurrent `Map.modify` calls for the same key.

`modify` writes a key only if its version is unchanged, and each failed attempt costs a log entry.
Calls within one client therefore share a local lock for each key, and never conflict with each
other. Different clients cannot share that lock, so they use randomized exponential backoff.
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
from folkmoot.core.runtime.backend import caller

if TYPE_CHECKING:
    from folkmoot.core.client.client import ResourceHandle

_DOUBLINGS_MAX = 6

_KEY_LOCKS: WeakKeyDictionary[ResourceHandle, WeakValueDictionary[str, anyio.Lock]] = (
    WeakKeyDictionary()
)
"""The local lock of each key being modified. A lock exists while a task holds or awaits it."""
_HOLDERS: WeakKeyDictionary[anyio.Lock, object] = WeakKeyDictionary()
"""The task or thread that holds each lock, used to detect a nested `modify` of the same key."""


@asynccontextmanager
async def turn(resource: ResourceHandle, key: str, left: Deadline) -> AsyncIterator[None]:
    """Hold this client's local lock for modifying a key. Callers acquire it in arrival order."""
    resource.client.check_alone(f"modifying {resource.type_name} {resource.name!r}")
    turns = _KEY_LOCKS.setdefault(resource, WeakValueDictionary())
    lock = turns.get(key)
    if lock is None:
        lock = turns[key] = anyio.Lock(fast_acquire=True)
    if lock.locked():
        if _HOLDERS.get(lock) is caller():
            raise UsageError(
                f"{resource!r}, key {key!r}: a nested modify() of the same key "
                "would wait for itself: return the new value from the outer function instead"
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
    """Sleep for a random time before the next attempt, but not past the deadline `left`.

    The failed attempt started at time `begun`. The longest possible pause is that attempt's
    duration, doubled for each failure, up to `_DOUBLINGS_MAX` times.
    """
    longest_s = (anyio.current_time() - begun) * 2 ** min(failures, _DOUBLINGS_MAX)
    pause_s = resource.client.random.uniform(0, longest_s)
    rest_s = left.seconds()
    await real_time.sleep(pause_s if rest_s is None else min(pause_s, rest_s))
