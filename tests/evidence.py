"""`python -m tests.evidence [NAME ...]`: run the long checks, and update docs/evidence.md.

The page itself says what to run. Each result stands between `<!-- NAME: COMMAND -->` and
`<!-- end -->`, and is replaced by the tables that the command prints, whether it passes or fails.
"""

from __future__ import annotations

import argparse
import os
import re
import subprocess
import sys
import time
from pathlib import Path

from tests import thorough

ROOT = Path(__file__).parent.parent
PAGE = ROOT / "docs" / "evidence.md"
BLOCK = re.compile(
    r"<!-- (?P<name>[\w-]+): python (?P<args>[^\n]+) -->\n(?P<result>.*?)<!-- end", re.S
)
TABLE = re.compile(r"(?:^\|.*\n)+", re.M)


def renew(page: Path, name: str, commit: str) -> bool:
    """Run one check and put its result into the page; tell whether it has passed."""
    args, began = _blocks(page)[name]["args"], time.monotonic()
    command = [sys.executable, *args.split()]
    environment = os.environ | {thorough.VARIABLE: "1"}
    done = subprocess.run(command, cwd=ROOT, env=environment, stdout=subprocess.PIPE, text=True)
    print(done.stdout, flush=True)
    heading = (
        f"{time.strftime('%Y-%m-%d')}, commit {commit}, `python {args}`, "
        f"{time.monotonic() - began:,.0f} s on {os.cpu_count()} cores: "
        f"**{'FAILED' if done.returncode else 'passed'}**.\n"
    )
    block = _blocks(page)[name]  # again: the page may have been edited meanwhile
    result = "\n".join(["", heading, *TABLE.findall(done.stdout), ""])
    begin, end = block.span("result")
    page.write_text(block.string[:begin] + result + block.string[end:], encoding="utf-8")
    return not done.returncode


def _blocks(page: Path) -> dict[str, re.Match[str]]:
    return {one["name"]: one for one in BLOCK.finditer(page.read_text(encoding="utf-8"))}


def main() -> int:
    known = list(_blocks(PAGE))
    parser = argparse.ArgumentParser(prog="python -m tests.evidence", description=__doc__)
    parser.add_argument("names", nargs="*", default=known, help=f"of {', '.join(known)}")
    names = parser.parse_args().names
    if unknown := set(names) - set(known):
        parser.error(f"there is no check {min(unknown)!r}: take one of {', '.join(known)}")
    commit = subprocess.check_output(["git", "rev-parse", "--short", "HEAD"], cwd=ROOT, text=True)
    failed = [name for name in names if not renew(PAGE, name, commit.strip())]
    print(f"{PAGE.relative_to(ROOT)} is written. Failed: {', '.join(failed) or 'none'}.")
    return bool(failed)


if __name__ == "__main__":
    sys.exit(main())
