"""Each twin makes the test that it names fail, and that test passes without it."""

from __future__ import annotations

import importlib
import inspect
import tempfile
from collections.abc import Callable
from pathlib import Path
from typing import Any

import anyio
import pytest

from folkmoot.core.errors import FolkmootError
from tests.search.planted import TWINS, planted
from tests.search.planted.named_tests import files_by_test
from tests.search.sim.hunt import stored

Check = Callable[..., Any]
Case = dict[str, Any]


def function_of(test: str) -> Check:
    paths = files_by_test().get(test, [])
    assert len(paths) == 1, f"a twin names {test}, which is defined in {len(paths)} files"
    module = importlib.import_module(".".join(paths[0].with_suffix("").parts))
    function: Check = getattr(module, test)
    return function


def cases_of(check: Check) -> list[Case]:
    """Return the arguments that pytest calls a test with."""
    cases: list[Case] = [{}]
    for mark in getattr(check, "pytestmark", []):
        if mark.name == "parametrize":
            names, rows = mark.args
            if isinstance(names, str):
                names, rows = [names], [[value] for value in rows]
            cases = [case | dict(zip(names, row, strict=True)) for case in cases for row in rows]
    return cases


def run(check: Check, case: Case) -> None:
    if "tmp_path" in inspect.signature(check).parameters:
        with tempfile.TemporaryDirectory() as directory:
            check(tmp_path=Path(directory), **case)
    elif inspect.iscoroutinefunction(check):
        anyio.run(lambda: check(**case))
    else:
        check(**case)


def fails(name: str, check: Check, case: Case) -> bool:
    """Other errors, such as a TypeError, are passed on: the twin no longer fits the product."""
    has_failed = False
    try:
        with planted(name):
            run(check, case)
    except* (AssertionError, FolkmootError, IndexError, pytest.fail.Exception):
        has_failed = True
    return has_failed


@pytest.mark.parametrize("name", [name for name, twin in TWINS.items() if twin.test])
def test_the_twin_is_caught_by_its_test(name: str) -> None:
    check = function_of(TWINS[name].test)
    failing = next((case for case in cases_of(check) if fails(name, check, case)), None)
    assert failing is not None, f"{check.__name__} passes with {name} planted"
    run(check, failing)


@pytest.mark.every_run
def test_a_twin_without_a_test_is_caught_by_the_simulator() -> None:
    assert {name for name, twin in TWINS.items() if not twin.test} <= stored().keys()


@pytest.mark.parametrize(
    ("name", "test"),
    [
        ("vote_not_persisted", "test_raft_stays_safe_and_recovers_under_random_faults"),
        ("acknowledged_before_fsync", "test_raft_stays_safe_and_recovers_under_random_faults"),
        ("no_up_to_date_check", "test_raft_stays_safe_and_recovers_under_random_faults"),
        (
            "install_at_or_below_the_commit_index",
            "test_raft_stays_safe_and_recovers_under_random_faults",
        ),
        ("install_durable_at_once", "test_raft_stays_safe_and_recovers_under_random_faults"),
        (
            "durable_mark_kept_over_an_install",
            "test_raft_stays_safe_and_recovers_under_random_faults",
        ),
        (
            "followers_left_where_the_log_is_gone",
            "test_raft_stays_safe_and_recovers_under_random_faults",
        ),
        (
            "commits_told_to_who_cannot_verify_them",
            "test_raft_stays_safe_and_recovers_under_random_faults",
        ),
        (
            "voters_changed_in_one_step",
            "test_raft_stays_safe_under_random_faults_while_members_change",
        ),
        (
            "change_left_in_the_middle",
            "test_raft_stays_safe_under_random_faults_while_members_change",
        ),
    ],
)
def test_random_faults_of_consensus_alone_catch_it_too(name: str, test: str) -> None:
    check = function_of(test)
    assert any(fails(name, check, {"seed": seed}) for seed in range(60))
