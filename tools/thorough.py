"""`python -m tools.thorough [PYTEST OPTIONS]`: run the randomized and sampled tests in full.

Options that start with `tests/` select files or folders instead. The result is printed as a table
for `make evidence`.
"""

import os
import re
import subprocess
import sys
import tempfile
from pathlib import Path
from xml.etree import ElementTree

from tests import ROOT
from tests.support.sampling import VARIABLE

_SAMPLED = re.compile(r"^from (tests\.support\.sampling|hypothesis\S*) import ", re.M)


def main(options: list[str]) -> int:
    if not any(one.startswith("tests/") for one in options):
        paths = sorted(ROOT.glob("tests/**/test_*.py"))
        options = options + [str(one) for one in paths if _SAMPLED.search(one.read_text("utf-8"))]
    with tempfile.TemporaryDirectory() as directory:
        report = Path(directory, "report.xml")
        command = [sys.executable, "-m", "pytest", "-q", "-n", "2", "--dist", "worksteal"]
        command += [f"--junitxml={report}", *options]
        code = subprocess.call(command, env=os.environ | {VARIABLE: "1"})
        (suite,) = ElementTree.parse(report).getroot()
    print("\n| result | count |\n|---|--:|")
    for name in ("tests", "skipped", "failures", "errors"):
        print(f"| {name} | {int(suite.attrib[name]):,} |")
    return code


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
