"""Checks that only members of this cluster pass the handshake."""

from __future__ import annotations

from typing import TYPE_CHECKING

import attrs

from tests.search.sim.checks import Checker

if TYPE_CHECKING:
    from tests.search.sim.member import Member


@attrs.define(eq=False, slots=False)
class OnlyMembersSpeak(Checker):
    rule = "no frame but HELLO and its answer passes between servers of two clusters"

    def met(self, member: Member, other: Member) -> None:
        if member.is_stranger or other.is_stranger:
            self.fail(f"{member.name} speaks to {other.name}")
