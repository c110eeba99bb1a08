"""Random commands and reads on any primitive, recorded on a simulated cluster under faults."""

from __future__ import annotations

import inspect
from collections import deque
from contextlib import suppress
from pathlib import Path
from random import Random
from typing import Any

import anyio
import pytest

import folkmoot
from folkmoot.core.types import Consistency
from folkmoot.primitives import BUILTIN_MACHINES
from folkmoot.testing import Simulation, simulate
from tests.support.tables import TABLES, Operation, drawn

MACHINES = {machine.type_name: machine for machine in BUILTIN_MACHINES}
_GIVING_UP = ("withdraw", "abandon")


def reads(kind: str, random: Random, number: int) -> list[Operation]:
    """Return random queries that this type of machine supports."""
    key, flags = random.choice(["a", "b", "c"]), [random.random() < 0.5 for _ in range(2)]
    possible: list[Operation] = [
        ("get", [key] if hasattr(MACHINES[kind], "entry") else []),
        *(("entry", [key]), ("contains", [key]), ("get_many", [["a", key]])),
        ("page", ["", random.choice(["", key]), random.choice([None, "c"]), 2, flags[0]]),
        ("folkmoot_entry_page", ["", random.choice(["", key]), None, 2]),
        ("folkmoot_version_page", ["", key, None, 2]),
        ("nearest", [random.choice([None, key]), *flags]),
        *(("slice", [random.randrange(-2, 2), 99]), ("index", [b"x"])),
        *(("read", [random.choice([0, number]), 3]), ("leader", []), ("describe", [])),
    ]
    return [one for one in possible if hasattr(MACHINES[kind], one[0])]


class Worker:
    """One client process. Like a proxy, it never reuses a request number for a new request."""

    def __init__(self, kind: str, random: Random) -> None:
        self.kind, self.random = kind, random
        self.numbers = deque([1], maxlen=3)
        """Recently received tokens and versions, for use as arguments."""
        self.request = 0

    async def run(self, steps: int) -> None:
        async with folkmoot.open() as cluster:
            for _ in range(steps):
                resource = cluster._client.resource("r", self.kind, 1, TABLES[self.kind].configs[0])
                resource.listen(self)
                with suppress(folkmoot.FolkmootError):
                    if self.random.random() < 0.004:
                        await cluster.delete("r")
                    else:
                        await self.step(resource)
                await anyio.sleep(self.random.choice([0, 0, 0.002, 0.02]))

    async def step(self, resource: Any) -> None:
        number = self.random.choice(self.numbers)
        if self.random.random() < 0.25:
            name, args = self.random.choice(reads(self.kind, self.random, number))
            # Topic subscribers read with sequential consistency, so half of these reads do too.
            is_stale = name == "read" and self.random.random() < 0.5
            level = Consistency.SEQUENTIAL if is_stale else Consistency.LINEARIZABLE
            await resource.query(name, *args, consistency=level)
            return
        name, args = drawn(TABLES[self.kind], self.random, number)
        parameters = list(inspect.signature(getattr(MACHINES[self.kind], name)).parameters)[2:]
        if "request" in parameters[: len(args)]:
            self.request += name not in _GIVING_UP
            back = self.random.randrange(3) if name in _GIVING_UP else 0
            args[parameters.index("request")] = self.request - back
        self.remember(await resource.command(name, *args))

    def remember(self, answer: Any) -> None:
        parts = answer if type(answer) is list else [answer]
        self.numbers.extend(one for one in parts[:2] if type(one) is int and one > 0)

    def on_event(self, index: int, kind: str, payload: Any) -> None:
        if kind == "grant":
            self.remember(payload[1])

    def on_state(self, state: object, cause: str) -> None:
        pass


def record(path: Path, kind: str, seed: int, *, faults: bool = True, steps: int = 80) -> None:
    """Record the history of four random clients in `path`.

    With an odd seed, an unrecorded client uses the resource first. With `faults`, one client is
    killed, another loses its session, and the leader restarts.
    """

    async def run(simulation: Simulation) -> None:
        random = simulation.random
        if seed % 2:
            await simulation.start(Worker(kind, random).run, steps)
        with pytest.MonkeyPatch.context() as patch:
            patch.setenv("FOLKMOOT_HISTORY", str(path))
            workers = [simulation.start(Worker(kind, random).run, steps) for _ in range(4)]
            if faults:
                await simulation.sleep(random.uniform(0.2, 0.8))
                simulation.kill(workers[0])
                await simulation.sleep(random.uniform(0, 0.2))
                simulation.expire_session(workers[1])
                simulation.kill_leader(back_after=1)
            await simulation.finish()

    simulate(run, seed=seed)
