"""The events of consensus as data: a server logs them, tests print them.

Pure: no I/O, no clock, no randomness. Not the log, and not needed for correctness: a driver may
throw every event away. The core itself never logs.

Events are rare beside the work (an election, a conflict, a transfer); only `Committed` comes once a
turn, so it is the one that must stay small.
"""

from __future__ import annotations

from folkmoot.core import lazy_attrs
from folkmoot.core.diagnostics.trace import TraceEvent
from folkmoot.core.types import NodeId


@lazy_attrs.frozen
class RoleChanged(TraceEvent):
    """This server is now follower, pre-candidate, candidate or leader."""

    role: str
    term: int


@lazy_attrs.frozen
class LeaderChanged(TraceEvent):
    """This server now follows `leader`, or knows none."""

    leader: NodeId | None
    term: int


@lazy_attrs.frozen
class TermRaised(TraceEvent):
    """The term rose, and with it the vote was cleared."""

    term: int


@lazy_attrs.frozen
class VoteAnswered(TraceEvent):
    """A (pre-)vote was granted or refused, and why."""

    candidate: NodeId
    term: int
    pre: bool
    granted: bool
    reason: str


@lazy_attrs.frozen
class Committed(TraceEvent):
    """The known commit index rose to `index`."""

    index: int


@lazy_attrs.frozen
class Truncated(TraceEvent):
    """Entries after `index`, which were never committed, were cut; the log had ended at `last`."""

    index: int
    last: int


@lazy_attrs.frozen
class Compacted(TraceEvent):
    """The log starts behind `index` now; what came before is in the snapshot only."""

    index: int
    term: int


@lazy_attrs.frozen
class Installed(TraceEvent):
    """The snapshot up to `index` replaces the log, which had ended at `last`."""

    index: int
    term: int
    last: int


@lazy_attrs.frozen
class ProgressChanged(TraceEvent):
    """The leader now probes, pipelines to, or must send the snapshot to `peer`."""

    peer: NodeId
    state: str
    match_index: int
    next_index: int


@lazy_attrs.frozen
class ConfigurationChanged(TraceEvent):
    """The configuration of entry `index` is in force (0: the base)."""

    index: int
    voters: tuple[NodeId, ...]
    outgoing: tuple[NodeId, ...]
    learners: tuple[NodeId, ...]


@lazy_attrs.frozen
class QuorumLost(TraceEvent):
    """The leader heard no quorum for an election timeout, and steps down (§6.2)."""

    term: int


@lazy_attrs.frozen
class DiskBehind(TraceEvent):
    """The leader's disk lacks what the others committed `lag_ms` ago, so it hands over."""

    severity = "warning"

    lag_ms: int

    def __str__(self) -> str:
        return (
            f"this server's disk is {self.lag_ms / 1000:.1f} s behind those of the other members, "
            "so it hands leadership over: check the disk of its data directory"
        )


@lazy_attrs.frozen
class TransferChanged(TraceEvent):
    """A leadership transfer started, told its target to campaign, or was given up (§3.10)."""

    target: NodeId
    stage: str


@lazy_attrs.frozen
class ReadsLost(TraceEvent):
    """Reads that waited for an index end without one."""

    count: int
    reason: str


@lazy_attrs.frozen
class MessageIgnored(TraceEvent):
    """A message had no effect, and why."""

    sender: NodeId
    message: str
    reason: str
