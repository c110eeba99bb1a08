"""What is built around a run: replay from one line, shrinking, the picture, many seeds at once."""

from __future__ import annotations

import json
import re
import shlex
from unittest import mock

import attrs
import pytest

from tests.search.sim.__main__ import main
from tests.search.sim.campaign import SAMPLE_MIN, Result, Tally, repeat, with_bug
from tests.search.sim.options import Options
from tests.search.sim.picture import draw, observe
from tests.search.sim.shrink import Shrinker
from tests.search.sim.simulation import Failure, Simulation, clean, simulate

ROUGH = Options(seed=1, duration_s=5.0, crash_rate=1.0, partition_rate=1.0, break_rate=1.0)


def test_options_are_read_as_they_were_printed() -> None:
    for options in map(Options.draw, range(50)):
        assert Options.parse(options.describe()) == options
    with pytest.raises(ValueError, match="no option 'crashes'"):
        Options.parse("crashes=1")


def test_faults_that_were_written_down_give_the_same_trace() -> None:
    world = Simulation(ROUGH)
    digest = world.judge().digest
    listed = attrs.evolve(ROUGH, faults=tuple(world.nemesis.struck))
    assert simulate(Options.parse(listed.describe())).digest == digest


@pytest.mark.parametrize("line", ["crash_rate=0.1 faults=crsh@1.5/0", "faults=crash@1.5/0"])
def test_a_fault_that_would_not_strike_is_refused(
    line: str, capsys: pytest.CaptureFixture[str]
) -> None:
    with pytest.raises(SystemExit):
        main(["--options", line])
    assert "would not strike" in capsys.readouterr().err


def test_a_failure_is_shrunk_to_a_line_that_fails_only_with_the_bug() -> None:
    options = attrs.evolve(ROUGH, nodes=5, power_cut=1.0)
    with with_bug("log_never_synced"):
        with pytest.raises(Failure) as large:
            simulate(options)
        line = Shrinker(options, large.value).shrink().replay()
        arguments = shlex.split(shlex.split(line)[-1].removeprefix("ARGS="))
        shrunk = Options.parse(arguments[arguments.index("--options") + 1])
        with pytest.raises(Failure) as small:
            simulate(shrunk)
    assert small.value.kind == large.value.kind
    assert (shrunk.nodes, shrunk.partition_rate) == (3, 0)
    assert shrunk.clients < options.clients
    assert [fault.kind for fault in small.value.faults] == ["crash"]
    simulate(shrunk)


def test_the_picture_shows_the_very_run() -> None:
    (data,) = re.findall(r'type="application/json">([^<]*)</script>', draw(ROUGH))
    run, outcome = json.loads(data), clean(ROUGH, None)
    assert run["digest"] == outcome.digest
    kinds = [item["kind"] for item in run["items"]]
    assert kinds.count("crash") == outcome.counts["crashes"]
    assert kinds.count("leader") == outcome.counts["elections"]
    assert {"down", "blocked", "message", "lost", "ok"} <= set(kinds)


def test_a_failing_run_is_drawn_up_to_its_failure() -> None:
    with with_bug("vote_not_persisted"):
        run = observe(ROUGH)
    assert run["failure"].startswith("PersistBeforeSpeaking")
    assert run["endedAt"] < ROUGH.duration_s


def test_many_seeds_go_on_after_a_failure(capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["--first=7", "--seeds=3", "--jobs=1", "--bug=vote_not_persisted"]) == 1
    printed = capsys.readouterr().out
    assert re.findall(r"--seed (\d+) --bug vote_not_persisted", printed) == ["7", "8", "9"]
    assert "--first 10" in printed


@pytest.mark.parametrize(("missing", "rare"), [(0, []), (1, ["ServedSoon applied"])])
def test_a_check_must_apply_in_half_of_the_seeds(missing: int, rare: list[str]) -> None:
    tally, outcome = Tally(0), clean(ROUGH, None)
    skipped = attrs.evolve(outcome, counts=outcome.counts | {"ServedSoon applied": 0})
    for seed in range(SAMPLE_MIN):
        tally.add(Result(ROUGH, outcome if seed < SAMPLE_MIN // 2 - missing else skipped))
    assert tally.rarely_applied == rare


def test_a_repetition_with_another_trace_is_noticed() -> None:
    outcome = simulate(Options(duration_s=1.0))
    assert not repeat(outcome)
    assert "another trace" in repeat(attrs.evolve(outcome, digest="f" * 64))


def test_the_ledger_notices_a_vote_that_is_lost_within_its_term() -> None:
    def forget_vote(world) -> None:
        leader = world.leader()
        file = leader.disk.store._hard_state
        with mock.patch.object(type(file.state), "may_become", return_value=True):
            file.replace(attrs.evolve(file.state, voted_for=None))
        leader.crash(power_cut=False)

    options = Options(clients=0, duration_s=4.0)
    with pytest.raises(Failure, match="lost its vote"):
        simulate(options, lambda world: world.scheduler.at(3.0, forget_vote, world))
