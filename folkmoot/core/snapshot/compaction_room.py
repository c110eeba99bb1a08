"""The room that the next compaction needs on the disk, and the reserve that follows from it.

Pure: no I/O, no clock, no randomness. `compaction_policy.py` drives it.

A compaction writes all records anew, and what lives of the log since the last one, before it can
remove anything. If that does not fit, the log only grows, and deleting does not help. So commands
are refused while there is still room for it:

    reserve = storage.reserve_bytes + records + log not compacted yet - what is written of that

An ordinary amount of either is left out: `storage.reserve_bytes` is there for that. So are answers
and events that clients have not acknowledged: they come and go without any log, and are reckoned
with as they are now (`core/replica/upkeep.py`).
"""

from __future__ import annotations

from folkmoot.core.config import StorageConfig


class CompactionRoom:
    """What one server knows of its next compaction's size.

    - `_log_bytes` were applied behind the installed snapshot; `_frozen_bytes` of them are frozen.
    """

    def __init__(self, config: StorageConfig, kept_bytes: int) -> None:
        self._config = config
        self._log_bytes = self._frozen_bytes = 0
        self._saved_kept_bytes = self._frozen_kept_bytes = kept_bytes
        """Unacknowledged answers and events: in the installed snapshot, and in the last freeze."""
        self._idle_bytes = 0
        """What was free when no compaction was under way, less the log that has come since."""

    def applied(self, size_bytes: int) -> None:
        """So much more log was applied."""
        self._log_bytes += size_bytes
        self._idle_bytes -= size_bytes

    def frozen(self, kept_bytes: int) -> None:
        """The state is frozen, with so much that clients have not acknowledged."""
        self._frozen_bytes, self._frozen_kept_bytes = self._log_bytes, kept_bytes

    def compacted(self) -> None:
        """What was frozen is installed."""
        self._log_bytes -= self._frozen_bytes
        self._frozen_bytes, self._saved_kept_bytes = 0, self._frozen_kept_bytes

    def reserve(
        self, free_bytes: int, state_bytes: int, kept_bytes: int, *, is_running: bool
    ) -> int:
        """Return the reserve beside a state file of that size; `is_running`: a compaction is.

        `kept_bytes` are not acknowledged now. They are weighed as memory, which is more than they
        take in a file: so no more of them is left out than is reckoned with elsewhere.
        """
        config = self._config
        if not is_running:
            self._idle_bytes = free_bytes
        written_bytes = max(self._idle_bytes - free_bytes, 0)
        ordinary_bytes = config.compaction_log_bytes + config.segment_bytes
        needed_bytes = max(state_bytes - min(self._saved_kept_bytes, kept_bytes), 0)
        needed_bytes += max(self._log_bytes - ordinary_bytes, 0)
        return config.reserve_beside(needed_bytes - written_bytes)

    def was_acknowledged(self, kept_bytes: int) -> bool:
        """Whether the snapshot holds much that clients have acknowledged since."""
        return self._saved_kept_bytes - kept_bytes >= self._config.segment_bytes
