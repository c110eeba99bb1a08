"""Consensus and the replicated state as they are, watched by the checks."""

from __future__ import annotations

from collections.abc import Generator
from typing import TYPE_CHECKING

from folkmoot.core.protocol.batch import Batch
from folkmoot.core.protocol.snapshot_data import SnapshotSource
from folkmoot.core.raft import Configuration, Message, Raft, Ready
from folkmoot.core.state.multiplexer import Applied, Multiplexer
from folkmoot.core.state.snapshot_freeze import Freeze
from folkmoot.core.types import NodeId

if TYPE_CHECKING:
    from tests.search.sim.member import Member


class WatchedRaft(Raft):
    """Consensus, whose effects the checks see before they happen."""

    member: Member

    def step(self, sender: NodeId, message: Message, now: float) -> None:
        """Handle a message."""
        super().step(sender, message, now)
        self.member.checks.heard(self.member, message, now)

    def read_index(self, token: int, now: float) -> None:
        """Ask up to where this server must have applied to serve a linearizable read."""
        super().read_index(token, now)
        self.member.checks.confirming(self.member, token)

    def ready(self) -> Ready:
        """Take all effects since the last call."""
        ready = super().ready()
        if ready.is_news:
            self.member.checks.ready(self.member, ready)
        return ready

    def install(
        self, index: int, term: int, log_time: int, configuration: Configuration, now: float
    ) -> None:
        """Discard the log, and go on behind a snapshot."""
        super().install(index, term, log_time, configuration, now)
        self.member.checks.installing(self.member, index, term)

    def lease_valid(self, now: float) -> bool:
        """Return whether a read of the applied state is linearizable right now."""
        valid = super().lease_valid(now)
        self.member.world.trace.count("leases valid", int(valid))
        return valid


class WatchedMultiplexer(Multiplexer):
    """The replicated state, whose changes the checks see as they happen."""

    member: Member

    def apply(self, batch: Batch) -> Applied:
        """Apply the next batch."""
        freeze = self.freezing
        pending = 0 if freeze is None else len(freeze._pending)
        applied = super().apply(batch)
        if freeze is not None and len(freeze._pending) < pending:
            self.member.world.trace.count("records copied on write")
        self.member.checks.applied(self.member, batch, applied)
        return applied

    def successor(self, source: SnapshotSource) -> Generator[int, None, WatchedMultiplexer]:
        """Make another state, from a snapshot."""
        found = yield from super().successor(source)
        found.member = self.member
        return found

    def freeze(self) -> Freeze:
        """Freeze the state as it is now."""
        self.member.world.trace.add("freeze", self.member.name, self.index)
        self.member.checks.frozen(self.member)
        return super().freeze()
