"""Random overlapping calls of `get_or_compute()`, compared with a model of one key.

The model reads a journal of what callers, functions and the deleting task did. Each acts at a time
of its own. The journal's order is the cluster's order, unless one acts while the cluster is still
handling the previous action. The model cannot judge such a journal.
"""

import math
import random
from collections import Counter
from dataclasses import dataclass
from itertools import pairwise

import anyio
import pytest

import folkmoot
from tests.support.sampling import scaled

CALLERS = 40
ACTIONS = "called", "finished", "deleted", "cancelled", "timed out"
REACTION_S = 0.0003
"""The most virtual time that passes between an action and its last effect."""


class Journal:
    def __init__(self):
        self.steps, self._action_times = [], []

    def append(self, step):
        self.steps.append(step)
        if step[0] in ACTIONS:
            self._action_times.append(anyio.current_time())

    @property
    def is_ambiguous(self):
        return any(later - first < REACTION_S for first, later in pairwise(self._action_times))


class FunctionFailed(Exception):
    pass


@dataclass(eq=False)
class Caller:
    number: int
    starts_s: float
    takes_s: float
    fails: bool
    ttl: float | None
    timeout: float | None
    cancelled_after_s: float

    @classmethod
    def draw(cls, number, rng):
        return cls(
            number,
            starts_s=rng.uniform(0, 30),
            takes_s=rng.uniform(0.5, 4),
            fails=rng.random() < 0.35,
            ttl=rng.choice([None, 1000, 2000]),
            timeout=rng.uniform(0.5, 3) if rng.random() < 0.2 else None,
            cancelled_after_s=rng.uniform(0.5, 3) if rng.random() < 0.2 else math.inf,
        )

    async def call(self, cache, journal):
        async def function():
            journal.append(("ran", self, None))
            await anyio.sleep(self.takes_s)
            journal.append(("finished", self, None))
            if self.fails:
                raise FunctionFailed(self.number)
            return self.number

        await anyio.sleep(self.starts_s)
        journal.append(("called", self, None))
        with anyio.move_on_after(self.cancelled_after_s):
            try:
                value = await cache.get_or_compute(
                    "key", function, ttl=self.ttl, timeout=self.timeout
                )
            except FunctionFailed as error:
                journal.append(("raised", self, error.args[0]))
            except folkmoot.OperationTimeout:
                journal.append(("timed out", self, None))
            else:
                journal.append(("returned", self, value))
            return
        journal.append(("cancelled", self, None))


class Model:
    """Follows the journal, and asserts that each step is the one that the manual promises."""

    def __init__(self):
        self.stored = None
        """The caller whose value the key has."""
        self.computing = None
        self.waiting = {}
        """The number of computations without a value that each waiter has waited for."""
        self.running = set()
        self.due = {}
        """The step and value that must come next for a caller."""
        self.cases = Counter()

    def follow(self, step, caller, value):
        if step in ACTIONS:
            self.check_settled()
        getattr(self, step.replace(" ", "_"))(caller, value)
        self.cases[step] += 1

    def check_settled(self):
        assert not self.due, "a caller is late"
        assert self.computing or not self.waiting, "nobody took over"
        assert all(count < 2 for count in self.waiting.values()), "a caller starves"

    def called(self, caller, _):
        if self.stored:
            self.due[caller] = "returned", self.stored.number
        else:
            self.waiting[caller] = 0

    def ran(self, caller, _):
        self.running.add(caller)
        if self.waiting.pop(caller) == 2:
            self.cases["ran without storing"] += 1
        else:
            assert self.computing is None, "a computation was overtaken"
            self.computing = caller

    def finished(self, caller, _):
        self.running.remove(caller)
        self.due[caller] = "raised" if caller.fails else "returned", caller.number
        if caller is self.computing and not caller.fails:
            self.stored, self.computing = caller, None
            self.due |= dict.fromkeys(self.waiting, ("returned", caller.number))
            self.cases["shared"] += len(self.waiting)
            self.waiting.clear()
        elif caller is self.computing:
            self.end_computation()

    def deleted(self, _, entry):
        expected = self.stored and (self.stored.number, self.stored.ttl)
        assert expected == entry
        self.stored = None
        if self.computing:
            self.end_computation()

    def cancelled(self, caller, _):
        self.waiting.pop(caller, None)
        self.running.discard(caller)
        if caller is self.computing:
            self.end_computation()

    def timed_out(self, caller, _):
        assert caller.timeout is not None
        del self.waiting[caller]

    def returned(self, caller, value):
        assert self.due.pop(caller) == ("returned", value)

    def raised(self, caller, value):
        assert self.due.pop(caller) == ("raised", value)

    def end_computation(self):
        self.computing = None
        self.waiting = {caller: count + 1 for caller, count in self.waiting.items()}


async def delete_now_and_then(cache, rng, journal):
    for _ in range(20):
        await anyio.sleep(rng.uniform(0.1, 4))
        entry = await cache.entry("key")
        found = entry and (entry.value, entry.ttl and round(entry.ttl, -3))
        journal.append(("deleted", None, found))
        await cache.delete("key")


@pytest.mark.heavy
async def test_overlapping_calls_follow_the_model(cluster):
    cases, seeds = Counter(), scaled(10, 300)
    for seed in range(seeds):
        rng, journal, cache = random.Random(seed), Journal(), cluster.map(f"cache {seed}")
        async with anyio.create_task_group() as tasks:
            for number in range(CALLERS):
                tasks.start_soon(Caller.draw(number, rng).call, cache, journal)
            tasks.start_soon(delete_now_and_then, cache, rng, journal)
        if journal.is_ambiguous:
            cases["ambiguous"] += 1
            continue
        model = Model()
        for step in journal.steps:
            model.follow(*step)
        model.check_settled()
        assert not model.waiting, f"seed {seed}"
        cases += model.cases
    assert cases.keys() >= {"shared", "ran without storing", "raised", "cancelled", "timed out"}
    assert cases["ambiguous"] <= seeds / 5
