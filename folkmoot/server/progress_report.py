"""Reports the progress of long tasks, such as restoring the state or receiving a snapshot.

The server passes approximate figures to a `Reporter`, which logs them periodically. A program that
draws a progress bar can read `Reporter.present` instead, and disable the logger.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Mapping
from typing import Any

from folkmoot.core import lazy_attrs
from folkmoot.runtime import loggers

log = loggers.progress

SAY_S = 2.0
"""The interval between log lines about a long task."""


@lazy_attrs.frozen
class Progress:
    """The progress of one long task."""

    what: str
    done: int
    total: int | None
    """None if the total is not known yet."""
    unit: str
    """"bytes" or "entries"."""

    def __str__(self) -> str:
        of = "" if self.total is None else f" of {self.total:,}"
        return f"{self.what}: {self.done:,}{of} {self.unit}"


def of_snapshot(receiving: Mapping[str, Any] | None) -> Progress | None:
    """Convert the "receiving" field of `Snapshots.status` to a `Progress`."""
    if receiving is None:
        return None
    what = f"the snapshot up to {receiving['index']}"
    if receiving["phase"] == "receiving":
        done, total = receiving["received_bytes"], receiving["size_bytes"]
        return Progress(f"receiving {what}", done, total, "bytes")
    done, total = receiving["restored_entries"], receiving["live_entries"]
    return Progress(f"restoring {what}", done, total, "entries")


class Reporter:
    """Accepts progress updates at any rate, and logs at most one every SAY_S seconds."""

    def __init__(self, clock: Callable[[], float] = time.monotonic) -> None:
        self.present: Progress | None = None
        """The progress of the running task, if there is one."""
        self._clock = clock
        self._log_at = 0.0

    def report(self, progress: Progress | None) -> None:
        """Record the current progress, or None when the task has ended."""
        if progress is None or self.present is None:
            self._log_at = self._clock() + SAY_S
        self.present = progress
        if progress is not None and self._clock() >= self._log_at:
            self._log_at = self._clock() + SAY_S
            log.info("%s", progress)
