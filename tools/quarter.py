"""`python -m tools.quarter`: print which quarter of the rotating checks this checkout runs.

Only the files in folkmoot/ decide, so that a change to the docs or the tests repeats the same run.
"""

import hashlib
from pathlib import Path

PACKAGE = Path(__file__).parents[1] / "folkmoot"


def tree_hash(package: Path = PACKAGE) -> int:
    """Return a number that changes with any of the package's files."""
    digest = hashlib.sha256()
    for path in sorted(package.rglob("[!.]*")):
        if path.is_file() and path.parent.name != "__pycache__":
            digest.update(path.read_bytes())
    return int.from_bytes(digest.digest(), "little")


def quarter_of(package: Path = PACKAGE) -> int:
    """Return a number from 1 to 4."""
    return tree_hash(package) % 4 + 1


if __name__ == "__main__":
    print(quarter_of())
