"""The state that a replica's components share.

Pure: no I/O, no clock, no randomness.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import attrs

from folkmoot.core import lazy_attrs
from folkmoot.core.config import NodeConfig
from folkmoot.core.raft import Raft
from folkmoot.core.replica.recent_history import RecentHistory
from folkmoot.core.state.multiplexer import Multiplexer
from folkmoot.core.types import NodeId


@lazy_attrs.define(eq=False)
class LocalMember:
    """This member's settings, Raft state and applied state. It refers to no other component."""

    config: NodeConfig
    """This server's settings, with `limits` replaced by the limits that the cluster shares."""
    node_id: NodeId
    raft: Raft
    multiplexer: Multiplexer
    """The root of the replicated state, as applied so far. Installing a snapshot replaces this
    object, so do not keep a reference to it between calls.
    """
    clock: Callable[[], float]
    started_at: float
    is_persistent: bool = False
    """Whether the data outlives the process. Only then does the server compact its log to limit the
    replay time at startup, and keep compacted log files for restoring past states.
    """
    trace: Callable[[Any], None] = lambda event: None
    """Receives each `TraceEvent` for the server's log."""
    log_loss: Callable[[], str] = str
    """Checks the log's files, and returns which one was removed or replaced, or "" if none was."""
    damage: Callable[[], list[str]] = list
    """Lists the known damage to this server's files."""
    history: RecentHistory = attrs.field(factory=RecentHistory)

    @property
    def is_alone(self) -> bool:
        """Whether the cluster has no other member, not even a learner."""
        return self.raft.configuration.members.keys() == {self.node_id}

    def estimated_log_time(self) -> int:
        """Estimate the current log time, the replicated clock that entries carry, in ms.

        That clock advances only when an entry is applied, so this adds the wall time that has
        passed since the last applied entry.
        """
        state = self.multiplexer
        return state.time + max(self.raft.state.unix_ms() - state.journal.unix(state.time), 0)
