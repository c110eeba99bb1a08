"""`make search` runs every program of `tests/search`, and `tests/README.md` lists them all."""

import os
import re
import shutil
import subprocess
import sys

import pytest

from tests import ROOT
from tests.support.search_command import search_command

SEARCH = ROOT / "tests" / "search"
STARTED_BY_A_SEARCH = {"procedures.killed"}
FAKE_PYTHON = """#!/bin/sh
test "$1" = -c || printf '%s\\n' "THOROUGH=$THOROUGH" "$@"
"""

needs_make = pytest.mark.skipif(
    sys.platform == "win32" or not shutil.which("make"), reason="needs make and a POSIX shell"
)


def programs():
    """Return the names of the modules that can be run, relative to `tests.search`."""
    names = {
        ".".join(path.relative_to(SEARCH).with_suffix("").parts).removesuffix(".__main__")
        for path in SEARCH.rglob("*.py")
        if path.name == "__main__.py" or '__name__ == "__main__"' in path.read_text("utf-8")
    }
    return sorted(names - STARTED_BY_A_SEARCH)


@pytest.fixture
def shell(tmp_path):
    """Run a command beside the Makefile, with a Python that only prints its arguments."""
    for name in "Makefile", "tests", "pyproject.toml", "constraints.txt":
        (tmp_path / name).symlink_to(ROOT / name)
    python = tmp_path / ".venv" / "bin" / "python"
    python.parent.mkdir(parents=True)
    python.write_text(FAKE_PYTHON)
    python.chmod(0o755)
    (tmp_path / ".venv" / ".stamp").touch()
    environment = {"PATH": os.environ["PATH"], "MAKEFLAGS": "--silent"}
    return lambda command: subprocess.run(
        command, shell=True, cwd=tmp_path, env=environment, capture_output=True, text=True
    )


def test_the_table_lists_every_program():
    page = (ROOT / "tests" / "README.md").read_text("utf-8")
    section = page.partition("\n## Searches\n")[2].partition("\n## ")[0]
    assert re.findall(r"^\| `([\w.]+)` \|", section, re.M) == programs()


@needs_make
@pytest.mark.slow
def test_make_runs_every_program(shell):
    for name in programs():
        thorough = "THOROUGH=1" if name == "mutants" else "THOROUGH="
        printed = shell(f"make search NAME={name}").stdout
        assert printed.splitlines() == [thorough, "-m", f"tests.search.{name}"]


@needs_make
@pytest.mark.slow
@pytest.mark.parametrize("choice", ["", "NAME=simm", "NAME='sim fuzz'", "NAME=s%"])
def test_a_missing_or_unknown_name_lists_the_names(shell, choice):
    result = shell(f"make search {choice}")
    assert result.returncode != 0
    assert result.stdout.endswith(f"The names are: {' '.join(programs())}\n")


@needs_make
@pytest.mark.slow
@pytest.mark.parametrize("argument", ["17", "seed=1 nodes=3", '/it\'s a "$HOME" `path`/#1!'])
def test_a_printed_command_passes_its_arguments_unchanged(shell, argument):
    printed = shell(search_command("sim", "--options", argument)).stdout
    assert printed.splitlines()[1:] == ["-m", "tests.search.sim", "--options", argument]
