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
    """The configuration, with the cluster's replicated limits."""
    node_id: NodeId
    raft: Raft
    multiplexer: Multiplexer
    """Installing a snapshot replaces this object, so do not keep it between calls."""
    clock: Callable[[], float]
    started_at: float
    is_persistent: bool = False
    """Whether the data outlives the process. Only then is replay time bounded and old log kept."""
    trace: Callable[[Any], None] = lambda event: None
    """Receives each `TraceEvent` for the server's log."""
    history: RecentHistory = attrs.field(factory=RecentHistory)

    @property
    def is_alone(self) -> bool:
        """Whether the cluster has no other member, not even a learner."""
        return self.raft.configuration.members.keys() == {self.node_id}

    def estimated_log_time(self) -> int:
        """Estimate the current log time in ms. The state's own time advances only with entries."""
        state = self.multiplexer
        return state.time + max(self.raft.state.unix_ms() - state.journal.unix(state.time), 0)
