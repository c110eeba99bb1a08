"""Finds the topics whose cursors are far behind, by examining only those that have changed.

Pure: no I/O, no clock, no randomness. This is not replicated state.

It learns of changes in the same way as `queue_census.py`.
"""

from __future__ import annotations

from collections.abc import Mapping
from itertools import islice
from typing import Any

from folkmoot.core.state.machine import is_built_in
from folkmoot.core.state.resources.resource import Resource

TOPICS_PER_REPORT = 20_000
"""The most changed topics that one report examines. The next continues with the rest."""


class BacklogCensus:
    """Caches each large backlog, by the name of its topic."""

    def __init__(self) -> None:
        self.stale: dict[str, Resource] = {}
        """The topics that have changed since they were examined, in order of their first change."""
        self._large: dict[str, Any] = {}

    def forget(self, name: str) -> None:
        """Remove what is known about a topic."""
        self.stale.pop(name, None)
        self._large.pop(name, None)

    def large(self) -> Mapping[str, Any]:
        """Return each large `Backlog`, by the name of its topic. Call it between batches."""
        for resource in list(islice(self.stale.values(), TOPICS_PER_REPORT)):
            self._examine(resource)
        return self._large

    def _examine(self, resource: Resource) -> None:
        self.forget(resource.name)
        machine: Any = resource.machine
        if not is_built_in(type(machine)):  # it is broken, or a custom type named "topic"
            return
        resource.touched = 0
        if (backlog := machine.folkmoot_backlog) and backlog.is_large:
            self._large[resource.name] = backlog
