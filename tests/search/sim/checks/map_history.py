"""A map's history agrees with its contents and with its live events."""

from __future__ import annotations

from typing import Any, NamedTuple

import attrs

from folkmoot.core.protocol.codec import unpack
from folkmoot.core.state.access.policy import LOCAL
from folkmoot.core.state.multiplexer import Multiplexer
from folkmoot.primitives.maps.map_history import BYTES_DEFAULT
from folkmoot.primitives.maps.map_listing import EVENTS
from folkmoot.primitives.watching.subscription_table import MISSED
from tests.search.sim.checks import Checker, Step
from tests.search.sim.map_history import NAME

Change = tuple[int, str, Any]
_CONFIGURING = "folkmoot_configure", "folkmoot_reset_settings"
"""After these commands, a batch may have dropped changes under limits that no longer apply."""


class _Before(NamedTuple):
    resource_id: int
    revision: int
    values: dict[str, bytes]


def replay(state: Multiplexer, resource_id: int, since: int) -> list[Change] | None:
    """Return a map's changes after revision `since`, or None if its history lacks some of them."""
    changes: list[Change] = []
    cursor = 0
    while page := state.query(0, [resource_id, "folkmoot_history", [since, False, cursor]], LOCAL):
        blocks, cursor = page
        runs = (run for block in blocks for run in unpack(block) if run[0] > since)
        changes += [(index, kind, one) for index, _, kind, payloads in runs for one in payloads]
        if not cursor:
            return changes
    return None


@attrs.define(eq=False, slots=False)
class ReplaysAreWhole(Checker):
    """Checks that a map's change history agrees with its contents and its live events.

    Only the first server to apply each batch is checked. `OneDigest` shows that the others match.
    """

    rule = "a replay has every change since its revision, and is refused only beyond the retention"
    before: _Before | None = None
    since: int = 0
    changes: list[Change] = attrs.field(factory=list)
    """The changes after `since`, collected batch by batch."""

    def step(self, step: Step) -> None:
        state, resource = step.multiplexer, step.multiplexer.directory.named(NAME)
        if resource is None:
            return
        machine: Any = resource.machine
        before, self.before = self.before, _Before(resource.id, state.index, dict(machine._values))
        new = before and replay(state, resource.id, before.revision)
        if before is None or new is None:
            self.since, self.changes = state.index, []
            return
        self._check_batch(step, before, new, machine._values)
        self.changes += new
        whole = replay(state, resource.id, self.since)
        if whole is None:
            config = machine.folkmoot_config()
            was_configured = any(one.operation[1] in _CONFIGURING for one in step.done)
            has_room = config["history_bytes"] == BYTES_DEFAULT and not was_configured
            if has_room and len(self.changes) <= config["history"]:
                self.fail(f"{len(self.changes)} changes are not retained under {config}")
            self.world.trace.count("replays refused")
            self.since, self.changes = state.index, []
        elif whole != self.changes:
            self.fail(f"the replay since {self.since} is {whole}, not {self.changes}")

    def _check_batch(
        self, step: Step, before: _Before, new: list[Change], values: dict[str, bytes]
    ) -> None:
        for index, events in (batch for batches in step.events.values() for batch in batches):
            for source, kind, payload in map(unpack, events):
                is_change = source == before.resource_id and kind in (*EVENTS, MISSED)
                if is_change and (index, kind, payload) not in new:
                    self.fail(f"the event {index, kind, payload} is not in the replay {new}")
        copy = before.values
        for _, kind, payload in new:
            if kind == MISSED:
                self.world.trace.count("replays refused")
                return
            if kind == "cleared":
                copy.clear()
            elif copy.pop(payload[0], None) != payload[-1]:
                self.fail(f"{kind} {payload} of the replay {new} has the wrong old value")
            elif kind == "set":
                copy[payload[0]] = payload[1]
        if copy != values:
            self.fail(f"the replay {new} leads to {copy}, not {values}")
        self.world.trace.count("changes replayed", len(new))
