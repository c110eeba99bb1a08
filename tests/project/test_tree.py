"""The rules of tests/README.md: where tests are, what they import, and when they run."""

import os
import re
import subprocess
import sys

import pytest

from tests import ROOT
from tests.support.selection import QUICK, ROTATING
from tools.quarter import quarter_of

TESTS = ROOT / "tests"
IMPORT = re.compile(r"^ *(?:import tests\..*|from tests\S* import (?:\([^)]*|[^#\n]*))", re.M)
SAMPLE = """
import pytest
def test_plain(): ...
@pytest.mark.slow
@pytest.mark.every_run
def test_regression(): ...
@pytest.mark.slow
@pytest.mark.rotating
@pytest.mark.parametrize("letter", "ab")
@pytest.mark.parametrize("digit", "1234")
def test_table(letter, digit): ...
"""


def test_every_test_is_in_a_known_folder():
    folders = {path.relative_to(TESTS).parts[0] for path in TESTS.rglob("test_*.py")}
    assert folders == {*QUICK, *ROTATING, "e2e", "releases"}


def test_the_unit_tests_mirror_the_package():
    folders = {path.parent.relative_to(TESTS / "unit") for path in TESTS.glob("unit/**/*.py")}
    assert [one for one in folders if not (ROOT / "folkmoot" / one).is_dir()] == []


def test_nothing_imports_a_test_module():
    found = [
        f"{path}: {statement}"
        for path in [*TESTS.rglob("*.py"), *ROOT.glob("tools/**/*.py")]
        for statement in IMPORT.findall(path.read_text("utf-8"))
        if re.search(r"\b(test_\w+|conftest)\b", statement)
    ]
    assert not found, "move what these import to tests/support"


def test_the_quarter_follows_the_sources_and_ignores_bytecode(tmp_path):
    def after_writing(name, number):
        (tmp_path / name).write_text(str(number))
        return quarter_of(tmp_path)

    (tmp_path / "__pycache__").mkdir()
    assert {after_writing("a.py", number) for number in range(30)} == {1, 2, 3, 4}
    assert len({after_writing("__pycache__/a.pyc", number) for number in range(30)}) == 1


@pytest.mark.slow
def test_suites_quarters_and_named_paths(tmp_path):
    def collect(options):
        command = [sys.executable, "-P", "-m", "pytest", "-p", "tests.support.selection", "-q"]
        command += ["--co", "--disable-plugin-autoload", "--disable-warnings", *options.split()]
        environment = os.environ | {"PYTHONPATH": str(ROOT), "THOROUGH": "0"}
        output = subprocess.check_output(command, cwd=tmp_path, env=environment, text=True)
        return set(re.findall(r"test_(\w+)\.py::test_(.*)", output))

    (tmp_path / "pytest.ini").touch()
    for folder in "unit", "e2e", "search":
        (tmp_path / "tests" / folder).mkdir(parents=True)
        (tmp_path / f"tests/{folder}/test_{folder}.py").write_text(SAMPLE)
    everything = collect("--suite quick tests")
    assert len(everything) == 30
    assert collect("--suite long tests") == everything
    assert collect("--suite quick") == {("unit", "plain")}

    always = {("e2e", "plain"), *(case for case in everything if case[1] == "regression")}
    quarters = [collect(f"--suite long -m in_rotation --shard {n}") for n in "1234"]
    assert collect("--suite long") == always | quarters[quarter_of() - 1]
    rotating = [case for quarter in quarters for case in quarter]
    assert sorted([("unit", "plain"), *always, *rotating]) == sorted(everything)
    for quarter in quarters:
        assert sorted(name[-2] for folder, name in quarter if folder == "unit") == ["a", "b"]


@pytest.mark.slow
@pytest.mark.skipif(sys.platform == "win32", reason="needs a POSIX shell")
def test_children_of_a_background_run_ignore_no_signal(pytestconfig):
    child = "import signal as s; print(*(s.getsignal(one) == s.SIG_IGN for one in (1, 2, 3)))"
    run = "import tests.support.surroundings, os, sys;"
    run += f"os.execl(*[sys.executable] * 2, '-c', {child!r})"
    command = ["sh", "-c", 'trap "" HUP INT QUIT; exec "$@"', "sh", sys.executable, "-c", run]
    assert subprocess.check_output(command, cwd=pytestconfig.rootpath) == b"False False False\n"
