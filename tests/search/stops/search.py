"""Judges and shrinks random cases.

A suspect is a failure unless an exemption or a control explains it. A control runs the same body
under `asyncio.timeout` or a plain anyio scope, which expires within one turn of the stop.
"""

import asyncio
from collections import defaultdict
from random import Random
from unittest import mock

from folkmoot.testing import Simulation, simulation
from tests.search.stops import rules
from tests.search.stops.bodies import TICK, Statement, make, smaller, source
from tests.search.stops.rules import Fault
from tests.search.stops.running import NEVER, Case, Loop, Run, open_cluster

ORDERLY = {
    "job": ("ttl", "grace", "grace", "close", "hand_over"),
    "lock": ("ttl", "ttl", "close", "hand_over"),
    "leader": ("end_campaign", "close", "hand_over"),
}
ABRUPT = {
    "job": ("loss", "expiry"),
    "lock": ("loss", "expiry", "outer_task", "outer_scope"),
    "leader": ("loss", "expiry"),
}
AFTER_THE_END = (10_000, 0)
SEEDS_PER_CLUSTER = 25


def new_case(seed):
    random = Random(seed)
    body = make(random, random.randint(2, 4))
    role = random.choice(("job", "job", "lock", "lock", "leader"))
    orderly, abrupt = random.choice(ORDERLY[role]), random.choice(ABRUPT[role])
    stops, ticks = [], random.choice((1, 1, 1.5, 2, 2, 3))
    for cause in random.choice([[orderly]] * 3 + [[abrupt], [orderly, abrupt]]):
        stops.append((cause, ticks, random.choice((0, 0, 0, 1, 2, 3, 5))))
        ticks += random.choice((0, 0.5, 1))
    if stops[0][0] == "expiry":  # the body must still be running when the session ends
        body = (Statement("sleep", random.choice((0, 6, 9, 12))), *body)
    return Case(body, role, tuple(stops))


class Controls:
    """The runs of one case in which a library's cancellation replaces the first stop."""

    def __init__(self, run, world):
        self._run, self._world, self._runs = run, world, {}
        self._can_swallow = bool(rules.kinds(run) & rules.SWALLOWING)

    def _libraries(self, fault, path):
        run = self._run
        if fault is Fault.INTERRUPTED:  # cleanup needs a shield in the children of a stopped group
            is_child = any(
                one.kind in rules.GROUPS and part == 0 and run.spans[at].began < run.stopped
                for at, one, part in rules.blocks(run, path)
            )
            return ["asyncio", "anyio"] if is_child else ["asyncio"]
        if fault is Fault.REPEATED:
            return ["asyncio"] if self._can_swallow else []
        if fault in (Fault.SHIELD_BROKEN, Fault.LATE_CHILD) and not self._can_swallow:
            return ["anyio"]
        return ["asyncio", "anyio"]

    async def explain(self, fault, path):
        """Return the library that behaves in the same way, or an empty string."""
        run, libraries, moments = self._run, self._libraries(fault, path), [self._run.stopped]
        if fault is Fault.ACKNOWLEDGED:  # only the body's cancellation of its own work explains it
            case = run.case._replace(stops=run.case.stops[:1])
            alone = (await Run(case, ("anyio", AFTER_THE_END)).go(*self._world)).spans.get(path)
            is_same = alone and alone.error and alone.ended[0] == run.spans[path].ended[0]
            return "as without a stop" if is_same else ""
        if self._can_swallow:  # the stop is delivered when a shield ends
            spans = rules.leaves(run).items()
            ends = [one.ended for at, one in spans if rules.is_shielded(run, at)]
            ends += [
                one.began for at, one in spans if rules.statement(run, at).kind in rules.SWALLOWING
            ]
            moments += [one for one in ends if run.stopped < one < NEVER]
        for ticks, turn in moments:
            for control in (
                (one, (ticks, turn + late)) for late in (0, -1, 1) for one in libraries
            ):
                if await self._shows(control, fault, path):
                    return f"as under {control[0]}"
        return ""

    async def _shows(self, control, fault, path):
        if control not in self._runs:
            self._runs[control] = await Run(self._run.case, control).go(*self._world)
        run = self._runs[control]
        if fault is Fault.INTERRUPTED:
            return path not in run.spans or run.spans[path].error
        return any(one[:2] == (fault, path) for one in rules.suspects(run, control[1]))


async def judge(world, case):
    """Return `(fault, explanation)` pairs, or None if the body ended before its stop."""
    run = await Run(case).go(*world)
    if run.stopped is NEVER:
        return None
    controls, found = Controls(run, world), set()
    for fault, path, exemption in sorted(set(rules.suspects(run, run.stopped))):
        is_decided = exemption or fault is Fault.OVERLAPS or (fault, "") in found
        found.add((fault, exemption if is_decided else await controls.explain(fault, path)))
    return found


def simulated(function, *args):
    """Return the result of `function(world, *args)` in a new cluster without network delays."""

    async def main():
        async with Simulation(0, servers=1) as servers, open_cluster(servers) as other:
            await other.map("one key").set("key", 1)
            return await function((servers, other), *args)

    with (
        mock.patch.object(simulation, "TRAVELS_S", (0, 0)),
        asyncio.Runner(loop_factory=Loop) as runner,
    ):
        return runner.run(main())


async def shrink(world, case, fault):
    options = [case._replace(stops=(one,)) for one in case.stops if len(case.stops) > 1]
    for less in options + [case._replace(body=body) for body in smaller(case.body)]:
        if (fault, "") in (await judge(world, less) or ()):
            return await shrink(world, less, fault)
    return case


class Search:
    """The results of some seeds."""

    def __init__(self, seeds):
        self.stopped, self.failed, self.explained = 0, defaultdict(list), defaultdict(int)
        for at in range(0, len(seeds), SEEDS_PER_CLUSTER):
            simulated(self._judge, seeds[at : at + SEEDS_PER_CLUSTER])

    async def _judge(self, world, seeds):
        for seed in seeds:
            found = await judge(world, new_case(seed))
            self.stopped += found is not None
            for fault, explanation in found or ():
                if explanation:
                    self.explained[f"{fault}: {explanation}"] += 1
                else:
                    self.failed[fault].append(seed)

    def report(self, shown=1):
        """Count each exemption and fault, and add `shown` shrunk cases of each fault."""
        lines = [f"{count:6} {what}" for what, count in sorted(self.explained.items())]
        for fault, seeds in sorted(self.failed.items()):
            lines.append(f"\n{len(seeds):6} FAILED: {fault}, as in seeds {seeds[:10]}")
            for seed in seeds[:shown]:
                case = simulated(shrink, new_case(seed), fault)
                stops = (
                    f"{cause} at {at * TICK} s + {turns} turns" for cause, at, turns in case.stops
                )
                lines += [
                    f"# Seed {seed}: {case.role}; {', '.join(stops)}",
                    source(case.body, probes=False),
                ]
        failed = set().union(*self.failed.values())
        return "\n".join([*lines, f"{self.stopped} bodies stopped, {len(failed)} failed"])
