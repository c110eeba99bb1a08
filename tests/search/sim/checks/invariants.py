"""Every invariant that a class states holds, under all faults: see tests/support/invariants.py."""

from __future__ import annotations

from typing import TYPE_CHECKING

import attrs

from tests.search.sim.checks import Checker
from tests.support import invariants

if TYPE_CHECKING:
    from tests.search.sim.client import SimClient
    from tests.search.sim.member import Member

EACH = 241
"""Invariants are checked once in this many event-loop iterations, counted over all servers and
clients. One check costs about as much as fifty iterations.
"""


@attrs.define(eq=False, slots=False)
class InvariantsHold(Checker):
    rule = "what the docstring of a class says always holds does so between two turns"

    turns: int = 0

    def turned(self, member: Member) -> None:
        self.turns += 1
        if self.turns % EACH == 0:
            self.settled(member)

    def client_turned(self, client: SimClient) -> None:
        self.turns += 1
        if self.turns % EACH == 0:
            self._check(client.core)

    def settled(self, member: Member) -> None:
        self._check(member.replica)
        self._check(member.disk.store)

    def _check(self, thing: object) -> None:
        try:
            invariants.check(thing)
        except AssertionError as error:
            self.fail(str(error))
