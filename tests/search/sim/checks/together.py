"""Checks that transactions are atomic."""

from __future__ import annotations

import attrs

from tests.search.sim.checks import Checker, Step


@attrs.define(eq=False, slots=False)
class AllOrNone(Checker):
    rule = "what is done together is done as a whole, or not at all"

    def step(self, step: Step) -> None:
        left, right = (step.ask(name, "get", otherwise=0) for name in ("left", "right"))
        if left != right:
            self.fail(f"both are added to together, and they are {left} and {right}")
