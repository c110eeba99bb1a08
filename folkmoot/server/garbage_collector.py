"""Tunes Python's cycle collector, so that its pauses do not grow with a server's state.

A full collection visits every tracked object. With a map of a million keys, that blocks the loop
for 100 ms or more. The server creates almost no cycles (a test checks this for closed connections),
so it collects rarely. It also excludes the restored state from collection with `gc.freeze`, and
does the same for later state whenever a collection becomes slow. Reference counting still frees
frozen objects, unless they are part of a cycle.

The C allocator keeps freed pages that lie between pages in use, so a server under steady load would
appear to grow for an hour. With glibc, the heap is therefore trimmed periodically, unless the
process has ever exceeded GIVE_BACK_BYTES_MAX.

These settings are only for dedicated server processes. An embedded node leaves the collector to the
application.
"""

from __future__ import annotations

import gc
import math
import time

from folkmoot.runtime.system.host import trim_heap

FULL_EVERY = 1000
"""The number of middle-generation collections per automatic full collection. This amounts to
several million net allocations.
"""
COLLECT_EVERY_S = 1.0
SLOW_COLLECTION_S = 0.015
"""A collection that takes longer than this is followed by `gc.freeze`. Both this limit and
COLLECT_EVERY_S are in CPU time, so an idle server does not collect.
"""
TRIM_INTERVAL_S = 30.0
GIVE_BACK_BYTES_MAX = 512 << 20
"""The heap is not trimmed once the process has exceeded this size. Trimming blocks all threads,
usually for 2 ms, but for 60 ms at this size if every other block is free.
"""


class _Process:
    collect_at = math.inf
    """The CPU time of the next collection. Infinite unless this is a dedicated server process."""


def collect_rarely() -> None:
    """Make automatic full collections rare. Call this before the state is restored."""
    young, middle, _ = gc.get_threshold()
    gc.set_threshold(young, middle, FULL_EVERY)


def set_aside() -> None:
    """Exclude all live objects from future collections. Call this after the state is restored."""
    gc.collect()
    gc.freeze()
    _Process.collect_at = time.process_time() + COLLECT_EVERY_S


def keep_collections_short() -> None:
    """Run a collection if one is due, and freeze the survivors if it was slow."""
    if time.process_time() >= _Process.collect_at:
        began = time.thread_time()
        gc.collect()
        if time.thread_time() - began > SLOW_COLLECTION_S:
            gc.freeze()
        _Process.collect_at = time.process_time() + COLLECT_EVERY_S


def free_replaced_state() -> None:
    """Free the old state after a snapshot has replaced it, in a dedicated server process only.

    The old state contains cycles and was excluded from collection by `gc.freeze`. All objects are
    therefore unfrozen and collected, and the survivors are frozen again.
    """
    if _Process.collect_at < math.inf:
        gc.unfreeze()
        set_aside()


async def keep_giving_back() -> None:
    """Trim the heap periodically, until cancelled."""
    import anyio

    while True:
        await anyio.sleep(TRIM_INTERVAL_S)
        give_back()


def give_back() -> bool:
    """Release free heap pages to the system (glibc only), and return whether there were any."""
    return trim_heap(GIVE_BACK_BYTES_MAX)
