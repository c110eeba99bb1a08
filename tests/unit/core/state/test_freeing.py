"""Which commands are taken while the disk is almost full: the whole table, machine by machine."""

from __future__ import annotations

from functools import partial
from typing import Any

import pytest

from folkmoot.core.config import LimitsConfig
from folkmoot.core.errors import UsageError
from folkmoot.core.protocol.batch import Group, Kind
from folkmoot.core.protocol.client_frames import encode_commands
from folkmoot.core.protocol.space_shortage import Shortage, Supply
from folkmoot.core.replica.storage_full import sift
from folkmoot.core.state.machine import (
    Context,
    Machine,
    QueryContext,
    Registry,
    command,
    frees,
    query,
)
from folkmoot.core.state.resources import directory as resource_directory
from folkmoot.primitives import BUILTIN_MACHINES
from tests.support.core.scratch import Log, session_of
from tests.support.tables import TABLES


@pytest.mark.parametrize("kind", BUILTIN_MACHINES, ids=lambda kind: kind.type_name)
def test_exactly_the_commands_that_free_space_are_marked_as_freeing(kind: type[Machine]) -> None:
    found = {name for name, operation in kind.commands.items() if operation.frees}
    sometimes = {"subscribe", *["folkmoot_configure"] * ("history" in kind.folkmoot_settings)}
    assert found == TABLES[kind.type_name].frees | (kind.commands.keys() & sometimes)


@pytest.mark.parametrize(
    "kind",
    [kind for kind in BUILTIN_MACHINES if "subscribe" in kind.commands],
    ids=lambda kind: kind.type_name,
)
def test_a_full_disk_allows_watching_a_whole_resource_but_no_key_or_prefix(
    kind: type[Machine],
) -> None:
    """A listing of many pages begins so; a filter for each key could fill the reserve."""
    world = Log(LimitsConfig(), Registry.of(BUILTIN_MACHINES))
    resource = world.client().open("r", kind.type_name)
    is_freeing = world.mux.directory.is_freeing
    assert is_freeing([resource, "subscribe", ["prefix", ""]])
    assert not is_freeing([resource, "subscribe", ["prefix", "a"]])
    assert not is_freeing([resource, "subscribe", ["key", ""]])


class Shelf(Machine):
    """Puts and drops."""

    type_name = "shelf"

    def __init__(self, config: Any) -> None:
        self.items: list[str] = []

    @command
    def put(self, context: Context, item: str) -> int:
        self.items.append(item)
        return context.index

    @frees
    @command
    def drop(self, context: Context, item: str) -> bool:
        if item not in self.items:
            return False
        self.items.remove(item)
        return True

    @query
    def all(self, context: QueryContext) -> list[str]:
        return self.items

    def snapshot(self) -> Any:
        return self.items

    def restore(self, data: Any) -> None:
        self.items = list(data)


class Boxes(Shelf):
    """Inherits what frees, unless it says otherwise."""

    type_name = "boxes"

    @command
    def drop(self, context: Context, item: str) -> bool:
        self.items.append("dropped " + item)
        return True


def log() -> Log:
    return Log(LimitsConfig(), Registry.of([Shelf, Boxes]))


def test_an_overriding_command_does_not_inherit_the_freeing_mark() -> None:
    assert [bool(Shelf.commands[name].frees) for name in ("put", "drop")] == [False, True]
    assert not Boxes.commands["drop"].frees


def test_only_a_command_can_be_marked_as_freeing() -> None:
    with pytest.raises(UsageError, match=r"Wrong\.look is marked @frees but is not a command"):

        class Wrong(Machine):
            @frees
            @query
            def look(self, context: QueryContext) -> None: ...


def test_an_operation_is_looked_up_by_id_by_name_or_in_the_directory() -> None:
    world = log()
    client = world.client()
    shelf, boxes = client.open("s", "shelf"), client.open("b", "boxes")
    is_freeing = world.mux.directory.is_freeing
    assert is_freeing([shelf, "drop", ["x"]])
    assert not is_freeing([shelf, "put", ["x"]])
    assert not is_freeing([shelf, "no such", []])
    assert not is_freeing([boxes, "drop", ["x"]])
    assert is_freeing([["s", "shelf", 1, {}], "drop", ["x"]])
    assert not is_freeing([["new", "shelf", 1, {}], "drop", ["x"]])
    assert is_freeing([["new", "shelf", 1, {}], "drop", ["x"]], may_come=True)
    assert not is_freeing([["new", "shelf", 1, {}], "put", ["x"]])
    assert not is_freeing([["new", "no such", 1, {}], "drop", ["x"]])
    assert [is_freeing([0, name, []]) for name in ("open", "close", "delete", "no_room")] == [
        *(False, True, True, False)
    ]
    assert is_freeing([shelf, "drop", ["x"], [9, 9]]), "with a fence, too"


