"""How much disk space a compaction needs, and how much of that the configured reserve covers.

Pure: no I/O, no clock, no randomness.

A compaction writes all records and copies the live part of the log before it can remove anything.
The budget assumes the worst case, in which all of the uncompacted log is live.
"""

from __future__ import annotations

from folkmoot.core.config import StorageConfig


def covered_log_bytes(config: StorageConfig) -> int:
    """Return how many bytes of log a compaction can copy within the configured reserve.

    The result is negative for the smallest reserves, which do not even cover the fixed costs.
    """
    usual_bytes = config.compaction_log_bytes + config.segment_bytes
    if not config.reserve_bytes:
        return usual_bytes
    # A quarter of the reserve is for the snapshot's records (see `reserve_beside`), and an eighth
    # may be written between two measurements. Sealing the active segment also allocates a new
    # segment.
    covered_bytes = config.reserve_bytes * 5 // 8 - config.log_room_bytes - config.segment_bytes
    return min(usual_bytes, covered_bytes)


def effective_reserve(config: StorageConfig, record_bytes: int, log_bytes: int) -> int:
    """Return the free space below which a disk is low.

    This is the configured reserve, plus any further space that the next compaction needs in order
    to write `record_bytes` of snapshot records and copy `log_bytes` of log. It is 0 if the
    configured reserve is 0.
    """
    return config.reserve_beside(record_bytes + max(log_bytes - covered_log_bytes(config), 0))


def snapshot_space(config: StorageConfig, snapshot_bytes: int) -> int:
    """Return the disk space that a member keeps free for receiving a snapshot.

    A member with a full disk stops storing entries and falls behind. It may then need the leader's
    snapshot to catch up, once clients have deleted data.

    The result is one log segment for the install, plus the snapshot's size. The snapshot gets at
    most half of the part of the reserve that has no other use, which leaves the other half for the
    log.
    """
    assigned_bytes = config.log_room_bytes + covered_log_bytes(config) + config.segment_bytes
    unassigned_bytes = config.reserve_bytes * 3 // 4 - assigned_bytes
    return config.segment_bytes + min(snapshot_bytes, unassigned_bytes // 2)
