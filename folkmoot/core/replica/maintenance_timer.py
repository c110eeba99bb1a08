"""Schedules the next turn that includes maintenance.

Pure: no I/O, no clock, no randomness.
"""

from __future__ import annotations

import math


class MaintenanceTimer:
    """Tracks when maintenance is due. Any component can request an earlier time."""

    def __init__(self) -> None:
        self.due_at = -math.inf
        """When the next turn must run, even without input."""
        self.poll_at = -math.inf
        """Any iteration of the main loop from this time on includes maintenance. Unlike `due_at`,
        this time does not wake the loop. It is earlier than `due_at` while a task must be polled
        after every input.
        """
        self.was_requested = False
        """Whether `request` was called since this turn's maintenance began."""

    def request(self) -> None:
        """Request maintenance in the next turn. A caller outside a turn must also wake the loop."""
        self.due_at = self.poll_at = -math.inf
        self.was_requested = True

    def by(self, at: float) -> None:
        """Request maintenance no later than `at`."""
        if at < self.due_at:
            self.due_at = at
            self.poll_at = min(self.poll_at, at)
