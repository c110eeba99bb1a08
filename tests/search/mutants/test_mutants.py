"""The mutation tester makes the mistakes that it names, and its explanations are current."""

from __future__ import annotations

from pathlib import Path
from types import FunctionType

import pytest

from tests.search.mutants.groups import GROUPS
from tests.search.mutants.mutations import mutants_of


def test_each_mutant_has_the_one_change_that_it_is_named_for(tmp_path: Path) -> None:
    path = tmp_path / "sample.py"
    path.write_text("def f(a):\n    assert a > 0\n    return a < 5, a + a\n")
    results = {one.name: FunctionType(one.compile()[0], {})(5) for one in mutants_of(path)}
    assert results == {
        "sample.f: return (a [< -> <=] 5, a": (True, 10),
        "sample.f: (a < [5, -> 6,] a +": (True, 10),
        "sample.f: 5, a [+ -> -] a)": (False, 0),
    }


@pytest.mark.every_run
@pytest.mark.parametrize("name", GROUPS)
def test_every_explanation_is_about_a_mutant_that_exists(name: str) -> None:
    group = GROUPS[name]
    assert group.sources
    assert group.tests
    assert group.explanations().keys() - {one.name for one in group.mutants()} == set()
