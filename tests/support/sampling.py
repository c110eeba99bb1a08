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
    """Return `always` and one in `parts` of the cells, chosen by a hash of the package's source.

    This is for tables of which even a quarter takes too long. Thorough runs get every cell.
    """
    if is_thorough():
        return cells
    return [*always, *(one for one in cells[tree_hash() % parts :: parts] if one not in always)]