def test_a_full_disk_admits_commands_for_a_deleted_resource() -> None:
    """Else a client would try to release a deleted lock for as long as the disk is low."""
    assert log().mux.directory.is_freeing([77, "put", ["x"]])


@pytest.mark.parametrize("supply", Supply)
def test_a_marker_uses_its_sequence_changes_nothing_and_answers_storage_full(
    supply: Supply,
) -> None:
    world = log()
    client = world.client()
    shelf = client.open("s", "shelf")
    client.do(shelf, "put", "a")
    operations = [[shelf, "put", ["b"]], [shelf, "drop", ["a"]], [["t", "shelf", 1, {}], "put", []]]
    group = client.group(*operations)
    group.decoded = operations
    short = Shortage(2, 900, 1000, supply)
    taken = sift(group, short, world.mux.directory.is_freeing, is_new=True)
    assert taken is not None
    (results,) = world.batch(taken).results
    assert results.values == [None, True, None]
    assert results.errors == [[at, "storage_full", short.message(), None] for at in (0, 2)]
    assert world.query(shelf, "all") == []
    assert world.query(0, "find", "t") is None
    assert client.do(shelf, "put", "c") == world.mux.index, "the next sequence is the next"
    world.restart()
    (again,) = client.send(*operations, first=3)
    assert (again.values, again.errors) == (results.values, results.errors), "kept like any answer"


def test_a_freeing_command_creates_no_resource_on_a_full_disk() -> None:
    """Reproduces 54,000 new maps, made by deletes from them: the server had no memory left. But to
    refuse such deletes is wrong, too: the command that makes the resource may be on its way, as
    when somebody gives up waiting for a lock that is new.
    """
    world = log()
    client = world.client()
    operations: list[Any] = [[[name, "shelf", 1, {}], "drop", ["a"]] for name in ("there", "new")]
    group = client.group(*operations)
    group.decoded = operations
    is_freeing = partial(world.mux.directory.is_freeing, may_come=True)
    taken = sift(group, Shortage(2, 900, 1000), is_freeing, is_new=True)
    assert taken is not None
    shelf = world.client().open("there", "shelf", capacity=1)
    (results,) = world.batch(taken).results
    assert results.values[0][:2] == [shelf, False]
    assert "version" not in results.values[0][2]
    assert results.errors is not None
    assert results.errors[0][:2] == [1, "storage_full"]
    assert "there is no shelf 'new'" in results.errors[0][2]
    assert world.query(0, "find", "new") is None


def test_the_first_logged_of_a_command_and_its_refusal_decides_the_result() -> None:
    """A client sends again, through another server, what the log may have already."""
    world = log()
    short = Shortage(2, 900, 1000)

    def both(marker_first: bool) -> list[Any]:
        client = world.client()
        shelf = client.open("s", "shelf")
        payload = encode_commands(client.id, 2, 0, 0, [[shelf, "put", ["x"]]])
        real = Group(Kind.COMMANDS, 1, payload, [[shelf, "put", ["x"]]])
        marker = sift(real, short, world.mux.directory.is_freeing, is_new=False)
        assert marker is not None
        pair = [marker, real] if marker_first else [real, marker]
        found = [results for group in pair for results in world.batch(group).results]
        assert found[0].values == found[1].values
        assert found[0].errors == found[1].errors
        return [len(world.query(shelf, "all")), bool(found[0].errors)]

    assert both(marker_first=True) == [0, True]
    assert both(marker_first=False) == [1, False]


def test_a_full_disk_limits_the_resources_that_a_session_can_open() -> None:
    """Reproduces 54,000 watches of new maps, taken while the memory was low: the server ended, and
    at each start again.
    """
    world = log()
    client, other = world.client(), world.client()
    opened = [client.open(str(number), "shelf") for number in range(3)]
    new = other.open("new", "shelf")
    session = session_of(client)
    is_freeing = partial(world.mux.directory.is_freeing, opened=session.opened)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(resource_directory, "FREEING_MAX", 3)
        assert not is_freeing([new, "drop", ["x"]])
        assert is_freeing([opened[0], "drop", ["x"]])
        assert is_freeing([0, "close", [opened]])
        patch.setattr(resource_directory, "FREEING_MAX", 4)
        assert is_freeing([new, "drop", ["x"]])
