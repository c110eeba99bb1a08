"""The result of applying a batch: what a server must tell its own clients, as data.

Pure: no I/O, no clock, no randomness. Built for every batch alike on every server.
"""

from __future__ import annotations

from bisect import bisect_left
from enum import Enum
from operator import itemgetter
from typing import Any, ClassVar

import attrs

from folkmoot.core import lazy_attrs
from folkmoot.core.diagnostics.audit import Audited
from folkmoot.core.diagnostics.trace import TraceEvent
from folkmoot.core.protocol.fault_record import Fault
from folkmoot.core.state.machine_faults import ResourceFailed


class Untaken(Enum):
    """Why commands were not counted, so that they keep their sequences and are to come again."""

    EARLY = "others must come before them"
    FULL = "the session has to acknowledge answers first"
    LATE = "those before them have told as much as one batch may"


@lazy_attrs.define
class Results:
    """Answers to consecutive commands of one session: what a RESULTS frame says.

    A session keeps these very objects until they are acknowledged: they are never changed.
    """

    session_id: int
    first_sequence: int
    index: int
    """The index of the last of them."""
    values: list[Any]
    errors: list[list[Any]] | None
    """[[offset into values, code, message, data], ...] in order of offset; None where all went
    well.
    """
    size_bytes: int = 0
    """About what the answers take while they are kept; a part says what the whole takes."""
    untaken: Untaken | None = None
    """None: these are answers. Else they are not told. Never read off a code, which a machine's
    own error may have, too.
    """

    @property
    def last_sequence(self) -> int:
        """The sequence of the last of them."""
        return self.first_sequence + len(self.values) - 1

    def part(self, first: int, last: int) -> Results:
        """Cut out the answers to the sequences `first` to `last`, as many as are here. It costs no
        more than what it cuts out.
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
    """An OPEN_SESSION was applied: a session for the client that knows the secret, or a refusal."""

    secret_hash: bytes
    session_id: int
    timeout_ms: int
    refused: list[Any] | None
    """Why there is no session: [code, message, data]; then the id is 0."""


@lazy_attrs.define
class Kept:
    """A keep-alive of a living session was applied."""

    session_id: int
    number: int
    index: int


@lazy_attrs.define
class Ended:
    """A session is no more: expired, closed, restored (the cluster was made anew of a backup), or
    unknown where it was gone when it spoke."""

    session_id: int
    reason: str
    index: int


@lazy_attrs.frozen
class Found:
    """A member's findings about machines that failed (core/state/machine_faults/votes.py)."""

    node_id: int
    faults: list[Fault]
    unsaved: list[int]
    """Resources whose machine could not say there what its state is: all members try it now."""


@lazy_attrs.frozen
class Flooded(TraceEvent):
    """A batch had more events than can be sent, and those of this resource were left out."""

    severity: ClassVar[str] = "warning"
    resource: str
    sessions: int

    def __str__(self) -> str:
        return (
            f"one batch of commands had more events than can be sent; those of {self.resource} "
            f"were the first to be left out, and its {self.sessions} sessions are told to read it "
            "anew. Change less at a time, or watch less"
        )


@lazy_attrs.define
class Applied:
    """The results and events of a batch, which a server passes on to its own clients."""

    results: list[Results] = attrs.field(factory=list)
    """In order of the entries; cached answers too."""
    opened: list[Opened] = attrs.field(factory=list)
    kept: list[Kept] = attrs.field(factory=list)
    ended: list[Ended] = attrs.field(factory=list)
    leases_ended: list[Ended] = attrs.field(factory=list)
    dirty: dict[int, None] = attrs.field(factory=dict)
    """Living sessions with new events, in the order in which they got the first one."""
    failed: list[ResourceFailed] = attrs.field(factory=list)
    """Resources that have broken."""
    found: list[Found] = attrs.field(factory=list)
    audited: list[Audited] = attrs.field(factory=list)
    flooded: Flooded | None = None
    """Of the first resource whose events were left out."""
    resyncs: int = 0
    """How often a session was told that it has missed events of a resource."""
    dropped: list[str] = attrs.field(factory=list)
    """A queue's name for each dead letter that it has deleted."""
