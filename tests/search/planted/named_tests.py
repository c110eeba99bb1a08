"""The tests of this project by their names, and the known bugs that they are named after."""

from __future__ import annotations

import functools
import re
from pathlib import Path

from tests import ROOT

_DEFINITION = re.compile(r"^(?:async )?def (test_\w+)\(", re.MULTILINE)


@functools.cache
def files_by_test() -> dict[str, list[Path]]:
    """Return the files that define a test of each name, relative to the root."""
    found: dict[str, list[Path]] = {}
    for path in sorted((ROOT / "tests").rglob("test_*.py")):
        for name in _DEFINITION.findall(path.read_text(encoding="utf-8")):
            found.setdefault(name, []).append(path.relative_to(ROOT))
    return found


def bug_of(test: str) -> str:
    """Return the known bug that a test is named after, such as "A1"; else an empty string."""
    named = re.match(r"test_bug_([a-z]\d+)_", test)
    return named[1].upper() if named else ""
