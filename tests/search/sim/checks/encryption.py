"""Checks key rotation. `Simulation.judge` separately checks that no nonce repeats."""

from __future__ import annotations

from typing import TYPE_CHECKING

import attrs

from tests.search.sim.checks import Checker

if TYPE_CHECKING:
    from tests.search.sim.member import Member


@attrs.define(eq=False, slots=False)
class RotationEnds(Checker):
    rule = "a server that has compacted all of its log needs its current key and no other"

    def rested(self, member: Member) -> None:
        used, current = member.disk.store.bytes_by_key(), member.disk.files.keyring.current_id
        if list(used) != [current or "plain"]:
            self.fail(f"server {member.name} writes with key {current}, and has {used}")
