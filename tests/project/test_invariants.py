"""Each invariant that a class states is checked somewhere, and a broken one is found."""

from __future__ import annotations

import ast
import re
from unittest import mock

import pytest

from folkmoot.core.util.sorted_keys import SortedKeys
from tests import ROOT
from tests.search.sim.options import Options
from tests.search.sim.simulation import Simulation
from tests.support.invariants import _IS_WALKED, CHECKS, HELD_BY, LEAVES, check


def stating() -> set[str]:
    """The classes whose docstrings have a list of what always holds."""
    found = set()
    for path in (ROOT / "folkmoot").rglob("*.py"):
        for node in ast.walk(ast.parse(path.read_text(encoding="utf-8"))):
            text = ast.get_docstring(node) if isinstance(node, ast.ClassDef) else None
            if isinstance(node, ast.ClassDef) and re.search(r"^- ", text or "", re.MULTILINE):
                found.add(node.name)
    return found


@pytest.mark.slow
def test_each_class_that_states_invariants_is_held_to_them() -> None:
    held = {kind.__name__ for kind in CHECKS} | HELD_BY.keys()
    assert stating() - held == set(), (
        "add a function for these to tests/support/invariants.py, or name the tests that hold them"
    )
    assert HELD_BY.keys() - stating() == set(), "these state no invariants any more"


@pytest.mark.heavy
@pytest.mark.parametrize("name", HELD_BY)
def test_the_tests_that_are_named_are_there(name: str) -> None:
    assert (ROOT / HELD_BY[name]).exists()


def test_nothing_with_invariants_hangs_on_what_is_not_walked() -> None:
    world = Simulation(Options(duration_s=2.0, compacts=True))
    world.judge()
    roots = [(member.replica, member.disk.store) for member in world.up]
    count = check(roots)
    with mock.patch.dict(_IS_WALKED, dict.fromkeys(LEAVES, True)):
        assert check(roots) == count


def test_a_broken_invariant_is_found_wherever_it_hangs() -> None:
    keys: SortedKeys[str] = SortedKeys()
    for key in "abc":
        keys.add(key)
    assert check({"somewhere": [keys]}) == 1
    keys._lasts[0] = "d"
    with pytest.raises(AssertionError, match="an invariant of SortedKeys is broken"):
        check({"somewhere": [keys]})
