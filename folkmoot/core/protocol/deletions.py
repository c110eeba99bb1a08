"""The record of recent deletions, for readers that had no session to receive the event.

Pure: no I/O, no clock, no randomness.

Without it, a client could not tell a deleted resource from one that was removed as idle. The record
maps a short hash of each name to the log index of its latest deletion, oldest first.
"""

from __future__ import annotations

import hashlib

DELETIONS_LEVEL = 9
DELETIONS_MAX = 10_000
"""The most names that are remembered. One more replaces the oldest."""


def record_deletion(deletions: dict[bytes, int], name: str, index: int) -> None:
    """Record that the entry at `index` deleted the resource of that name."""
    key = _key(name)
    deletions.pop(key, None)
    deletions[key] = index
    if len(deletions) > DELETIONS_MAX:
        del deletions[next(iter(deletions))]


def deleted_at(deletions: dict[bytes, int], name: str) -> int:
    """Return the log index of a name's latest deletion, or 0 if none is remembered."""
    return deletions.get(_key(name), 0)


def _key(name: str) -> bytes:
    return hashlib.blake2b(name.encode(), digest_size=12).digest()
