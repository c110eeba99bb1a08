"""Warns if one client runs different jobs under one schedule name.

They compete for each occurrence as two processes would, so each of them silently misses runs.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from typing import TYPE_CHECKING
from weakref import WeakKeyDictionary

from folkmoot.core.diagnostics.unapplied import report_unapplied
from folkmoot.core.diagnostics.usage_hints import caller_line

if TYPE_CHECKING:
    from folkmoot.core.client.resource import ResourceHandle

_RUNNING: WeakKeyDictionary[ResourceHandle, list[ScheduledJob]] = WeakKeyDictionary()


class ScheduledJob:
    """A function and its timing. Create it during the application's call, to record that line."""

    def __init__(self, function: object, occurrences: object) -> None:
        # The blocking API passes an adapter of the application's function.
        function = getattr(function, "_folkmoot_adapts", function)
        if isinstance(function, partial):
            function = function.func, function.args, function.keywords
        self._definition = function, getattr(occurrences, "__dict__", occurrences)
        self._line = caller_line()

    @contextmanager
    def running(self, schedule: ResourceHandle) -> Iterator[None]:
        """Count this job as running during the block, and warn if a different one is."""
        jobs = _RUNNING.setdefault(schedule, [])
        if any(map(self._differs_from, jobs)):
            report_unapplied("schedule_name", self._line, schedule.name)
        jobs.append(self)
        try:
            yield
        finally:
            jobs.remove(self)

    def _differs_from(self, other: ScheduledJob) -> bool:
        try:
            return self._definition != other._definition
        except Exception:  # noqa: BLE001 - arguments such as arrays cannot be compared
            return True
