"""Minimize a failing run: less time, and fewer faults, servers, clients, operations and options.

The injected faults are recorded, so that one can be removed without changing the others. Each
simplification is kept if the run still fails in the same way. Any change shifts the timing of later
events, so the result always fails but may not be the smallest such run.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterator, Sequence
from typing import Any, TypeVar

import attrs

from tests.search.sim.options import Options
from tests.search.sim.simulation import Failure, simulate

T = TypeVar("T")
RUNS = 200
_QUIET = Options()
_SIZES = ("seed", "nodes", "clients", "duration_s", "work_rate", "burst", "faults")
"""Options for which the default value is not necessarily simpler."""
_NEEDS = {
    "mix_up_rate": "member_rate",
    **dict.fromkeys(("want_rate", "full_disk_rate", "away_rate"), "compacts"),
}
"""Option -> the option that it requires. No seed draws the first without the second, and such a run
might fail for that reason alone.
"""


class Shrinker:
    """Searches for a smaller failing run. `options` and `failure` hold the smallest so far."""

    def __init__(self, options: Options, failure: Failure, runs: int = RUNS) -> None:
        self.options = options
        self.failure = failure
        self.on_progress: Callable[[str], None] = lambda size: None
        self._runs = runs
        self._tried = {options}

    @property
    def size(self) -> str:
        """How large the run is."""
        options, failure = self.options, self.failure
        return (
            f"{failure.at_s:.1f} s, {len(failure.faults)} faults, {options.nodes} servers, "
            f"{options.clients} clients, {len(self._unusual())} options"
        )

    def shrink(self) -> Options:
        """Simplify until nothing helps, or the runs are used up."""
        self._try(faults=self.failure.faults)
        before = None
        while before != self.options:
            before = self.options
            self._less_time()
            self._less_work()
            self._fewer_faults()
            self._less_time()
            for names in _parts(self._unusual()):
                self._try(**{name: getattr(_QUIET, name) for name in names})
        return self.options

    def _less_time(self) -> None:
        self._try(duration_s=min(self.options.duration_s, math.ceil(self.failure.at_s * 10) / 10))
        while self.options.duration_s > 0.5:
            if not self._try(duration_s=round(self.options.duration_s * 0.6, 1)):
                break
        if self.options.faults:
            # Move the faults earlier, but leave one second for the first election.
            idle_s = max(0, int(self.options.faults[0].at_s) - 1)
            for by_s in (idle_s, idle_s // 2, 0):
                faults = [
                    one._replace(at_s=round(one.at_s - by_s, 3)) for one in self.options.faults
                ]
                duration_s = round(self.options.duration_s - by_s, 1)
                if self._try(faults=tuple(faults), duration_s=duration_s):
                    break

    def _less_work(self) -> None:
        self._try(nodes=min(3, self.options.nodes))
        for clients in range(self.options.clients):
            if self._try(clients=clients):
                break
        self._try(burst=1)
        while self.options.work_rate > 1 and self._try(work_rate=self.options.work_rate / 2):
            pass

    def _fewer_faults(self) -> None:
        for part in _parts(self.failure.faults):
            self._try(faults=tuple(one for one in self.failure.faults if one not in part))

    def _unusual(self) -> list[str]:
        names = [name for name in attrs.fields_dict(Options) if name not in _SIZES]
        return [name for name in names if getattr(self.options, name) != getattr(_QUIET, name)]

    def _try(self, **changes: Any) -> bool:
        """Keep the changes, and return True, if the run still fails in the same way."""
        options = attrs.evolve(self.options, **changes)
        if options in self._tried or len(self._tried) > self._runs:
            return False
        if any(getattr(options, one) and not getattr(options, _NEEDS[one]) for one in _NEEDS):
            return False
        self._tried.add(options)
        try:
            simulate(options, tail=1)
        except Failure as failure:
            if failure.kind == self.failure.kind:
                self.options, self.failure = attrs.evolve(options, faults=failure.faults), failure
                self.on_progress(self.size)
                return True
        return False


def _parts(whole: Sequence[T]) -> Iterator[Sequence[T]]:
    """Yield the whole sequence, then its halves, its quarters, and so on down to single items."""
    size = len(whole)
    while size:
        yield from (whole[at : at + size] for at in range(0, len(whole), size))
        size //= 2
