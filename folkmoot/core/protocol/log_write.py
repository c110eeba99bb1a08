"""One step of the disk, as consensus orders it and the storage does it.

Pure: no I/O, no clock, no randomness.
"""

from __future__ import annotations

import attrs

from folkmoot.core import lazy_attrs
from folkmoot.core.protocol.batch import Batch
from folkmoot.core.types import NodeId


@lazy_attrs.frozen
class HardState:
    """The term and the vote: one atomic record, which survives a crash as the log does (§3.8)."""

    term: int = 0
    voted_for: NodeId | None = None
    """The vote of this very term; cleared only when the term rises."""

    def may_become(self, term: int, voted_for: int | None) -> bool:
        """Say whether figure 3.1 allows the change."""
        if term != self.term:
            return term > self.term
        return self.voted_for is None or voted_for == self.voted_for


@lazy_attrs.frozen
class LogPoint:
    """A place in the log: an entry, with its term and log time."""

    index: int = 0
    term: int = 0
    log_time: int = 0


BEGINNING = LogPoint()
"""Before the first entry."""


@lazy_attrs.define
class Write:
    """One step of the disk. Writes are done in order of number.

    Within one the order is: hard state, install, cut, append.
    """

    number: int
    hard_state: HardState | None = None
    truncate_after: int | None = None
    batches: list[Batch] = attrs.field(factory=list)
    install: LogPoint | None = None
    """Discard the whole log and start behind this point, with the snapshot that ends there: all of
    it or nothing. It begins a write of its own.
    """
