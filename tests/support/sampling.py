"""How much of a randomized test runs: a sample by default, and everything with `THOROUGH=1`."""

import os

from tools.quarter import tree_hash

VARIABLE = "THOROUGH"


def is_thorough() -> bool:
    return os.environ.get(VARIABLE) == "1"


def scaled(sample: int, full: int) -> int:
    """Return the number of seeds or examples for this run."""
    return full if is_thorough() else sample


def rotating_cells(cells: list, parts: int, always: list | tuple = ()) -> list:
    """Return the test cases in `always`, and every `parts`-th case of `cells`.

    A hash of the package's source selects the offset, so the sample rotates as the code changes.
    Use this if the suite's usual rotation, a quarter of the cases, would still take too long. With
    `THOROUGH=1`, all of `cells` is returned.
    """
    if is_thorough():
        return cells
    return [*always, *(one for one in cells[tree_hash() % parts :: parts] if one not in always)]
