"""What the processes of a run share: who holds what, what was done, and what went wrong."""

from __future__ import annotations

import asyncio
import itertools
from collections import Counter, defaultdict
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from contextvars import copy_context
from typing import Any

import attrs

import folkmoot
from folkmoot.testing import Process, Simulation
from tests.search.programs.plan import OUTAGES, SESSION_S, Plan

WHOLE = 3
"""The permits of a semaphore. Who holds something alone is counted as holding them all."""
LOSSES = (folkmoot.GrantLost, folkmoot.NotHeld, folkmoot.Fenced)
OPTIONS: dict[str, dict[str, object]] = {
    "barrier": {"parties": 2},
    "double_barrier": {"parties": 2},
    "id_generator": {"block": 3},
    "queue": {"attempts": 0, "retry_delay": 0.005},
    "rate_limiter": {"rate": 100, "burst": 2},
    "schedule": {"every": 0.02},
    "semaphore": {"permits": WHOLE},
    "topic": {"count": 100_000},
}


class User:
    """One process, with its cluster object."""

    def __init__(self, process: Process[None], cluster: folkmoot.Cluster) -> None:
        self.process, self.cluster = process, cluster
        self.context = copy_context()
        """Tasks that run in it are a part of the process."""
        self.proxies: dict[str, Any] = {}
        self.is_ending = False
        self.sections = 0
        """The open critical sections of `forms.py`, which a close or hand-over must await."""
        self.stalls = 0
        """How often it was paused."""


@attrs.define(eq=False)
class Holder:
    user: User = attrs.field(repr=lambda user: user.process.name)
    grant: folkmoot.Grant
    part: float
    stalls: int = attrs.field(repr=False)
    is_unwinding: bool = attrs.field(default=False, repr=False)
    """Its code has ended, and only the releases of nested blocks remain."""

    @property
    def is_inside(self) -> bool:
        """A body that stood still may go on before it is cancelled, but `held` tells it."""
        if self.user.process.is_killed or (self.is_unwinding and not self.grant.held):
            return False
        return self.grant.held or not (self.user.process.pauses or self.user.stalls > self.stalls)


class World:
    def __init__(self, simulation: Simulation, plan: Plan) -> None:
        self.simulation, self.plan, self.random = simulation, plan, simulation.random
        self.users: list[User] = []
        self.operator: User
        self.follow_up: Callable[[Callable[[], Any]], None]
        """Runs an async function in the operator's process. The round waits for it."""
        self.round = 0
        self.problems: list[str] = []
        self.counts: Counter[str] = Counter()
        """What has happened how often; some checks go by it."""
        self.noted: defaultdict[str, list[Any]] = defaultdict(list)
        """Values for the checks at the end."""
        self.evicted: set[int] = set()
        """Tokens that an operator has asked to take away."""
        self.holders: defaultdict[str, list[Holder]] = defaultdict(list)
        self.resting = asyncio.Event()
        """Set when the steps of a round have ended, and its outages are over."""
        self._tokens: dict[str, int] = {}
        self._numbers = itertools.count(1)

    def number(self) -> int:
        return next(self._numbers)

    def tell(self, text: str) -> None:
        self.simulation.story.append(f"{self.simulation.time:8.5f} s  {text}")

    def demand(self, is_so: object, problem: str) -> None:
        """Note a problem. Raised, it might be taken for a failure of the job that is under way."""
        if not is_so:
            self.tell(f"WRONG: {problem}")
            self.problems.append(problem)

    @contextmanager
    def holding(
        self, user: User, name: str, grant: folkmoot.Grant, part: float
    ) -> Iterator[Holder]:
        """Around a guarded body: no more than the whole is held, and tokens grow."""
        if self.plan.has("delete"):  # then what was held before protects nothing
            name = f"{name} #{grant.fence[0]}"
        stalls = user.stalls if grant.held else 0  # it may have stood still since it was entered
        me, holders = Holder(user, grant, part, stalls), self.holders[name]
        self.tell(f"{user.process.name} holds {part} of {name}, token {grant.token}")
        holders.append(me)
        inside = [one for one in holders if one.is_inside and one.grant.token not in self.evicted]
        self.demand(sum(one.part for one in inside) <= WHOLE, f"too many hold {name}: {inside}")
        if part == WHOLE and me in inside:
            self.demand(grant.token > self._tokens.get(name, 0), f"an old token for {name}")
            self._tokens[name] = grant.token
        self.counts["bodies"] += 1
        self.counts["unwinding"] += any(one.is_unwinding and one not in inside for one in holders)
        try:
            yield me
        finally:
            holders.remove(me)


class Turn:
    """One step of one task, as the step sees it."""

    def __init__(self, world: World, user: User) -> None:
        self.world, self.user, self.cluster = world, user, user.cluster
        self.random, self.plan, self.demand = world.random, world.plan, world.demand
        self.used: list[Any] = []
        """The proxies, for a mishap to aim at."""
        self.due: float | None = None
        """When the timeout runs out that was given last."""
        self.stalls = user.stalls
        self.nest: list[Holder] = []
        self.excused: list[type[Exception]] = []
        """Errors that the step has asked for, as by a timeout."""

    def proxy(self, kind: str, suffix: str = "", **options: object) -> Any:
        name = kind + suffix
        found = self.user.proxies.get(name)
        if found is None:
            found = getattr(self.cluster, kind)(name, **OPTIONS.get(kind, {}), **options)
            if self.plan.keeps_proxies:
                self.user.proxies[name] = found
        self.used.append(found)
        return found

    def chance(self, part: float = 0.5) -> bool:
        return self.random.random() < part

    def moment(self) -> float:
        """Seconds: about as long as a few messages travel."""
        return self.random.random() * self.random.choice((0.002, 0.01, 0.05))

    async def work(self) -> None:
        if self.plan.has(OUTAGES) and self.chance(0.02):
            await asyncio.sleep(1.5 * SESSION_S)
        await asyncio.sleep(self.random.choice((0, self.moment(), self.moment())))

    def timeout(self, *, may_wait_for_ever: bool = True) -> float | None:
        if may_wait_for_ever and self.chance():
            self.due = None
            return None
        self.excused += [folkmoot.OperationTimeout, folkmoot.OutcomeUnknown, folkmoot.WouldBlock]
        timeout = self.random.choice((0, self.moment(), self.moment(), 0.1))
        self.due = self.world.simulation.time + timeout
        return timeout

    def ttl(self) -> float | None:
        if not self.chance(0.15):
            return None
        self.excused += LOSSES
        return 0.002 + self.moment()

    def buffer(self) -> int:
        return self.random.choice((1, 2, 1000))
