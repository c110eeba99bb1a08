"""The models accept whatever a real cluster answers, and reject what it must not."""

from __future__ import annotations

import inspect
import json
import re
from pathlib import Path

import pytest

from folkmoot.core.errors import UsageError
from folkmoot.history.checking import check
from folkmoot.history.models import MODELS
from folkmoot.history.models.commands import COMMANDS
from folkmoot.history.reading import read
from folkmoot.history.search import Verdict
from folkmoot.primitives.base.grant_queue import GrantQueue
from tests.support.history.stories import CHOICE, lines_of, told, verdicts
from tests.support.history.workload import MACHINES, record

STORIES = Path(__file__).with_name("stories.txt").read_text().strip().split("\n\n")[1:]
IGNORED = {
    *("schedule.folkmoot_enrol", "schedule.folkmoot_pause"),
    *("subscribe", "unsubscribe", "withdraw", "group.send", "registry.send", "queue.limit"),
    *("queue.retry", "election.promote", "election.transfer", "barrier.abort", "barrier.reset"),
    *("queue.folkmoot_configure", "topic.folkmoot_configure", "folkmoot_leave_if_silent"),
    *("queue.folkmoot_reset_settings", "topic.folkmoot_reset_settings"),
    *("queue.folkmoot_join", "queue.folkmoot_wait_for_job", "lock.folkmoot_end_delay"),
    *("folkmoot_compute", "folkmoot_stop_waiting", "folkmoot_end_computing"),
    *(
        f"{kind}.folkmoot_{name}"
        for kind in MODELS
        for name in ("configure", "reset_settings")
        if MODELS[kind] is MODELS["map"]
    ),
}
"""Commands that need no case: they change nothing that the model keeps."""


@pytest.mark.heavy
@pytest.mark.parametrize("story", STORIES, ids=lambda story: story.partition("\n")[0])
def test_one_wrong_answer_is_enough(story: str, tmp_path: Path) -> None:
    path = tmp_path / "history"
    path.write_text(told(story))
    assert verdicts(path) == {Verdict.LINEARIZABLE}
    for choice in CHOICE.finditer(story):
        path.write_text(told(story, choice.start()))
        assert verdicts(path) == {Verdict.VIOLATION}, choice[0]


@pytest.mark.parametrize(
    ("ttl_ms", "verdict"), [(1, Verdict.LINEARIZABLE), (1000, Verdict.VIOLATION)]
)
def test_a_live_session_loses_a_grant_only_after_its_ttl(ttl_ms, verdict, tmp_path):
    story = f"""lock: with 10 ms between the steps
a: acquire(1, None, {ttl_ms}) -> 5
b: acquire(1, None) -> 7
a: acquire(2, 0) -> 0"""
    path = tmp_path / "history"
    with path.open("w") as file:
        for line in lines_of(story):
            times = {key: line[key] * 1_000_000 for key in line.keys() & {"began", "time"}}
            print(json.dumps(line | times), file=file)
    assert verdicts(path) == {verdict}


def test_each_primitive_has_a_model_and_each_model_a_story() -> None:
    assert MODELS.keys() == MACHINES.keys(), "see docs/internals/adding.md"
    assert {MODELS[re.split("[: ]", story)[0]] for story in STORIES} == set(MODELS.values())


@pytest.mark.parametrize("kind", MACHINES)
def test_no_command_is_forgotten(kind: str) -> None:
    """A command that its model does not know would make a correct cluster look wrong."""
    source = Path(inspect.getfile(MODELS[kind])).read_text()
    for name, method in inspect.getmembers(MACHINES[kind]):
        if getattr(method, "folkmoot_operation", "") == "command":
            assert f'"{name}"' in source or {name, f"{kind}.{name}"} & IGNORED, name


@pytest.mark.parametrize("kind", MACHINES)
def test_a_model_lists_the_commands_of_its_machine(kind):
    assert COMMANDS[kind] == MACHINES[kind].commands.keys(), "see docs/internals/adding.md"


@pytest.mark.heavy
@pytest.mark.parametrize("kind", MACHINES)
@pytest.mark.parametrize("outcome", ["5", "?"])
def test_an_unknown_command_is_an_error(kind, outcome, tmp_path):
    path = tmp_path / "history"
    path.write_text(told(f"{kind}: story\na: rename('a', 'b') -> {outcome}"))
    with pytest.raises(UsageError, match="unknown command 'rename'"):
        check(read([path]))


@pytest.mark.rotating
@pytest.mark.slow
@pytest.mark.parametrize("kind", sorted(MACHINES.keys() - {"set", "value", "multi_map"}))
@pytest.mark.parametrize("seed", [0, 1], ids=["new", "used before"])
def test_a_correct_cluster_is_not_accused(kind: str, seed: int, tmp_path: Path) -> None:
    record(tmp_path / "history", kind, seed)
    report = check(read([tmp_path / "history"]))
    assert [list(one.sentences()) for one in report.findings] == []
    assert seed or report.tallies[kind].checked > 10


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["lock", "semaphore", "read_write_lock", "election", "schedule"])
def test_servers_that_grant_too_much_are_caught(
    kind: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(GrantQueue, "held", property(lambda _: 0, lambda *_: None))
    record(tmp_path / "history", kind, 0, faults=False, steps=40)
    assert verdicts(tmp_path / "history") == {Verdict.VIOLATION}
