"""Diagnostic events that Raft returns as data, for the server to log and for tests to print.

Pure: no I/O, no clock, no randomness. Correctness does not depend on these events, so a driver may
discard them.

Most events are rare. Only `Committed` can occur in every iteration, so it must stay small.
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
    """The uncommitted entries after `index`, up to `last`, were removed."""

    index: int
    last: int


@lazy_attrs.frozen
class Compacted(TraceEvent):
    """The entries up to `index` were removed from the log, and remain only in the snapshot."""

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
    """The configuration of entry `index` became active. Index 0 is the bootstrap list."""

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
    """The leader's disk has lacked a committed entry for `lag_ms`, so it starts a transfer."""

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
    """Reads failed without receiving a read index."""

    count: int
    reason: str


@lazy_attrs.frozen
class MessageIgnored(TraceEvent):
    """A message had no effect, and why."""

    sender: NodeId
    message: str
    reason: str
