"""How often randomized tests repeat: a sample in CI, and many times with `THOROUGH=1`.

`python -m tools.thorough [PYTEST OPTIONS]` runs all such tests in full, for `make evidence`.
Options that start with `tests/` select files or folders instead.
"""

from __future__ import annotations

import os
import re
import subprocess
import sys
import tempfile
import tomllib
from pathlib import Path
from xml.etree import ElementTree

TESTS = Path(__file__).parent
VARIABLE = "THOROUGH"
SAMPLED = tomllib.loads((TESTS / "samples.toml").read_text("utf-8"))
_IMPORT = re.compile(r"^from (tests\.thorough|hypothesis\S*) import ", re.M)


def scaled(sample: int, full: int) -> int:
    """Return the number of seeds or examples for this run."""
    return full if os.environ.get(VARIABLE) == "1" else sample


def main(options: list[str]) -> int:
    """Run the files that are scaled or sampled, and print the result as a table."""
    paths = {one for one in TESTS.rglob("test_*.py") if _IMPORT.search(one.read_text("utf-8"))}
    paths |= {TESTS / one.partition("::")[0] for entries in SAMPLED.values() for one in entries}
    if any(one.startswith("tests/") for one in options):
        paths = set()
    with tempfile.TemporaryDirectory() as directory:
        report = Path(directory, "report.xml")
        command = [sys.executable, "-m", "pytest", "-q", "-n", "2", "--dist", "worksteal"]
        command += [f"--junitxml={report}", *options, *sorted(map(str, paths))]
        code = subprocess.call(command, env=os.environ | {VARIABLE: "1"})
        (suite,) = ElementTree.parse(report).getroot()
    print("\n| result | count |\n|---|--:|")
    for name in ("tests", "skipped", "failures", "errors"):
        print(f"| {name} | {int(suite.attrib[name]):,} |")
    return code


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
