"""Python's cycle collector in a server's process: no pauses that grow with the state.

A full collection visits every object that is reachable from a container, a million keys of a map
among them: a tenth of a second and more in which the loop stands still. The server makes next to no
cycles (a closed connection is tested for it), so it looks for them rarely; and what was restored at
the start is set aside and never looked at again. So is later state, whenever visiting it has become
slow. Reference counting still frees what was set aside, unless it is part of a cycle.

The C library keeps what a burst has freed, scattered between what is in use, and so a server under
an even load would seem to grow for an hour. It is told to give that back.

Only for a process that is all ours. An embedded node leaves the collector to the application.
"""

from __future__ import annotations

import gc
import math
import time

from folkmoot.system.host import trim_heap

FULL_EVERY = 1000
"""Full collections come after so many of the middle generation: some millions of objects made and
not freed."""
COLLECT_EVERY_S = 1.0
SLOW_COLLECTION_S = 0.015
"""Both are CPU time, so an idle server does not collect."""
GIVE_BACK_S = 30.0
GIVE_BACK_BYTES_MAX = 512 << 20
"""A process that has been larger gives nothing back, as all its threads wait meanwhile: 2 ms as a
rule, and 60 ms at this size if every other block is free."""


class _Process:
    collect_at = math.inf
    """The CPU time of the next collection. Infinite unless the process is ours."""


def collect_rarely() -> None:
    """Call it before the state is restored."""
    young, middle, _ = gc.get_threshold()
    gc.set_threshold(young, middle, FULL_EVERY)


def set_aside() -> None:
    """Set everything aside that is there now. Call it when the state has been restored."""
    gc.collect()
    gc.freeze()
    _Process.collect_at = time.process_time() + COLLECT_EVERY_S


def keep_collections_short() -> None:
    """Collect if that is due, and set the survivors aside if they are many."""
    if time.process_time() >= _Process.collect_at:
        began = time.thread_time()
        gc.collect()
        if time.thread_time() - began > SLOW_COLLECTION_S:
            gc.freeze()
        _Process.collect_at = time.process_time() + COLLECT_EVERY_S


def free_replaced_state() -> None:
    """Visit everything once, because the state that a snapshot has replaced is a cycle."""
    if _Process.collect_at < math.inf:
        gc.unfreeze()
        set_aside()


async def keep_giving_back() -> None:
    """Call `give_back` from time to time, until cancelled."""
    import anyio

    while True:
        await anyio.sleep(GIVE_BACK_S)
        give_back()


def give_back() -> bool:
    """Return free pages to the system, where the C library is glibc; say whether there were any."""
    return trim_heap(GIVE_BACK_BYTES_MAX)
