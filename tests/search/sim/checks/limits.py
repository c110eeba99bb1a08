"""Checks that every queue and window stays within its limit, and that byte totals are right."""

from __future__ import annotations

from typing import TYPE_CHECKING

import attrs

from folkmoot.core.config import RaftConfig
from folkmoot.core.raft.leader import LeaderState
from tests.search.sim.checks import Checker, Step

if TYPE_CHECKING:
    from tests.search.sim.client import SimClient
    from tests.search.sim.member import Member

FRAME_SLACK = 1 << 16
"""A queue may exceed its limit by the last item that it accepted, which is at most one frame."""


@attrs.define(eq=False, slots=False)
class EverythingBounded(Checker):
    rule = "every queue, window and table stays under its limit"

    def turned(self, member: Member) -> None:
        # This runs after every turn. The comparisons are inline, as calls would dominate the cost.
        replica, limits, options = member.replica, member.config.limits, self.world.options
        read_bytes, unsent_max = 0, options.full_bytes + 2 * options.frame_bytes + FRAME_SLACK
        for one in replica.table.connections:
            read_bytes += one.read_bytes
            if one.read_bytes > limits.pending_read_bytes_per_client:
                self._over("reads of a client", one.read_bytes)
            if one.link.unsent_bytes > unsent_max:
                self._over("unsent", one.link.unsent_bytes)
        if replica.reads.size_bytes != read_bytes:
            self.fail(f"reads take {read_bytes} bytes, and {replica.reads.size_bytes} are counted")
        if replica.outstanding.size_bytes > limits.pending_bytes_max:
            self._over("pending", replica.outstanding.size_bytes)
        if replica.router.forwarded_bytes > limits.pending_bytes_max + FRAME_SLACK:
            self._over("forwarded", replica.router.forwarded_bytes)
        if member.raft._leader is not None:
            self._check_leader(member.raft._leader, member.config.raft)

    def _check_leader(self, leader: LeaderState, config: RaftConfig) -> None:
        if leader._uncommitted_bytes > config.uncommitted_bytes_max + FRAME_SLACK:
            self._over("uncommitted", leader._uncommitted_bytes)
        if leader.reads.count > config.pending_reads_max:
            self._over("reads", leader.reads.count)
        for progress in leader._replication.progress.values():
            if progress.inflight_batches > config.window_batches:
                self._over("batches", progress.inflight_batches)
            if progress.inflight_bytes > config.window_bytes + FRAME_SLACK:
                self._over("bytes", progress.inflight_bytes)

    def step(self, step: Step) -> None:
        limits = self.world.options.limits()
        for session in step.multiplexer.sessions:
            kept = session.sequence - session.low_water
            self._at_most("answers", kept, limits.session_window)
            self._at_most("events", session.events.count, limits.session_events_max)
        total = step.multiplexer.sessions.kept
        added = sum(session.kept_bytes for session in step.multiplexer.sessions)
        if total.size_bytes != added:
            self.fail(f"sessions keep {added} bytes, and {total.size_bytes} are counted")

    def client_turned(self, client: SimClient) -> None:
        pipeline = client.core.pipeline
        self._at_most("in flight", len(pipeline.in_flight), pipeline.window)

    def finished(self) -> None:
        """Check that every running server can produce its status report."""
        for member in self.world.members.values():
            if member.is_up:
                member.replica.report.status(member.local_now())

    def _at_most(self, what: str, value: int, limit: int) -> None:
        if value > limit:
            self.fail(f"{what}: {value}, the limit is {limit}")

    def _over(self, what: str, value: int) -> None:
        self.fail(f"{what}: {value}, which is over the limit")
