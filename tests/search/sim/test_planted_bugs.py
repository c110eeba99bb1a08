"""Each planted bug is caught, by a seed or by a script, which without the bug is clean.

If the stored seeds are stale, a test searches a bounded range. `hunt.py` stores new ones.
"""

from __future__ import annotations

import warnings

import pytest

from tests.search.sim.hunt import (
    BY_CHANGES_OF_MEMBERS,
    BY_MIX_UPS,
    BY_SCRIPT,
    BY_SEED,
    BY_SMALL_DISKS,
    SEARCH,
    hunt,
    run_of,
    stored,
)
from tests.search.sim.simulation import clean
from tests.support.search_command import search_command

SEEDS = stored()
BUGS = [*BY_SEED, *BY_CHANGES_OF_MEMBERS, *BY_MIX_UPS, *BY_SMALL_DISKS, *BY_SCRIPT]


@pytest.mark.filterwarnings("default:stale seeds")
@pytest.mark.timeout(1800)  # for a whole search at low priority
@pytest.mark.parametrize("bug", BUGS)
def test_a_planted_bug_is_caught(bug: str) -> None:
    seeds = hunt(bug, SEEDS[bug], keep=1, search=SEARCH)
    assert seeds, (
        f"neither the seeds {SEEDS[bug]} nor those below {SEARCH} expose {bug}. Fix the checker, "
        f"or search further: {search_command('sim.hunt', '--search', 1000, bug)}"
    )
    clean(*run_of(bug, seeds[0]))
    if seeds[0] not in SEEDS[bug]:
        remedy = search_command("sim.hunt", bug)
        warnings.warn(f"stale seeds slow this test down: {remedy}", stacklevel=1)


@pytest.mark.every_run
def test_every_stored_seed_is_tried() -> None:
    assert SEEDS.keys() == set(BUGS)
