"""The heap of the callers' timeouts."""

from __future__ import annotations

import random
import weakref

import pytest

from folkmoot.client.session.addresses import NEVER
from folkmoot.client.session.timeouts import Timeouts


class Caller:
    """Notes in `told` when its time has run out, and counts how often it is looked at."""

    def __init__(self, at: float, told: list[float], *, is_done: bool = False) -> None:
        self.at, self.told, self.is_done = at, told, is_done
        self.looks = 0

    @property
    def done(self) -> bool:
        self.looks += 1
        return self.is_done

    def run_out(self) -> None:
        self.told.append(self.at)


def test_the_earliest_timeout_is_due_and_who_is_done_is_not_told() -> None:
    timeouts, told = Timeouts(), list[float]()
    firsts = [timeouts.add(at, Caller(at, told, is_done=at == 10)) for at in (20, 30, 10)]
    assert (firsts, timeouts.due) == ([True, False, True], 10)
    timeouts.run(20)
    assert (told, timeouts.due) == ([20], 30)
    timeouts.run(30)
    assert (told, timeouts.due) == ([20, 30], NEVER)


@pytest.mark.slow
def test_callers_are_told_in_order_although_those_who_are_done_were_swept_out() -> None:
    timeouts, told = Timeouts(), list[float]()
    for at in random.Random(1).sample(range(1500), 1500):
        timeouts.add(at, Caller(at, told, is_done=at % 2 == 1))
    timeouts.run(1500)
    assert told == list(range(0, 1500, 2))


def test_finished_calls_are_freed_before_their_timeouts() -> None:
    timeouts, kept = Timeouts(), weakref.WeakSet[Caller]()
    for number in range(5000):
        caller = Caller(1e9, [], is_done=number >= 1000)
        timeouts.add(caller.at, caller)
        kept.add(caller)
        assert len(kept) <= 2000


def test_sweeping_costs_each_caller_a_few_looks_however_many_wait() -> None:
    timeouts, callers = Timeouts(), [Caller(1e9, []) for _ in range(3000)]
    for caller in callers:
        timeouts.add(caller.at, caller)
    assert sum(caller.looks for caller in callers) <= 2 * len(callers)


def test_sequential_calls_retain_few_results():
    timeouts, kept = Timeouts(), weakref.WeakSet()
    for _ in range(500):
        caller = Caller(1e9, [], is_done=True)
        timeouts.add(1e9, caller)
        kept.add(caller)
    assert len(kept) == 1


def test_a_sweep_drops_finished_callers_and_is_rarer_for_a_large_heap() -> None:
    timeouts, finished = Timeouts(), Caller(3600, [], is_done=True)
    timeouts.add(3600, finished)
    kept = weakref.ref(finished)
    del finished
    assert timeouts.sweep_due == 0
    timeouts.sweep(10)
    assert (kept(), timeouts.sweep_due) == (None, 11)
    for _ in range(3000):
        timeouts.add(3600, Caller(3600, []))
    timeouts.sweep(20)
    assert timeouts.sweep_due == 23
