"""Checks the writes with idempotency keys that `keyed_writes.py` issues."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

import attrs

from folkmoot.core.protocol.idempotency import KEY_REUSED, ONCE, RECORDED, REPLAYED, Mode
from tests.search.sim.checks import Checker, Done, Step

if TYPE_CHECKING:
    from tests.search.sim.application import Call
    from tests.search.sim.client import SimClient

_COUNTS = {
    REPLAYED: "keyed copies replayed",
    RECORDED: "keyed copies stopped",
    KEY_REUSED: "keys reused",
}


@attrs.define(eq=False, slots=False)
class OncePerKey(Checker):
    rule = (
        "of the requests with one idempotency key, only the first that succeeds is applied; a copy "
        "gets its results, and another request is refused"
    )
    recorded: dict[bytes, tuple[bytes, list[Any]]] = attrs.field(factory=dict)
    """Key -> the fingerprint and the results of the request that was applied."""
    replayed: dict[int, Any] = attrs.field(factory=dict)
    """The log index of a command in a copy -> the result that its client must get."""

    def step(self, step: Step) -> None:
        for at, marker in enumerate(step.done):
            if marker.operation[:2] == [0, ONCE] and marker.error in ("", KEY_REUSED):
                self._check(marker, step.done[at + 1 : at + 1 + marker.operation[2][0]])

    def _check(self, marker: Done, commands: list[Done]) -> None:
        _, key, fingerprint, _, mode = marker.operation[2]
        errors = {one.error for one in commands}
        if key not in self.recorded:
            if errors & {KEY_REUSED, RECORDED, REPLAYED}:
                self.fail(f"the key of command {marker.index} is new, but it got {errors}")
            if mode == Mode.RECORD and errors == {""}:
                self.recorded[key] = fingerprint, [one.value for one in commands]
                self.world.trace.count("keys recorded")
            return
        first_fingerprint, results = self.recorded[key]
        expected = REPLAYED if mode == Mode.RECORD else RECORDED
        if fingerprint != first_fingerprint:
            expected = KEY_REUSED
        if errors != {expected}:
            self.fail(f"the key of command {marker.index} is recorded, but it got {errors}")
        if expected == REPLAYED:
            self.replayed.update(zip((one.index for one in commands), results, strict=True))
        self.world.trace.count(_COUNTS[expected])

    def answered(self, client: SimClient, call: Call) -> None:
        expected = self.replayed.get(call.index, call.value)
        if call.error is None and call.value != expected:
            self.fail(f"a copy of {call.name} got {call.value}, but the first got {expected}")
