"""How a client marks a write with an idempotency key, so that its copies are applied only once.

Pure: no I/O, no clock, no randomness.

A session's sequence numbers already do that for its own retries. A key also covers copies that come
through other sessions, as when an HTTP request is repeated on another gateway.

The directory's `folkmoot_once` is a marker entry before one command or transaction, in the same
frame. The write and its key are thus applied in one step (core/state/applying/keyed_writes.py).
"""

from __future__ import annotations

from enum import IntEnum

ONCE = "folkmoot_once"
"""The name of the marker command."""
KEY_BYTES = 16
FINGERPRINT_BYTES = 8
KEY_TTL_MAX_MS = 24 * 3600 * 1000

REPLAYED = "folkmoot.replayed"
"""The error code of a command in a copy. The client takes the error's data as the result."""
RECORDED = "folkmoot.recorded"
"""The error code of a command that `Mode.GUARD` stopped. Its data is the recorded results."""
KEY_REUSED = "idempotency_key_reused"
"""The error code of a command whose key was recorded with another fingerprint."""


class Mode(IntEnum):
    """What a marker does with its key."""

    RECORD = 0
    """Replay the recorded results. If there are none, apply the write and record its results."""
    RECORD_CHANGE = 1
    """Like RECORD, for a write that returns None if its condition fails. That is not recorded."""
    GUARD = 2
    """Apply the write only if the key is not recorded, and record nothing."""
    UNDO = 3
    """Like GUARD, for a write that leads to no record. The limits on keys do not refuse it."""
    FENCE = 4
    """Ignore the key: only the marker's fence decides whether the write is applied."""
