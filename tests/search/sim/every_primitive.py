"""Random commands for every primitive, drawn from `tests/support/tables`.

No model predicts the results, so only the general properties are checked. All servers, including
restored ones, produce the same state, results and events. Each command takes effect once, and an
ended session owns nothing.

The primitives of `application.py` are included under separate resource names, because that workload
uses only some of their commands.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from folkmoot.client.session.resources import Target
from folkmoot.core.protocol.lease_scope import LeaseScope
from folkmoot.primitives.maps.history_machine import HISTORY_TYPES
from tests.support.tables import TABLES

if TYPE_CHECKING:
    from tests.search.sim.application import Application, Call

PREFIX = "any "
"""The name prefix of resources that get random commands. Models of the main workload skip them."""


class PrimitiveWork:
    """Sends one application's random commands to five of the primitive types."""

    def __init__(self, application: Application) -> None:
        self.application = application
        self.client = application.client
        world = self.client.world
        self.rng = world.random(f"primitives {self.client.name}.{self.client.life}")
        # All clients draw the same types, so that they contend for the same resources.
        self._kinds = world.random("primitives").sample([*TABLES], 5)
        self._targets: dict[str, Target] = {}
        self._numbers = [0]

    def start(self) -> None:
        if self.client.world.options.primitive_rate:
            self._step_later()

    def _step_later(self) -> None:
        rate = self.client.world.options.primitive_rate
        self.client.world.scheduler.after(self.rng.expovariate(rate), self._step)

    def _step(self) -> None:
        client = self.client
        if not client.is_alive or self.application.is_draining:
            return
        self._step_later()
        if client.is_paused or len(self.application.pending) > 20:
            return
        self.send()
        client.wake()

    def send(self, scope: LeaseScope | None = None) -> None:
        """Send one command, for the session or for a lease."""
        client, rng = self.client, self.rng
        kind = rng.choice(self._kinds)
        if kind not in self._targets:
            config = TABLES[kind].configs[0]
            self._targets[kind] = client.core.targets.make(PREFIX + kind, kind, 1, config)
        operations = TABLES[kind].operations(rng, rng.choice(self._numbers))
        # Only the workload in `map_history.py` configures a map's change history.
        if kind in HISTORY_TYPES:
            operations = [one for one in operations if one[0] != "folkmoot_configure"]
        name, args = rng.choice(operations)
        self.application._call(self._targets[kind], name, tuple(args), self._answered, scope)

    def _answered(self, call: Call) -> None:
        self.client.world.trace.count("commands to other primitives", int(call.was_decided))
        value: Any = call.value if type(call.value) is list else [call.value]
        found = [one for one in value if type(one) is int]
        self._numbers = [*self._numbers, *found][-10:]
