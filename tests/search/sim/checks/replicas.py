"""Checks that all servers have identical state and results at each index."""

from __future__ import annotations

from typing import TYPE_CHECKING

import attrs

from folkmoot.core.protocol.batch import Batch
from folkmoot.core.state.multiplexer import Applied, Multiplexer
from tests.search.sim.checks import Checker
from tests.search.sim.scheduler import end_of

if TYPE_CHECKING:
    from tests.search.sim.member import Member

EVERY = 64
"""Digests are compared whenever the index passes a multiple of this."""


@attrs.define(eq=False, slots=False)
class OneDigest(Checker):
    rule = "invariant 8: the state at an index is the same on every server"
    digests: dict[int, bytes] = attrs.field(factory=dict)

    def applied(self, member: Member, batch: Batch, applied: Applied) -> None:
        if batch.last_index // EVERY != (batch.first_index - 1) // EVERY:
            self.compare(member)

    def frozen(self, member: Member) -> None:
        self.compare(member)

    def booted(self, member: Member, batches: list[Batch]) -> None:
        if member.multiplexer.index:
            self.went_over(member)

    def went_over(self, member: Member) -> None:
        """Check that a restored state equals the state that some server froze at that index."""
        index = member.multiplexer.index
        if index not in self.digests:
            self.fail(f"server {member.name} restores a state at {index}: none was frozen there")
        self.compare(member)

    def rested(self, member: Member) -> None:
        """Check that the snapshot files restore to the state that was frozen."""
        store = member.disk.store
        registry, limits = self.world.newest_registry, member.config.limits
        index, source = store.compaction.index, store.snapshot.read_back()
        state = end_of(Multiplexer.restoring(registry, limits, source))
        if (state.index, state.digest()) != (index, self.digests[index]):
            self.fail(f"the snapshot of server {member.name} up to {index} holds another state")

    def finished(self) -> None:
        for member in self.world.members.values():
            if member.is_up:
                self.compare(member)

    def compare(self, member: Member) -> None:
        """Compare a server's state with what others had at its index."""
        index, digest = member.multiplexer.index, member.multiplexer.digest()
        known = self.digests.setdefault(index, digest)
        self.world.trace.add("digest", member.name, index, digest.hex()[:16])
        if known is not digest:
            self.world.trace.count("digests compared")
        if known != digest:
            self.fail(f"server {member.name} has another state at {index}")


@attrs.define(eq=False, slots=False)
class SameAnswers(Checker):
    rule = "invariant 8: an entry has the same answers on every server, live or replayed (G10)"
    answers: dict[int, Applied] = attrs.field(factory=dict)

    def applied(self, member: Member, batch: Batch, applied: Applied) -> None:
        known = self.answers.setdefault(batch.last_index, applied)
        if known is not applied and known != applied:
            self.fail(
                f"server {member.name} tells of {batch.first_index}..{batch.last_index}\n"
                f"  {applied}\nothers told\n  {known}"
            )
