"""Requests a compaction when the log would make the next start slow.

Pure: no I/O, no clock, no randomness.

The trigger uses an estimate of the replay time, because the log's size predicts that time poorly. 8
MiB of large values is replayed in a few hundredths of a second, and 8 MiB of lock commands in
several seconds.
"""

from __future__ import annotations

import math

from folkmoot.core.budget.disk import DiskBudget
from folkmoot.core.protocol.replay_cost import restore_us

REST_FACTOR = 16
REST_MAX_S = 10.0
"""After a compaction, the trigger is disabled for REST_FACTOR times its duration, up to this limit.
A busy server or a slow disk therefore spends little of its time on early compactions.
"""


class ReplayTrigger:
    """Fires when the log since the last compaction began would take too long to replay.

    The time limit grows with the snapshot's size. Each `replay_us` argument is a reading of
    `Multiplexer.replay_us`, the estimated time to replay all batches applied so far.
    """

    def __init__(self, limit_us: int | None, budget: DiskBudget) -> None:
        """Without a limit, the trigger never fires."""
        self.is_enabled = limit_us is not None
        self._base_us = math.inf if limit_us is None else limit_us
        self._budget = budget
        self._frozen_us = 0
        self._began_at = math.inf
        self._cooldown_until = -math.inf
        self.poll_at_us = self._base_us
        """The value of `replay_us` at which `poll` must be called."""
        self.poll_at = math.inf
        """The time at which `poll` must be called."""

    @property
    def limit_us(self) -> float:
        """The estimated replay time at which a compaction is due."""
        return self._base_us + restore_us(self._budget.state_bytes, self._budget.item_bytes) // 2

    def share_of_limit(self, replay_us: int) -> float:
        """Return the time to replay the log since `count_from`, as a fraction of `limit_us`."""
        return (replay_us - self._frozen_us) / self.limit_us

    def poll(self, replay_us: int, now: float) -> bool:
        """Return whether a compaction is due, and schedule the next poll.

        It is due if the replay time has reached the limit, the cooldown after the previous
        compaction is over, and the disk has space to spare.
        """
        due_us = self._frozen_us + self.limit_us
        is_reached = replay_us >= due_us
        is_cooling_down = now < self._cooldown_until
        self.poll_at_us = math.inf if is_reached else due_us
        self.poll_at = self._cooldown_until if is_reached and is_cooling_down else math.inf
        return is_reached and not is_cooling_down and self._budget.has_spare_space

    def began(self, now: float) -> None:
        """Record the start of a compaction."""
        self._began_at = min(self._began_at, now)

    def count_from(self, replay_us: int) -> None:
        """Count replay time from `replay_us`, where a snapshot has just been begun or restored."""
        self._frozen_us = replay_us
        self.poll_at_us, self.poll_at = replay_us + self._base_us, math.inf

    def finished(self, now: float) -> None:
        """Start the cooldown that follows a compaction."""
        took_s, self._began_at = max(now - self._began_at, 0.0), math.inf
        self._cooldown_until = now + min(REST_FACTOR * took_s, REST_MAX_S)
