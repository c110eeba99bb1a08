"""A simulated cluster that loses chosen messages of one client."""

import asyncio
import logging
from collections import Counter
from contextlib import suppress
from contextvars import copy_context
from functools import partial
from unittest import mock

import folkmoot
from folkmoot.core.protocol.client_frames import FrameType
from folkmoot.testing import Simulation, virtual_time
from folkmoot.transport.memory_link import Lane

SHORT_S, LONG_S = 1.5, 12
"""The lengths of outages. The session timeout is 5 s."""
SMALL_STORAGE = partial(folkmoot.StorageConfig, segment_bytes=1 << 18)
"""Servers start faster with small segments."""
COUNTED = {
    "request": {FrameType.COMMANDS, FrameType.READ, FrameType.CLOSE_SESSION},
    "reply": {FrameType.RESULTS, FrameType.EVENTS, FrameType.READ_RESULTS, FrameType.SESSION_ENDED},
}


class World(logging.Handler):
    """`mine` is the client that loses messages, `other` a healthy one, `logged` the warnings."""

    def __init__(self):
        super().__init__(logging.WARNING)
        self.logged, self.grants, self.tasks = [], [], []
        self.lease = self.timeout = self.subject = self.result = None
        self.takes_timeout = False
        self.begun = asyncio.Event()
        self.lose(None)

    def emit(self, record):
        self.logged.append(record.getMessage())

    def has_logged(self, *parts):
        return any(all(part in line for part in parts) for line in self.logged)

    def lose(self, side, number=1, *, outage_s=LONG_S, kills_leader=False):
        """Lose the nth "request" or "reply" from now, and then all traffic for `outage_s`."""
        self._target, self._outage_s, self._kills_leader = (side, number), outage_s, kills_leader
        self.counts, self.struck = Counter(), asyncio.Event()

    def observe(self, lane, data):
        if "caller" not in lane.hosts or not isinstance(data, bytes) or self.struck.is_set():
            return
        side = "request" if lane.hosts[0] == "caller" else "reply"
        if COUNTED[side].intersection(frame_types(data)):
            self.counts[side] += 1
            if (side, self.counts[side]) == self._target:
                self.struck.set()
                self.simulation.partition("caller")
                self._later(self._outage_s, self._heal)
                if self._kills_leader:
                    self._later(0, lambda: self.simulation.kill_leader(back_after=None))

    def _later(self, delay_s, function):
        asyncio.get_running_loop().call_later(delay_s, function, context=self.context)

    def _heal(self):
        self.simulation._network.drop("caller")  # otherwise the held messages would arrive
        self.simulation.heal()

    # For rows

    @property
    def timed(self):
        self.takes_timeout = True
        return {"timeout": self.timeout}

    @property
    def leased(self):
        return {"lease": self.lease} if self.lease else {}

    @property
    def options(self):
        return self.timed | self.leased

    def soon(self, function):
        """Let the other client act while the call waits."""

        async def act():
            await self.begun.wait()
            await asyncio.sleep(0.2)
            return await function()

        self.tasks.append(asyncio.create_task(act()))

    def track(self, found):
        """Compare the grants in a result with the cluster's from now on."""
        parts = tuple(found.values()) if isinstance(found, dict) else found
        parts = parts if type(parts) is tuple else [parts]
        self.grants += [one for one in parts if isinstance(one, folkmoot.Grant)]
        return found

    async def is_current(self, grant):
        """Whether the cluster counts the grant as held."""
        with suppress(folkmoot.Fenced):
            await self.other.counter("probe").add(fence=grant.fence)
            return True
        return False


def frame_types(data):
    at = 0
    while at < len(data):
        yield data[at + 4]
        at += 4 + int.from_bytes(data[at : at + 4], "little")


def run(test, *, servers=1):
    """Return `await test(world)`, in virtual time."""
    world, carry = World(), Lane.carry

    def watched(lane, data):
        world.observe(lane, data)
        carry(lane, data)

    async def caller():
        async with folkmoot.open(world.simulation.url) as world.mine:
            await world.mine.wait_ready()
            return await test(world)

    async def main():
        async with (
            Simulation(0, servers=servers) as world.simulation,
            asyncio.timeout(500),
            folkmoot.open(world.simulation.url) as world.other,
        ):
            world.context = copy_context()
            return await world.simulation.start(caller, name="caller")

    logging.root.addHandler(world)
    try:
        with (
            mock.patch.object(Lane, "carry", watched),
            mock.patch("folkmoot.testing.simulation.StorageConfig", SMALL_STORAGE),
        ):
            return virtual_time.run(main)
    finally:
        logging.root.removeHandler(world)


async def told(call):
    """Await a call. Return "ok" and its result, or its error's `applied` and the error."""
    try:
        return "ok", await call
    except folkmoot.FolkmootError as error:
        return error.applied, error
