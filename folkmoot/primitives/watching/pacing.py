"""Splits work that grows with the data into steps, so that the event loop can send heartbeats.

Steps are measured in items and bytes, not in time, which keeps simulations repeatable.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from itertools import islice
from typing import TypeVar

from anyio.lowlevel import checkpoint

from folkmoot.client.session.loan import DIRECT_CALL

K = TypeVar("K")
T = TypeVar("T")

STEP_ITEMS = 1024
STEP_BYTES = 128 << 10
"""The bytes that a reader delivers from its buffer before it yields to the event loop.

Each event counts as its size plus `ITEM_BYTES`.
"""
ITEM_BYTES = STEP_BYTES // STEP_ITEMS


def slices(items: Iterable[T]) -> Iterator[list[T]]:
    """Split items into lists of at most `STEP_ITEMS`."""
    remaining = iter(items)
    while part := list(islice(remaining, STEP_ITEMS)):
        yield part


async def each(parts: Iterable[T], function: Callable[[T], object]) -> None:
    """Call a function with each part, and yield to the event loop between calls."""
    for number, part in enumerate(parts):
        if number and DIRECT_CALL.get() is None:  # a calling thread holds up no event loop
            await checkpoint()
        function(part)


async def to_list(items: Iterable[T]) -> list[T]:
    """Return `list(items)`, built in steps."""
    found: list[T] = []
    await each(slices(items), found.extend)
    return found


async def to_dict(pairs: Iterable[tuple[K, T]]) -> dict[K, T]:
    """Return `dict(pairs)`, built in steps."""
    found: dict[K, T] = {}
    await each(slices(pairs), found.update)
    return found
