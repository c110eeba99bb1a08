"""Random commands to a map with a history, for `checks/map_history.py`."""

from __future__ import annotations

from typing import TYPE_CHECKING

from tests.search.sim.every_primitive import PREFIX
from tests.support.tables import TABLES, drawn

if TYPE_CHECKING:
    from tests.search.sim.application import Application

NAME = PREFIX + "history"


def start_history_work(application: Application) -> None:
    """Write, subscribe and change the retention at random, if this run has a history."""
    client, world = application.client, application.client.world
    if not world.options.history_rate:
        return
    rng = world.random(f"history {client.name}.{client.life}")
    kind = world.random("history").choice(["map", "sorted_map"])  # the same for all clients
    target = client.core.targets.make(NAME, kind, 1, {"history": 40})

    def send() -> None:
        name, args = drawn(TABLES[kind], rng, rng.randrange(100))
        application._call(target, name, tuple(args))

    application.repeat(world.options.history_rate, send)
