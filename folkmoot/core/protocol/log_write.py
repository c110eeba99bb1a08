"""The disk writes that Raft requests and the storage performs.

Pure: no I/O, no clock, no randomness.
"""

from __future__ import annotations

import attrs

from folkmoot.core import lazy_attrs
from folkmoot.core.protocol.batch import Batch
from folkmoot.core.types import NodeId


@lazy_attrs.frozen
class HardState:
    """The current term and vote, which are persisted together atomically (§3.8)."""

    term: int = 0
    voted_for: NodeId | None = None
    """The candidate voted for in `term`. It is cleared only when the term rises."""

    def may_become(self, term: int, voted_for: int | None) -> bool:
        """Return whether the change is legal: the term never falls, and its vote is final."""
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
    """One request to the storage. Writes are performed in order of `number`.

    Within a write, the order is `hard_state`, `install`, `truncate_after`, `batches`.
    """

    number: int
    hard_state: HardState | None = None
    truncate_after: int | None = None
    batches: list[Batch] = attrs.field(factory=list)
    install: LogPoint | None = None
    """If set, atomically replace the whole log with the snapshot that ends at this point.

    An install always starts a new write.
    """
