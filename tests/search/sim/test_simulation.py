"""Seeds of the simulator in the ordinary test run, and that a seed always gives the same trace."""

from __future__ import annotations

import builtins
import os
from collections import Counter
from collections.abc import Iterable
from typing import Any

import pytest

from tests.search.sim.options import Options
from tests.search.sim.scheduler import Scheduler, Timer
from tests.search.sim.simulation import clean, simulate
from tests.search.sim.trace import SOMETIMES
from tests.support.processes import run_python
from tests.support.sampling import scaled

SEEDS = scaled(40, 400)  # one chunk for each quarter
SEEDS_WITH_CHANGES = scaled(10, 60)
CHUNK = 10
REPEATED = [3, 17, 66, 141][: scaled(1, 4)]


@pytest.mark.parametrize("first", range(0, SEEDS, CHUNK))
def test_seeds(first: int) -> None:
    """Much goes wrong, nothing that must not: see tests/search/sim/checks."""
    counts: Counter[str] = Counter()
    for seed in range(first, first + CHUNK):
        counts.update(clean(Options.draw(seed), None).counts)
    assert counts["elections"] > CHUNK, "quiet runs prove nothing"
    assert counts["entries committed"] > 50 * CHUNK


@pytest.mark.parametrize("first", range(0, SEEDS_WITH_CHANGES, CHUNK))
def test_seeds_while_members_change(first: int) -> None:
    counts: Counter[str] = Counter()
    for seed in range(first, first + CHUNK):
        counts.update(clean(Options.draw(seed, changes="churn"), None).counts)
    assert counts["changes of members"] > 3 * CHUNK


@pytest.mark.parametrize("first", range(0, SEEDS_WITH_CHANGES, CHUNK))
def test_seeds_while_servers_and_disks_are_mixed_up(first: int) -> None:
    counts: Counter[str] = Counter()
    for seed in range(first, first + CHUNK):
        counts.update(clean(Options.draw(seed, changes="mix-ups"), None).counts)
    assert min(counts["stranger servers"], counts["members refused"]) > CHUNK


@pytest.mark.every_run
@pytest.mark.parametrize("seed", REPEATED)
def test_a_seed_gives_the_same_trace_again(seed: int) -> None:
    first, second = simulate(Options.draw(seed)), simulate(Options.draw(seed))
    assert first.digest == second.digest
    assert first == second


def test_a_seed_gives_the_same_trace_whatever_strings_hash_to() -> None:
    program = (
        "from tests.search.sim.options import Options\n"
        "from tests.search.sim.simulation import simulate\n"
        "for seed in (5, 12): print(simulate(Options.draw(seed)).digest)"
    )
    digests = []
    for hash_seed in ("0", "1", "4242"):
        environment = {**os.environ, "PYTHONHASHSEED": hash_seed}
        done = run_python("-c", program, env=environment, check=True, timeout=None)
        digests.append(done.stdout)
    assert digests[0] == digests[1] == digests[2]
    assert len(digests[0]) == 2 * 65


@pytest.mark.parametrize("seed", REPEATED)
def test_a_seed_gives_the_same_trace_however_sum_rounds(
    seed: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    """From Python 3.12 on, `sum` of floats gives other last digits."""
    usual_sum, usual = sum, clean(Options.draw(seed), None)

    def other_sum(values: Iterable[Any], start: Any = 0) -> Any:
        total = usual_sum(values, start)
        return total * (1 + 1e-12) if isinstance(total, float) else total

    monkeypatch.setattr(builtins, "sum", other_sum)
    assert simulate(Options.draw(seed)).digest == usual.digest


def test_swarms_differ() -> None:
    """Each fault is absent from many runs and present in many."""
    drawn = [Options.draw(seed) for seed in range(200)]
    names = ("crash_rate", "partition_rate", "pause_rate", "drop", "tail", "slow_disk_rate")
    for name in (*names, "compacts", "want_rate", "away_rate", "encrypts"):
        absent = sum(getattr(options, name) == 0 for options in drawn)
        assert 40 < absent < 180, (name, absent)
    assert {options.nodes for options in drawn} == {3, 5}
    assert len({options.describe() for options in drawn}) == 200


def test_a_timer_can_be_moved_both_ways() -> None:
    scheduler = Scheduler()
    fired: list[float] = []
    timer = Timer(scheduler, lambda: fired.append(scheduler.now))
    timer.set(5.0)
    timer.set(2.0)
    scheduler.run(3.0)
    assert fired == [2.0]
    timer.set(4.0)
    timer.set(6.0)
    scheduler.run(10.0)
    assert fired == [2.0, 6.0]


def test_coverage_counters_have_unique_names() -> None:
    assert len(set(SOMETIMES)) == len(SOMETIMES)
