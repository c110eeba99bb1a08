"""Cached figures of all queues and schedules, so that monitoring reads only the changed ones.

Pure: no I/O, no clock, no randomness. This is not replicated state.

`Changes.touch_resource` marks a queue as stale here, but normally runs only for the queue's first
change after a snapshot. Resetting `Resource.touched` after counting the queue makes it run for the
next change too, so commands need no separate check for monitoring.
"""

from __future__ import annotations

from collections.abc import Mapping
from heapq import nlargest
from itertools import islice
from typing import Any

from folkmoot.core.state.machine import is_built_in
from folkmoot.core.state.resources.resource import Resource

COUNTS = "ready", "running", "delayed", "dead"
AGES = "ready_age", "running_age", "blocked_age"
"""The names of the age figures. Each is in seconds, or None if unknown or there is no such job.

`_blocked_ms` defines "blocked_age".
"""
_TALLIES = *COUNTS, "dropped", "expired", "dead_max"
FIGURES = _TALLIES + AGES
COUNTED_TYPES = "queue", "schedule"
FLAGS = "paused_queues", "paused_schedules", "failed_schedules"


class QueueCensus:
    """Caches each queue's job counts and job ages, in one dict per figure, keyed by queue name.

    Zero counts and unknown ages are omitted. An age is stored minus the log time at which it was
    measured, in milliseconds, so adding the current log time gives the current age.
    """

    def __init__(self) -> None:
        self.stale: dict[str, Resource] = {}
        """The queues that have changed since they were counted, in order of their first change."""
        self._columns: dict[str, dict[str, int]] = {figure: {} for figure in FIGURES}
        self.flagged: dict[str, dict[str, str]] = {flag: {} for flag in FLAGS}
        """For each flag, the names that it applies to. A failed schedule's value is its error."""

    def forget(self, name: str) -> None:
        """Remove a queue's figures."""
        self.stale.pop(name, None)
        for column in self._columns.values():
            column.pop(name, None)
        for names in self.flagged.values():
            names.pop(name, None)

    def refresh(self, count_max: int, now_ms: int) -> int:
        """Count up to `count_max` stale queues, and return how many. Call it between batches."""
        resources = list(islice(self.stale.values(), count_max))
        for resource in resources:
            self.forget(resource.name)
            machine: Any = resource.machine
            if is_built_in(type(machine)):  # neither broken, nor a custom type named "queue"
                resource.touched = 0
                if resource.type_name == "queue":
                    self._store(resource.name, machine, now_ms)
                else:
                    self._store_schedule(resource.name, machine)
        return len(resources)

    def totals(self) -> dict[str, int]:
        """Return the sum of each count over all queues."""
        return {figure: sum(self._columns[figure].values()) for figure in COUNTS}

    def maxima(self, now_ms: int) -> dict[str, float | None]:
        """Return the greatest value of each figure in any queue."""
        return {
            figure: _value(figure, max(column.values(), default=None), now_ms)
            for figure, column in self._columns.items()
        }

    def figures_of(self, name: str, now_ms: int) -> dict[str, float | None]:
        """Return one queue's figures. A missing queue counts as empty."""
        return {
            figure: _value(figure, column.get(name), now_ms)
            for figure, column in self._columns.items()
        }

    def largest(self, figure: str, count: int) -> list[str]:
        """Return the names of the queues with the greatest values of a figure."""
        column = self._columns[figure]
        return nlargest(count, column, key=column.__getitem__)

    def _store(self, name: str, machine: Any, now_ms: int) -> None:
        figures = machine.figures(now_ms)
        blocked_ms = _blocked_ms(figures, machine.held_up_ms(now_ms))
        if figures["paused"]:
            self.flagged["paused_queues"][name], blocked_ms = "", None
        for figure in _TALLIES:
            if figures[figure]:
                self._columns[figure][name] = figures[figure]
        ages_ms = figures["oldest_ready_ms"], figures["oldest_running_ms"], blocked_ms
        for figure, age_ms in zip(AGES, ages_ms, strict=True):
            if age_ms is not None:
                self._columns[figure][name] = age_ms - now_ms

    def _store_schedule(self, name: str, machine: Any) -> None:
        if machine.folkmoot_is_paused:
            self.flagged["paused_schedules"][name] = ""
        if error := machine.folkmoot_last_error:
            self.flagged["failed_schedules"][name] = error


def _blocked_ms(figures: Mapping[str, Any], by_delay_ms: int | None) -> int | None:
    """Estimate how long a queue's ready jobs have been held up by other jobs, or return None.

    A job is held up by an earlier job with the same key, or by running jobs that occupy the
    workers.
    """
    if not figures["running"]:
        return by_delay_ms
    ready_ms: int | None = figures["oldest_ready_ms"]
    running_ms: int | None = figures["oldest_running_ms"]
    if ready_ms is not None and running_ms is not None:
        return max(min(ready_ms, running_ms), by_delay_ms or 0)
    return ready_ms if figures["blocked"] else None


def _value(figure: str, stored: int | None, now_ms: int) -> float | None:
    if stored is None:
        return None if figure in AGES else 0
    return (stored + now_ms) / 1000 if figure in AGES else stored
