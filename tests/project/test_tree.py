"""The rules of tests/README.md: where tests are, what they import, and when they run."""

import os
import re
import subprocess
import sys

import anyio
import pytest

import folkmoot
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
HEAVY = """
import pytest
@pytest.mark.heavy
@pytest.mark.parametrize("number", range({}))
def test_table(number): ...
"""
SOCKETS = """
import pytest, socket
async def test_unmarked(): socket.socket().close()
@pytest.mark.real_time
async def test_marked(): socket.socket().close()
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


@pytest.fixture
def run_pytest(tmp_path):
    """Return a function that runs pytest in `tmp_path`, and returns its output."""

    def run(options):
        command = [sys.executable, "-P", "-m", "pytest", "-p", "tests.support.selection", "-q"]
        command += ["--disable-plugin-autoload", "--disable-warnings", *options.split()]
        environment = os.environ | {"PYTHONPATH": str(ROOT), "THOROUGH": "0"}
        done = subprocess.run(
            command, cwd=tmp_path, env=environment, capture_output=True, text=True
        )
        assert done.returncode in (pytest.ExitCode.OK, pytest.ExitCode.TESTS_FAILED), done
        return done.stdout

    (tmp_path / "pytest.ini").touch()
    (tmp_path / "tests/unit").mkdir(parents=True)
    return run


@pytest.fixture
def collect(run_pytest):
    return lambda options: set(
        re.findall(r"test_(\w+)\.py::test_(.*)", run_pytest(f"--co {options}"))
    )


@pytest.mark.slow
def test_each_heavy_case_runs_in_one_suite_and_never_rotates(collect, tmp_path):
    for size in 1, 2, 40:
        (tmp_path / f"tests/unit/test_{size}.py").write_text(HEAVY.format(size))
    everything, quick = collect("--suite quick --with-heavy"), collect("--suite quick")
    assert len(everything) == 43
    assert sorted(size for size, _ in quick) == ["2", "40", "40", "40"]
    assert collect("--suite long --shard 1") == everything - quick
    assert collect("--suite quick tests") == everything


async def test_async_tests_and_their_servers_run_in_virtual_time():
    async with folkmoot.open("memory://") as cluster:
        await cluster.map("m").set("key", 1, ttl=100)
        await anyio.sleep(101)  # longer than the timeout of a test
        assert await cluster.map("m").get("key") is None


@pytest.mark.slow
def test_a_test_that_needs_real_time_is_told_so(run_pytest, tmp_path):
    (tmp_path / "tests/unit/test_sockets.py").write_text(SOCKETS)
    output = run_pytest("-p anyio.pytest_plugin -p tests.support.virtual_clock")
    assert "this test uses a socket: add @pytest.mark.real_time" in output
    assert "2 failed, 2 passed" in output


@pytest.mark.slow
def test_suites_quarters_and_named_paths(collect, tmp_path):
    for folder in "unit", "e2e", "search":
        (tmp_path / "tests" / folder).mkdir(exist_ok=True)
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
