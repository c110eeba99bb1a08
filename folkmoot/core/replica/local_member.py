"""The state that the parts of a replica have in common.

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
    """This member's configuration, consensus state and applied state. It refers to no part."""

    config: NodeConfig
    """The configuration, with the cluster's replicated limits."""
    node_id: NodeId
    raft: Raft
    multiplexer: Multiplexer
    """Installing a snapshot replaces this object, so do not keep it between calls."""
    clock: Callable[[], float]
    started_at: float
    is_persistent: bool = False
    """Whether the data outlives the process, so that the next start and the past matter."""
    trace: Callable[[Any], None] = lambda event: None
    """Receives each `TraceEvent` for the server's log."""
    history: RecentHistory = attrs.field(factory=RecentHistory)

    @property
    def is_alone(self) -> bool:
        """Whether the cluster has no other member, not even one without a vote."""
        return self.raft.configuration.members.keys() == {self.node_id}

    def estimated_log_time(self) -> int:
        """Return the approximate log time now, in ms. The applied time moves only with entries."""
        state = self.multiplexer
        return state.time + max(self.raft.state.unix_ms() - state.journal.unix(state.time), 0)
