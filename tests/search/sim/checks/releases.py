"""Checks that a state machine's new version takes effect only after all members have run it.

`replicas.py` checks that servers of the old and new releases have the same state.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

import attrs

from folkmoot.core.errors import BadCommand
from folkmoot.core.protocol.batch import FLAG_CONFIGURATION, Batch
from folkmoot.core.raft.membership import from_batch
from folkmoot.core.types import NodeId
from tests.search.sim.checks import Checker, Step

if TYPE_CHECKING:
    from tests.search.sim.application import Call
    from tests.search.sim.client import SimClient
    from tests.search.sim.member import Member


@attrs.define(eq=False, slots=False)
class OneVersionAtATime(Checker):
    rule = (
        "a version is in force from one entry on, for good, and only once all members have run it"
    )
    version: int = 1
    upgraded: set[NodeId] = attrs.field(factory=set)
    members: set[NodeId] = attrs.field(init=False)
    """The members of the last applied configuration."""

    @members.default
    def _first_members(self) -> set[NodeId]:
        return {NodeId(number + 1) for number in range(self.world.options.nodes)}

    def booted(self, member: Member, batches: list[Batch]) -> None:
        if member.has_new_release:
            self.upgraded.add(member.node_id)

    def step(self, step: Step) -> None:
        version, index = step.multiplexer.levels.get("till", 1), step.batch.last_index
        if step.batch.flags & FLAG_CONFIGURATION:
            members, asked = from_batch(step.batch).members, self.world.newcomers.with_new_release
            self.members = {*members}
            # A server that joins with the new release counts as upgraded before its first start as
            # a member, because it ran that release to send its join request.
            self.upgraded |= {i for i, one in members.items() if one.directory_id in asked}
            self.upgraded |= self.world.newcomers.back_with_new_release
        if version < self.version:
            self.fail(f"the version falls to {version} at {index}")
        if version > self.version:
            self.world.trace.count("versions raised amid faults", not self.world.is_healing)
            if behind := sorted(self.members - self.upgraded):
                self.fail(f"the version rises at {index}, and servers {behind} have never run it")
        self.version = version
        for done in (one for one in step.done if one.kind == "till"):
            if done.operation[1] == "sell" and done.value != version:
                self.fail(f"under version {version}: {done}")
            if done.operation[1] == "refund":
                self._check_new_command(done.index)

    def _check_new_command(self, index: int) -> None:
        """Check that a new command is logged only after every member has run the new release."""
        if behind := sorted(self.members - self.upgraded):
            self.fail(f"servers {behind} have never run the new command in entry {index}")

    def answered(self, client: SimClient, call: Call) -> None:
        if call.target.type_name != "till" or call.was_dropped:
            return
        is_refused = isinstance(call.error, BadCommand)
        if call.name == "refund":
            self.world.trace.count("new commands refused", is_refused)
            self.world.trace.count("new commands done", call.error is None)
        elif is_refused:
            self.fail(f"a command that both releases have was refused: {call.error}")
