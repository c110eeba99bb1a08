"""Subclasses of `Raft` and `Multiplexer` that report to the checkers, and behave the same."""

from __future__ import annotations

from collections.abc import Generator
from typing import TYPE_CHECKING

from folkmoot.core.protocol.batch import Batch
from folkmoot.core.protocol.snapshot_data import SnapshotSource
from folkmoot.core.raft import Configuration, Message, Raft, Ready, Write
from folkmoot.core.state.multiplexer import Applied, Multiplexer
from folkmoot.core.state.snapshot_freeze import Freeze
from folkmoot.core.types import NodeId

if TYPE_CHECKING:
    from tests.search.sim.member import Member


class WatchedRaft(Raft):
    """Reports Raft's inputs to the checkers, and its effects before they are performed."""

    member: Member

    def step(self, sender: NodeId, message: Message, now: float) -> None:
        super().step(sender, message, now)
        self.member.checks.heard(self.member, message, now)

    def read_index(self, token: int, now: float) -> None:
        super().read_index(token, now)
        self.member.checks.confirming(self.member, token)

    def ready(self) -> Ready:
        ready = super().ready()
        if ready:
            self.member.checks.ready(self.member, ready)
        return ready

    def take_writes(self) -> list[Write]:
        ready = Ready()
        ready.commit_index, ready.writes = self.state.commit_index, super().take_writes()
        self.member.checks.ready(self.member, ready)
        return list(ready.writes)

    def install(
        self, index: int, term: int, log_time: int, configuration: Configuration, now: float
    ) -> None:
        super().install(index, term, log_time, configuration, now)
        self.member.checks.installing(self.member, index, term)

    def lease_valid(self, now: float) -> bool:
        valid = super().lease_valid(now)
        self.member.world.trace.count("leases valid", int(valid))
        return valid


class WatchedMultiplexer(Multiplexer):
    """The replicated state, whose changes the checks see as they happen."""

    member: Member

    def apply(self, batch: Batch) -> Applied:
        freeze = self.freezing
        pending = 0 if freeze is None else len(freeze._pending)
        applied = super().apply(batch)
        if freeze is not None and len(freeze._pending) < pending:
            self.member.world.trace.count("records copied on write")
        self.member.checks.applied(self.member, batch, applied)
        return applied

    def successor(self, source: SnapshotSource) -> Generator[int, None, WatchedMultiplexer]:
        found = yield from super().successor(source)
        found.member = self.member
        return found

    def freeze(self) -> Freeze:
        self.member.world.trace.add("freeze", self.member.name, self.index)
        self.member.checks.frozen(self.member)
        return super().freeze()
