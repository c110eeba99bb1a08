"""Each planted bug is caught, by a seed or by a script, which without the bug is clean.

The seeds are stored; `make seeds` replaces the stale ones.
"""

from __future__ import annotations

import pytest

from tests.search.sim.hunt import (
    BY_CHANGES_OF_MEMBERS,
    BY_MIX_UPS,
    BY_SCRIPT,
    BY_SEED,
    BY_SMALL_DISKS,
    is_caught,
    run_of,
    stored,
)
from tests.search.sim.simulation import clean

SEEDS = stored()
BUGS = [*BY_SEED, *BY_CHANGES_OF_MEMBERS, *BY_MIX_UPS, *BY_SMALL_DISKS, *BY_SCRIPT]


@pytest.mark.parametrize("bug", BUGS)
def test_a_planted_bug_is_caught(bug: str) -> None:
    caught = next((seed for seed in SEEDS[bug] if is_caught(bug, seed)), None)
    assert caught is not None, (
        f"{bug} does not show in the seeds {SEEDS[bug]} any more. If the product has changed, find "
        f"others: make seeds BUG={bug}"
    )
    clean(*run_of(bug, caught))


@pytest.mark.every_run
def test_every_stored_seed_is_tried() -> None:
    assert SEEDS.keys() == set(BUGS)
