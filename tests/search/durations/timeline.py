"""Random timelines of durations, quiet periods and faults, and the manual's bounds on them.

A duration never ends early. Each leader change or restart delays it by the time without a leader,
and by at most `ADDED_S` more. Clients connect only to start a duration or to look, as cron jobs do.
"""

from collections.abc import Callable
from dataclasses import dataclass

import folkmoot
from folkmoot.testing import Simulation, virtual_time
from tests.search.durations.kinds import KINDS

ADDED_S = 10
ADDED_TO_LEASE_S = 1
MESSAGES_S = 0.3
"""The allowance for the latency of a call or a commit."""


def generate(random):
    def start():
        return "start", random.choice([*KINDS]), random.choice([12, 30, 45, 70, 100])

    steps = [start()]
    for _ in range(random.randint(2, 4)):
        steps += [start() for _ in range(random.choice([0, 1, 2]))]
        steps += [("quiet", round(random.uniform(0, 35), 1))]
        steps += random.choices(
            [("look",), ("kill", 0.5), ("kill", 4), ("outage", 6)], k=random.randint(1, 2)
        )
    return {"seed": random.randrange(1 << 30), "servers": random.choice([1, 3])}, steps


def run(setup, steps, counts):
    async def main():
        async with Simulation(**setup) as simulation:
            timeline = Timeline(simulation, setup["servers"], counts)
            for name, *arguments in steps:
                await getattr(timeline, name)(*arguments)
            await timeline.finish()

    virtual_time.run(main)


@dataclass
class Duration:
    kind: str
    seconds: float
    still_runs: Callable
    earliest: float
    latest: float

    def postpone(self, began, ended):
        """Allow for a period without a leader."""
        if self.latest <= began:
            return
        if self.kind == "expires_at":  # it follows the wall clock, but needs a leader to end
            self.latest = max(self.latest, ended)
        elif self.kind == "handover":  # an offer is a session's timeout, which starts again
            self.latest = ended + self.seconds
        else:
            self.latest += (
                ended - began + (ADDED_TO_LEASE_S if self.kind == "lease_ttl" else ADDED_S)
            )


class Timeline:
    def __init__(self, simulation, servers, counts):
        self._simulation, self._servers, self._counts = simulation, servers, counts
        self._durations = []

    async def start(self, kind, seconds):
        simulation = self._simulation
        async with folkmoot.open(self._simulation.url) as cluster:
            await cluster.wait_ready()
            began = simulation.time
            still_runs = await KINDS[kind](cluster, f"{kind} {len(self._durations)}", seconds)
            latest = simulation.time + seconds + MESSAGES_S
        self._durations.append(Duration(kind, seconds, still_runs, began + seconds, latest))

    async def quiet(self, seconds):
        await self._simulation.sleep(seconds)

    async def kill(self, down_s):
        """Kill the leader, and wait until it is back and some server leads."""
        await self._without_leader(back_after=down_s)
        await self._simulation.sleep(down_s if self._servers > 1 else 0)

    async def outage(self, down_s):
        """Kill leaders until there is no quorum."""
        for _ in range(self._servers // 2 + 1):
            await self._without_leader(back_after=down_s)
        await self._simulation.sleep(down_s)

    async def look(self):
        async with folkmoot.open(self._simulation.url) as cluster:
            for duration in self._durations:
                await self._check(cluster, duration)

    async def finish(self):
        """Look at each duration just before it may end, and as soon as it must have ended."""
        looks = [
            (moment, one)
            for one in self._durations
            for moment in (one.earliest - MESSAGES_S, one.latest + 0.001)
        ]
        for moment, duration in sorted(looks, key=lambda look: look[0]):
            await self._simulation.sleep(max(moment - self._simulation.time, 0))
            async with folkmoot.open(self._simulation.url) as cluster:
                await self._check(cluster, duration)

    async def _without_leader(self, back_after):
        simulation, began = self._simulation, self._simulation.time
        assert simulation.kill_leader(back_after=back_after) is not None
        while simulation.leader is None:
            await simulation.sleep(0.05)
        await simulation.sleep(MESSAGES_S)
        self._counts["leader changes and restarts"] += 1
        for one in self._durations:
            one.postpone(began, simulation.time)

    async def _check(self, cluster, duration):
        began = self._simulation.time
        runs = await duration.still_runs(cluster)
        if (now := self._simulation.time) < duration.earliest:
            assert runs, f"a duration ended early\n{duration.kind}: {duration.earliest - now:.1f} s"
            self._counts[f"{duration.kind}: seen running"] += 1
        elif began > duration.latest:
            assert not runs, f"a duration ended late\n{duration.kind} still runs at {now:.1f} s"
            self._counts[f"{duration.kind}: seen ended"] += 1
