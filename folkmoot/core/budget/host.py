"""Free-space rules for commands and views, which have no server budget to consult.

Pure: no I/O, no clock, no randomness.
"""

from __future__ import annotations

from collections.abc import Iterable

DISK_HEADROOM_MIN_BYTES = 500_000_000
MEMORY_MIN_BYTES = 256 << 20
MEMORY_RESERVE_BYTES = 256 << 20


def fits(size_bytes: int, free_bytes: int) -> bool:
    """Return whether the free space can hold `size_bytes`."""
    return size_bytes <= free_bytes


def headroom(free_bytes: int, reserve_bytes: int) -> int:
    """Return the bytes left before writes are rejected; negative below the reserve."""
    return free_bytes - reserve_bytes


def majority_capacity(capacities: Iterable[int], voters: int) -> int | None:
    """Return how many bytes of data a majority of the voters can each hold.

    Returns None if `capacities` covers less than a majority of `voters`.
    """
    ranked = sorted(capacities, reverse=True)
    return ranked[voters // 2] if len(ranked) > voters // 2 else None


def is_disk_tight(free_bytes: int, reserve_bytes: int) -> bool:
    """Return whether a disk is close enough to its reserve to warn an operator."""
    return headroom(free_bytes, reserve_bytes) < DISK_HEADROOM_MIN_BYTES


def is_memory_tight(free_bytes: int) -> bool:
    """Return whether a host has little enough memory to warn an operator."""
    return free_bytes < MEMORY_MIN_BYTES


def default_memory_reserve(free_bytes: int | None) -> int:
    """Return how much memory a dedicated server process keeps free by default.

    This is a quarter of the memory that is free at startup, up to MEMORY_RESERVE_BYTES. It is 0 if
    the free memory is unknown.
    """
    return min(MEMORY_RESERVE_BYTES, max(free_bytes or 0, 0) // 4)
