"""Planted bugs, or twins: the product with one rule broken, to show that tests can fail.

`registry.py` is the mechanism, and the modules imported here hold the twins. The page for readers
is tests/search/planted/README.md.
"""

from tests.search.planted import (  # noqa: F401 - importing them registers their twins
    across,
    availability,
    compaction,
    consensus,
    disk,
    disk_space,
    installs,
    members,
    serving,
    sessions,
    snapshot_files,
)
from tests.search.planted.registry import TWINS, planted

__all__ = ["TWINS", "planted"]
