"""One cell: a call, a lost message, a fault and a caller.

What the caller is told, and believes it holds, is compared with what another client sees.
"""

import asyncio
import functools
from collections.abc import Callable
from typing import NamedTuple

import folkmoot
from tests.contracts.outcomes.world import LONG_S, SHORT_S, run, told


class Row(NamedTuple):
    """A public call. Each function takes the `World`."""

    name: str
    """Starts with the method's qualified name."""
    call: Callable
    effect: Callable
    """Returns how often the call took effect, or a fraction for partial progress. For the kinds
    "acquire" and "block", it returns whether the caller holds or awaits anything.
    """
    setup: Callable | None = None
    """Its result becomes `World.subject`."""
    kind: str = "write"
    is_leased: bool = False
    check: Callable | None = None
    """Also takes what the caller was told, and returns the name of a further problem, if any."""
    next_user: Callable | None = None
    """Takes the other client and `lease=`, and obtains the same grant or entry."""


WAITS = "waits", None
CALLERS = {
    "short outage": [WAITS, ("timeout", 1), ("cancel", 0.5)],
    "long outage": [WAITS, ("timeout", 1), ("cancel", 0.5), ("timeout", 8), ("cancel", 8)],
    "two outages": [WAITS, ("timeout", 20), ("cancel", 20)],
    "second user": [WAITS, ("timeout", 1), ("cancel", 0.5), ("timeout", 8), ("cancel", 8)],
    "leader change": [WAITS, ("timeout", 0.4)],
}
"""For each fault, how callers stop waiting, and after how many seconds."""


class Cell(NamedTuple):
    fault: str = ""
    side: str | None = None
    number: int = 0
    caller: tuple = WAITS


def faults_of(row):
    faults = ["short outage", "long outage", "leader change"]
    is_resent = row.is_leased or "after a wait" in row.name
    return (
        faults
        + ["two outages"] * is_resent
        + ["second user"] * bool(row.is_leased and row.next_user)
    )


def cells_of(row, fault):
    counts, takes_timeout = _control(row, _servers(fault))
    return [
        Cell(fault, side, number, caller)
        for side, count in counts.items()
        for number in range(1, count + 1)
        for caller in CALLERS[fault]
        if takes_timeout or caller[0] != "timeout"
    ]


def try_cell(row, cell):
    return run(lambda world: Trial(world, row, cell).run(), servers=_servers(cell.fault))


def _servers(fault):
    return 3 if fault == "leader change" else 1


@functools.cache
def _control(row, servers):
    """Run a row without a fault, to count its messages."""
    trial = run(lambda world: Trial(world, row, Cell()).run(), servers=servers)
    assert (trial.said, trial.problems) == ("ok", set()), trial.world.result
    assert trial.counts, "the call sends nothing"
    return trial.counts, trial.world.takes_timeout


class Trial:
    def __init__(self, world, row, cell):
        self.world, self.row, self.cell = world, row, cell
        self.problems, self.said = set(), "hung"

    async def run(self):
        world, row, cell = self.world, self.row, self.cell
        if row.is_leased:
            world.lease = await world.mine.lease(600)
        if row.setup:
            world.subject = world.track(await row.setup(world))
        await asyncio.sleep(0.1)
        world.timeout = cell.caller[1] if cell.caller[0] == "timeout" else None
        outage_s = {"short outage": SHORT_S, "leader change": 0.01}.get(cell.fault, LONG_S)
        world.lose(
            cell.side, cell.number, outage_s=outage_s, kills_leader=cell.fault == "leader change"
        )
        world.begun.set()
        task = asyncio.create_task(self._call())
        later = await self._suffer(task, outage_s) if cell.fault else None
        await asyncio.wait([task], timeout=60)
        await asyncio.sleep(0.3)
        self.counts = dict(world.counts)
        await (self._judge() if later is None else self._judge_next_user(later))
        for one in (task, *world.tasks):
            one.cancel()
        await asyncio.gather(*world.tasks, return_exceptions=True)
        await task
        return self

    async def _call(self):
        try:
            self.said, result = await told(self.row.call(self.world))
            self.world.result = self.world.track(result)
        except asyncio.CancelledError:
            self.said = "cancelled"

    async def _suffer(self, task, outage_s):
        """Check during the fault. Return what the lease's next user has obtained, if it has one."""
        world, cell, later = self.world, self.cell, None
        await asyncio.wait_for(world.struck.wait(), 60)
        if cell.caller[0] == "cancel":
            asyncio.get_running_loop().call_later(cell.caller[1], task.cancel)
        await self._during(outage_s)
        if cell.fault == "second user" and task.done():
            lease = await world.other.find_lease(world.lease.id)
            later = await self.row.next_user(world.other, lease=lease)
        if cell.fault == "two outages":
            await asyncio.sleep(0.599)
            world.lose(cell.side)
            try:
                await asyncio.wait_for(world.struck.wait(), 4)
            except TimeoutError:  # nothing was resent
                world.lose(None)
            else:
                await self._during(outage_s)
        await asyncio.sleep(4)
        return later

    async def _during(self, outage_s):
        start = self.world.simulation.time
        for after_s in (1.4, 6.4, 11.3) if outage_s == LONG_S else (1.4,):
            await asyncio.sleep(start + after_s - self.world.simulation.time)
            await self._compare_beliefs()
        # The session has expired by now, so anything that remains has outlived it.
        if outage_s == LONG_S and self.said == "no" and await self.row.effect(self.world):
            self.problems.add("false no")

    async def _compare_beliefs(self):
        world = self.world
        for grant in world.grants:
            if not await world.is_current(grant) and (grant.held or _passes(grant)):
                self.problems.add("held wrongly")
        if world.lease and not await world.other.leases() and _passes(world.lease):
            self.problems.add("held wrongly")

    async def _judge(self):
        world, kind, said = self.world, self.row.kind, self.said
        effect = await self.row.effect(world)
        await self._compare_beliefs()
        has_grant = kind == "acquire" and (
            not self.cell.fault or any(one.held for one in world.grants)
        )
        is_forgotten = any([not one.held and await world.is_current(one) for one in world.grants])
        is_left = kind == "block" or (kind == "acquire" and said != "ok")
        found = {
            "hung": said == "hung",
            "applied twice": effect > 1,
            "false no": said == "no" and effect,
            "false success": said in ("ok", "yes")
            and effect < 1
            and (kind == "write" or has_grant),
            "held by nobody": is_forgotten or (is_left and effect),
        }
        self.problems.update(name for name, is_found in found.items() if is_found)
        if self.row.check and (problem := await self.row.check(world, said)):
            self.problems.add(problem)

    async def _judge_next_user(self, later):
        if isinstance(later, folkmoot.Grant):
            is_kept = later.held and await self.world.is_current(later)
        else:
            is_kept = (await later._resource.query("entry", later.name))[0] is not None
        if not is_kept:
            self.problems.add("undid a later call")


def _passes(subject):
    try:
        subject.check()
    except folkmoot.FolkmootError:
        return False
    return True
