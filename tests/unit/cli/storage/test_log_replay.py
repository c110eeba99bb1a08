"""`folkmoot log replay`: what was so at an entry of a stopped member's log."""

from __future__ import annotations

import json
from collections.abc import Callable
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import pytest

from folkmoot.cli.common.exits import ExitCode
from folkmoot.core.protocol.client_frames import DIRECTORY
from folkmoot.core.protocol.codec import pack
from tests.support.cli.directories import contents, small_cluster, write_directory
from tests.support.cli.runner import cli
from tests.support.core.members import Members

STOCK, SOLD, LOCK = ([name, kind, 1, {}] for name, kind in (
    ("stock", "map"), ("sold", "counter"), ("invoice/1", "lock")
))  # fmt: skip
Ask = Callable[..., Any]


@pytest.fixture
def world() -> Members:
    return small_cluster()


@pytest.fixture
def ask(world: Members, tmp_path: Path) -> Ask:
    """Ask the state of its directory as of an entry, or a time."""
    directory = tmp_path / "node-1"

    def ask(until: object, *command: str, shelf: str = "tests.support.core.shelf:Shelf") -> Any:
        if not directory.exists():
            write_directory(directory, world)
        before = contents(directory)
        machines = ("--machine", shelf, "--machine", "tests.support.core.shelf:Tally")
        line = ["log", "replay", str(directory), *machines, "--until", str(until), *command]
        done = cli([*line, "--json"], code=None)
        assert contents(directory).keys() - {"LOCK"} == before.keys() - {"LOCK"}
        if done.code:
            return done.code, json.loads(done.err)["error"]["message"]
        return json.loads(done.out)

    return ask


def index_of(world: Members) -> int:
    return world.leader.replica.multiplexer.index


def test_the_state_at_an_entry_answers_as_a_cluster_does(world: Members, ask: Ask) -> None:
    world.do([SOLD, "add", [3]])
    three = index_of(world)
    world.do([STOCK, "set", ["pears", pack(5)]])
    world.do([SOLD, "add", [4]])
    assert ask(three, "counter", "sold")["value"] == 3
    assert ask(three + 2, "counter", "sold")["value"] == 7
    assert "stock" not in [one["name"] for one in ask(three)]
    assert ask(three + 1, "get", "stock", "pears")["value"] == 5
    assert ask(three + 1, "inspect", "stock")["description"]["size"] == 1


def test_replay_shows_a_locks_holder_at_an_earlier_index(world: Members, ask: Ask) -> None:
    world.do([LOCK, "acquire", [1, None]])
    held = index_of(world)
    world.do([LOCK, "release", [held]])
    assert ask(held, "inspect", "invoice/1")["description"]["holder"]["token"] == held
    assert ask(held + 1, "inspect", "invoice/1")["description"]["holder"] is None
    found = ask(held + 1, "explain", "invoice/1")["happenings"]
    assert [one["what"] for one in found] == ["granted", "released"]


def test_replay_accepts_a_time_instead_of_an_index(world: Members, ask: Ask) -> None:
    world.do([SOLD, "add", [3]])
    then = world.leader.replica.multiplexer.time
    world.now += 60
    world.do([SOLD, "add", [4]])
    moment = datetime.fromtimestamp(then / 1000 + 30, UTC).isoformat()
    assert ask(moment, "counter", "sold")["value"] == 3
    assert ask("2999-01-01", "counter", "sold")["value"] == 7
    assert ask("yesterday", "ls")[0] == ExitCode.USAGE


def test_a_time_within_an_outage_ends_before_the_next_leader(world: Members, ask: Ask) -> None:
    world.do([LOCK, "acquire", [1, None]])
    after = datetime(2030, 1, 1, tzinfo=UTC)
    for member in world.up:
        member.kill()
        member.start()
        member.replica.raft.state.unix_ms = lambda: int(after.timestamp() * 1000)
    world.elect()
    world.settle()
    for until, last in [("2029-01-01", "granted"), ("2031-01-01", "leads")]:
        assert ask(until, "explain", "invoice/1")["happenings"][-1]["what"] == last


def test_replay_never_shows_part_of_a_transaction(world: Members, ask: Ask) -> None:
    before = index_of(world)
    world.do([DIRECTORY, "together", [2]], [SOLD, "add", [3]], [STOCK, "set", ["pears", pack(5)]])
    assert [one["name"] for one in ask(before)] == ["shelf", "tally"]
    for until in range(before + 1, before + 4):
        assert ask(until, "counter", "sold")["value"] == 3
        assert ask(until, "get", "stock", "pears")["value"] == 5


def test_replay_refuses_writes_and_indexes_outside_the_log(world: Members, ask: Ask) -> None:
    world.do([SOLD, "add", [3]])
    last = index_of(world)
    assert ask(last + 9, "ls") == (
        ExitCode.USAGE,
        f"--until {last + 9}: the log ends at entry {last}",
    )
    code, message = ask(5, "ls")
    assert code == ExitCode.USAGE
    assert "is no longer available: the log was compacted" in message
    assert "replayed state is read-only" in ask(last, "counter", "sold", "add")[1]
    assert "'set' cannot be used with `log replay`" in ask(last, "set", "stock", "pears", "1")[1]


def test_an_entry_that_stops_a_server_is_named(world: Members, ask: Ask) -> None:
    world.put("poison", 1)
    last = index_of(world)
    world.do([SOLD, "add", [3]])
    lacking = "tests.support.cli.failing_shelf:LackingShelf"
    code, message = ask(last + 1, "ls", shelf=lacking)
    assert code == ExitCode.USAGE
    assert f"entry {last} cannot be applied" in message
    assert f"--until {last - 1} shows the state before" in message
    assert "sold" not in [one["name"] for one in ask(last - 1, "ls", shelf=lacking)]
