"""The split into a quick and a long suite."""

import subprocess
import sys

import pytest

from tests.support.samples import each_value
from tests.support.sampling import SAMPLED
from tests.support.selection import COLLECTED, PATTERNS, compile_patterns, is_all_long, suite_of


@pytest.mark.parametrize(
    ("node_id", "markers", "suite"),
    [
        ("test_new.py::test_a", {"anyio"}, "quick"),
        ("test_new.py::test_a", {"slow"}, "long"),
        ("test_new.py::test_a", {"e2e"}, "long"),
        ("faults/test_new.py::test_a", set(), "long"),
        ("faults_of_users/test_new.py::test_a", set(), "quick"),
        ("sim/test_simulation.py::test_a_seed_gives_the_same_trace_again[3]", {"sim"}, "quick"),
        (
            "sim/test_simulation.py::test_a_seed_gives_the_same_trace_again[3]",
            {"sim", "slow"},
            "long",
        ),
        ("sim/test_simulation.py::test_seeds[10]", {"sim"}, "long"),
    ],
)
def test_rule_precedence(node_id, markers, suite):
    assert suite_of(f"tests/{node_id}", markers) == suite


def test_the_quick_suite_collects_every_file_that_has_a_quick_test():
    assert is_all_long("tests/e2e/faults")
    assert is_all_long("tests/e2e/admin/test_page.py")
    for path in (
        "tests",
        "tests/e2e",
        "tests/e2e/cluster/test_failures.py",
        "tests/unit/transport/test_codec.py",
    ):
        assert not is_all_long(path)


def test_a_sample_has_every_value_and_spreads_the_shorter_axis():
    cases = [{"release": release, "size": size} for release in "abcd" for size in (1, 3)]
    sample = [tuple(cases[position].values()) for position in each_value(cases)]
    assert sample == [("a", 1), ("b", 3), ("c", 1), ("d", 3)]


def test_every_entry_matches_a_test(pytestconfig):
    if any(pytestconfig.getoption(name, None) for name in ("file_or_dir", "ignore", "lf")):
        pytest.skip("only some of the tests were collected")
    collected = pytestconfig.stash[COLLECTED]
    stale = [
        pattern
        for patterns in (PATTERNS | SAMPLED).values()
        for pattern in patterns
        if not any(map(compile_patterns([pattern]).match, collected))
    ]
    assert not stale, "update or remove these entries in tests/suites.toml or samples.toml"


@pytest.mark.slow
@pytest.mark.skipif(sys.platform == "win32", reason="needs a POSIX shell")
def test_children_of_a_background_run_ignore_no_signal(pytestconfig):
    child = "import signal as s; print(*(s.getsignal(one) == s.SIG_IGN for one in (1, 2, 3)))"
    run = f"import tests.conftest, os, sys; os.execl(*[sys.executable] * 2, '-c', {child!r})"
    command = ["sh", "-c", 'trap "" HUP INT QUIT; exec "$@"', "sh", sys.executable, "-c", run]
    assert subprocess.check_output(command, cwd=pytestconfig.rootpath) == b"False False False\n"
