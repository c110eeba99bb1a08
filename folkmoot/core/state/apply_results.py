"""The output of applying a batch, from which a server responds to its connected clients.

Pure: no I/O, no clock, no randomness.

Every server builds the same output, whichever clients are connected to it.
"""

from __future__ import annotations

from bisect import bisect_left
from enum import Enum
from operator import itemgetter
from typing import Any, ClassVar, NamedTuple

import attrs

from folkmoot.core import lazy_attrs
from folkmoot.core.diagnostics.audit import Audited
from folkmoot.core.diagnostics.trace import TraceEvent
from folkmoot.core.protocol.fault_record import Fault
from folkmoot.core.state.machine_faults import ResourceFailed


class Untaken(Enum):
    """Why commands were deferred. They keep their sequence numbers, and are resent."""

    EARLY = "others must come before them"
    FULL = "the session has to acknowledge answers first"
    LATE = "those before them have told as much as one batch may"


@lazy_attrs.define
class Results:
    """The results of consecutive commands of one session, as sent in a RESULTS frame.

    The session caches this same object until it is acknowledged, so it must not be modified.
    """

    session_id: int
    first_sequence: int
    index: int
    """The log index of the last command."""
    values: list[Any]
    errors: list[list[Any]] | None
    """[offset into `values`, code, message, data] per failed command, in order; None if none."""
    size_bytes: int = 0
    """The approximate memory that these results take in the session's result cache.

    A slice made by `part` keeps the size of the `Results` that it was taken from.
    """
    untaken: Untaken | None = None
    """Why the commands were deferred, or None if these are results for the client.

    This cannot be inferred from an error code, because a machine's own error may use that code.
    """

    @property
    def last_sequence(self) -> int:
        """The sequence number of the last command."""
        return self.first_sequence + len(self.values) - 1

    def part(self, first: int, last: int) -> Results:
        """Return the available results for the sequence numbers `first` to `last`, inclusive.

        The cost is proportional to the size of the slice.
        """
        begin = max(first - self.first_sequence, 0)
        end = min(last - self.first_sequence + 1, len(self.values))
        if begin == 0 and end == len(self.values):
            return self
        errors = self.errors
        if errors:
            there = slice(*(bisect_left(errors, at, key=itemgetter(0)) for at in (begin, end)))
            errors = [[offset - begin, *fields] for offset, *fields in errors[there]]
        return Results(
            self.session_id,
            self.first_sequence + begin,
            self.index - (len(self.values) - end),
            self.values[begin:end],
            errors or None,
            self.size_bytes,
        )


@lazy_attrs.define
class Opened:
    """The outcome of an OPEN_SESSION entry. `secret_hash` identifies the requesting client."""

    secret_hash: bytes
    session_id: int
    timeout_ms: int
    refused: list[Any] | None
    """The error as [code, message, data] if the request was refused. `session_id` is then 0."""


@lazy_attrs.define
class Kept:
    """Confirmation that a keep-alive has renewed a live session."""

    session_id: int
    number: int
    index: int


@lazy_attrs.define
class Ended:
    """Notice that a session has ended.

    Reasons include "expired", "closed", "restored" (the cluster was restored from a backup) and
    "unknown" (an entry named a session that no longer exists).
    """

    session_id: int
    reason: str
    index: int


class LeaseEnded(Ended):
    """Notice that a lease has ended. `session_id` is the lease's ID."""

    __slots__ = ()


@lazy_attrs.frozen
class Found:
    """A decoded FINDINGS entry: one server's report of where state machines did or did not fail.

    Servers compare these reports to detect divergence (core/state/machine_faults/votes.py).
    """

    node_id: int
    faults: list[Fault]
    unsaved: list[int]
    """The IDs of the resources whose machines the reporting server could not serialize.

    Every server tries to serialize them when it applies the report, so all get the same outcome.
    """
    startup_index: int | None = None
    """The reporting server's last log index when it started, if the report includes that."""
    diverged: list[int] = attrs.field(factory=list)
    """The IDs of the resources to break, because no majority agrees on their results."""


@lazy_attrs.frozen
class Flooded(TraceEvent):
    """A batch had more events than can be sent, and those of this resource were left out."""

    severity: ClassVar[str] = "warning"
    resource: str
    sessions: int

    def __str__(self) -> str:
        return (
            f"one batch of commands had more events than can be sent; those of {self.resource} "
            f"were dropped first, and its {self.sessions} sessions must resynchronize. "
            "Make fewer changes at a time, or use fewer watches"
        )


@lazy_attrs.frozen
class LevelRise:
    """The entry at `index` has raised the feature level."""

    index: int
    old: int
    new: int


@lazy_attrs.define
class Resynced:
    """A session was sent a `resync` event, in place of a resource's events that were dropped."""

    session_id: int
    resource_id: int


class Dropped(NamedTuple):
    """A queue has given up on a job."""

    kind: str
    """The kind of note with which it said so (`journal.py`)."""
    queue: str


@lazy_attrs.define
class Applied:
    """The results and events of a batch, which a server passes on to its own clients."""

    results: list[Results] = attrs.field(factory=list)
    """Command results in log order, including cached results for duplicates."""
    notices: dict[type, list[Any]] = attrs.field(factory=dict)
    """All other output, by its type and in log order. Most batches have none."""
    dirty: dict[int, None] = attrs.field(factory=dict, init=False)
    """The IDs of live sessions with new events, in the order of their first new event."""

    def add(self, notice: object) -> None:
        """Add a notice, of a type that one of the properties returns."""
        self.notices.setdefault(type(notice), []).append(notice)

    @property
    def opened(self) -> list[Opened]:
        """The outcomes of requests to open a session."""
        return self.notices.get(Opened, [])

    @property
    def kept(self) -> list[Kept]:
        """The confirmations of keep-alives."""
        return self.notices.get(Kept, [])

    @property
    def ended(self) -> list[Ended]:
        """The sessions that have ended."""
        return self.notices.get(Ended, [])

    @property
    def leases_ended(self) -> list[LeaseEnded]:
        """The leases that have ended."""
        return self.notices.get(LeaseEnded, [])

    @property
    def failed(self) -> list[ResourceFailed]:
        """The resources that broke."""
        return self.notices.get(ResourceFailed, [])

    @property
    def found(self) -> list[Found]:
        """The servers' reports of machine faults."""
        return self.notices.get(Found, [])

    @property
    def audited(self) -> list[Audited]:
        """The records for the audit log."""
        return self.notices.get(Audited, [])

    @property
    def dropped(self) -> list[Dropped]:
        """The jobs that queues gave up on."""
        return self.notices.get(Dropped, [])

    @property
    def resyncs(self) -> int:
        """The number of `resync` events that were published."""
        return len(self.notices.get(Resynced, ()))

    @property
    def level_rise(self) -> LevelRise | None:
        """The last rise of the feature level, if any."""
        return self.notices[LevelRise][-1] if LevelRise in self.notices else None

    @property
    def flooded(self) -> Flooded | None:
        """A warning about the first resource whose events were omitted, if any."""
        return self.notices[Flooded][0] if Flooded in self.notices else None
