"""An estimate of the disk space that the next compaction still needs.

Pure: no I/O, no clock, no randomness.

A compaction rewrites all records and copies the live part of the log before it can remove anything.
If that does not fit, the log only grows and deleting does not help.

    needed = records + uncompacted log - what the running compaction has written

The log that the configured reserve covers (`normal_log_bytes`) is left out. So are unacknowledged
answers and events: they change without any log, and `DiskBudget` counts their current size.
"""

from __future__ import annotations

from folkmoot.core.config import StorageConfig


def _normal_log_bytes(config: StorageConfig) -> int:
    usual_bytes = config.compaction_log_bytes + config.segment_bytes
    if not config.reserve_bytes:
        return usual_bytes
    # A quarter is for records (`reserve_beside`), an eighth may be written between measurements,
    # and sealing the active segment allocates another.
    covered_bytes = config.reserve_bytes * 5 // 8 - config.log_room_bytes - config.segment_bytes
    return min(usual_bytes, covered_bytes)


class CompactionEstimate:
    """Tracks the size of a server's next compaction.

    - `_log_bytes` were applied after the installed snapshot; `_frozen_bytes` of them are frozen.
    """

    def __init__(self, config: StorageConfig) -> None:
        self._config = config
        self.normal_log_bytes = _normal_log_bytes(config)
        """The log between two compactions, as far as the configured reserve can hold a copy.
        Negative for the smallest reserves, which do not even cover the fixed costs."""
        self.reset(0)

    def reset(self, unacked_bytes: int) -> None:
        """Start from a restored snapshot that holds this much unacknowledged data."""
        self._log_bytes = self._frozen_bytes = 0
        self.unapplied_bytes = 0
        """Log that was on disk but not applied at the last measurement."""
        self.did_not_fit = False
        """The last compaction was abandoned, so only deletes can make the next one fit."""
        self._saved_unacked_bytes = self._frozen_unacked_bytes = unacked_bytes
        self._idle_bytes = 0
        """The most free space seen during this compaction, less the log applied since."""

    def applied(self, size_bytes: int) -> None:
        """Count applied log."""
        self._log_bytes += size_bytes
        self._idle_bytes -= size_bytes

    def frozen(self, unacked_bytes: int) -> None:
        """Note that the state was frozen with this much unacknowledged data."""
        self._frozen_bytes, self._frozen_unacked_bytes = self._log_bytes, unacked_bytes

    def compacted(self) -> None:
        """Note that the frozen state is now the installed snapshot."""
        self.did_not_fit = False
        self._idle_bytes = 0  # the next one may begin before the next measurement
        self._log_bytes -= self._frozen_bytes
        self._frozen_bytes, self._saved_unacked_bytes = 0, self._frozen_unacked_bytes

    @property
    def backlog_bytes(self) -> int:
        """Uncompacted log beyond the normal amount; negative while compaction keeps up."""
        return self._log_bytes + self.unapplied_bytes - self.normal_log_bytes

    def needed_bytes(
        self, free_bytes: int, state_bytes: int, unacked_bytes: int, *, is_running: bool
    ) -> int:
        """Return what the running or next compaction has yet to write.

        Unacknowledged data is weighed as memory, which exceeds its size in a file. So no more of it
        is subtracted here than the budget currently counts.
        """
        free_bytes += self.unapplied_bytes  # the compaction did not write these
        self._idle_bytes = max(self._idle_bytes, free_bytes) if is_running else free_bytes
        written_bytes = self._idle_bytes - free_bytes
        needed_bytes = max(state_bytes - min(self._saved_unacked_bytes, unacked_bytes), 0)
        needed_bytes += max(self.backlog_bytes, 0)
        return max(needed_bytes - written_bytes, 0)

    def was_acknowledged(self, unacked_bytes: int) -> bool:
        """Return whether clients have since acknowledged a segment's worth of the snapshot."""
        return self._saved_unacked_bytes - unacked_bytes >= self._config.segment_bytes
