"""Raft is safe in the quick scopes, and the model checker finds what it should."""

import re
import shlex
from random import Random

import attrs
import pytest

from tests.search.model.__main__ import main, verdict_of
from tests.search.model.execution import Execution, replay
from tests.search.model.explorer import Explorer
from tests.search.model.planted import BUGS, planted
from tests.search.model.scopes import QUICK_SCOPES, SCOPES
from tests.support.sampling import is_thorough

SLOW_BUGS = {"old_term_committed_by_counting", "install_at_or_below_the_commit_index"}
"""The search takes over ten seconds to reach each of these."""


@pytest.mark.every_run
@pytest.mark.parametrize("name", QUICK_SCOPES)
def test_raft_is_safe_in_every_state_of_a_small_scope(name):
    result = Explorer(SCOPES[name]).run()
    assert verdict_of(name, result) == "complete", "\n".join([*result.trace, str(result.violation)])


@pytest.mark.parametrize("bug", [bug for bug in BUGS if is_thorough() or bug not in SLOW_BUGS])
def test_a_planted_bug_violates_its_property_in_a_short_trace(bug):
    scope, violated = SCOPES[BUGS[bug][0]], BUGS[bug][1]
    with planted(bug):
        result = Explorer(scope).run()
        assert result.violation is not None
        assert result.violation.name == replay(scope, result.trace).name == violated
    assert len(result.trace) <= 40


@pytest.mark.parametrize("name", ["votes", "read", "snapshot", "transfer"])
def test_the_reductions_hide_no_state_that_a_random_execution_reaches(name):
    scope, random, visited = SCOPES[name], Random(0), set()
    explorer = Explorer(scope)
    explorer.run()
    for _ in range(50):
        execution = Execution(scope)
        for _ in range(80):
            if steps := execution.steps():
                # Recent messages come last. Preferring them leads to deeper states.
                execution.take(random.choice(steps if random.random() < 0.3 else steps[-3:]))
            views = tuple(server.view() for server in execution.servers.values())
            if max(view.term for view in views) > len(scope.candidates):
                break
            visited.add((views, execution.history))
    assert len(visited) > 15
    assert visited <= explorer.views_reached()


def test_the_printed_command_replays_a_violation_only_with_its_bug(tmp_path, monkeypatch, capsys):
    monkeypatch.chdir(tmp_path)
    assert main(["--bug", "own_match_before_own_fsync"]) == 1
    arguments = shlex.split(re.search('ARGS="(.*)"', capsys.readouterr().out)[1])
    assert main(arguments) == 1
    assert "Violation of durability" in capsys.readouterr().out
    assert main(arguments[: arguments.index("--bug")]) == 0


def test_an_unfinished_scope_fails_the_check(capsys):
    assert main(["disks", "--states", "10"]) == 1
    assert "UNFINISHED" in capsys.readouterr().out


def test_a_scope_that_misses_its_subject_fails_the_check(monkeypatch, capsys):
    monkeypatch.setitem(SCOPES, "transfer", attrs.evolve(SCOPES["transfer"], transfers=0))
    assert main(["transfer"]) == 1
    assert "NEVER REACHED commit in term 2" in capsys.readouterr().out
