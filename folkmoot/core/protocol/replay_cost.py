"""Estimates of how long a start takes to replay a log and to restore a snapshot.

Pure: no I/O, no clock, no randomness. The estimates are counted rather than timed, so that equal
logs are compacted alike. They are microseconds of one 2 GHz core, and are not replicated state.
"""

from __future__ import annotations

from folkmoot.core.config import StorageConfig

BATCH_US = 30
"""The cost of reading and verifying one batch, and of preparing to apply it."""
ENTRY_US = 5
"""The base cost of an entry. Each unit of work that it charges to its batch adds 1 µs."""
RESOURCE_US = 60
"""The cost of creating a resource and later removing it."""
LOG_BYTES_PER_US = 256
_RECORD_BYTES_PER_US = 8
_ITEM_BYTES_PER_US = 128
AUTOMATIC_LIMIT_US = 100_000
"""The default replay time that triggers a compaction: about a quarter of a server's start-up."""


def restore_us(record_bytes: int, item_bytes: int) -> int:
    """Return a low estimate of the time to restore a snapshot of this size."""
    return record_bytes // _RECORD_BYTES_PER_US + item_bytes // _ITEM_BYTES_PER_US


def replay_limit_us(config: StorageConfig, *, has_custom_machines: bool) -> int | None:
    """Return the replay time that triggers a compaction, or None if only bytes do.

    A custom machine whose `snapshot()` is incomplete works until its first compaction, so that
    compaction is never brought forward unless the operator asks for it.
    """
    if config.compaction_replay_s:
        return max(round(config.compaction_replay_s * 1e6), 1)
    default = StorageConfig()
    is_tuned = (
        config.compaction_log_bytes != default.compaction_log_bytes
        or config.segment_bytes != default.segment_bytes
    )
    return None if has_custom_machines or is_tuned else AUTOMATIC_LIMIT_US
