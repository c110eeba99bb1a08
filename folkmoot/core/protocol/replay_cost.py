"""Estimates of how long a start takes to replay a log and to restore a snapshot.

Pure: no I/O, no clock, no randomness. The estimates are counted rather than timed, so that equal
logs are compacted alike. They are microseconds of one 2 GHz core, and are not replicated state.
"""

from __future__ import annotations

from folkmoot.core.config import StorageConfig

BATCH_US = 30
"""Reading, verifying and starting one batch."""
ENTRY_US = 5
"""One entry. Each unit of work that it charges to its batch adds a microsecond."""
RESOURCE_US = 60
"""Creating a resource, and later removing it."""
LOG_BYTES_PER_US = 256
_RECORD_BYTES_PER_US = 8
_ITEM_BYTES_PER_US = 128
AUTOMATIC_LIMIT_US = 100_000
"""About a quarter of the time that a server's process takes to start."""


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
