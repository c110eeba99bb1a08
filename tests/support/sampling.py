"""How much of a randomized test runs: a sample by default, and everything with `THOROUGH=1`."""

import os

VARIABLE = "THOROUGH"


def is_thorough() -> bool:
    return os.environ.get(VARIABLE) == "1"


def scaled(sample: int, full: int) -> int:
    """Return the number of seeds or examples for this run."""
    return full if is_thorough() else sample
