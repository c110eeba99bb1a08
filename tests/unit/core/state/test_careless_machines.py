"""Whatever a machine does, or hands over, costs at most its own resource, on every server alike."""

from __future__ import annotations

import traceback
from contextlib import suppress
from typing import Any

import pytest

from folkmoot.core.errors import CommandError, ConditionFailed
from folkmoot.core.protocol.codec import unpack
from folkmoot.core.state.machine import Context, QueryContext, Registry, command, query
from folkmoot.core.state.machine_faults import MachineFault
from folkmoot.core.state.machine_faults.votes import encode_findings
from tests.support.core.careless import ANSWERED, FAULTS, HARMLESS, SLIPS, Careless
from tests.support.core.scratch import Client, Log, Scratch, named
from tests.support.core.shelf import Shelf

pytestmark = pytest.mark.slow

SUM = named("sum")


class World:
    """A careless resource with an item of its own, and neighbours with what is not to be lost."""

    def __init__(self) -> None:
        self.log = Log(registry=Registry.of([Careless, Shelf, Scratch]))
        self.client, self.other = self.log.client(), self.log.client()
        self.careless = self.client.open("c", "careless", burst=3)
        self.shelf = self.other.open("s", "shelf")
        self.index: int = self.other.do(self.shelf, "put", "ann", "acknowledged")[0]
        self.other.do(self.shelf, "put_many", [["a", 1], ["b", 2]])
        self.lock = self.other.open("l")
        self.token = self.other.do(self.lock, "hold")
        assert self.client.do(self.careless, "put", "own") == 3

    def slip(self, client: Client, how: str, *, by_name: bool = False) -> Any:
        """Let the machine slip; what comes behind it in the same frame goes on as ever."""
        where = named("c", "careless") if by_name else self.careless
        (results,) = client.send([where, "slip", [how, self.index]], [self.lock, "who", []])
        index = self.log.mux.index
        assert results.values[1] == [index, self.log.time, client.id, ""]
        return results.errors[0][1] if results.errors else None

    def check(self, *, broken: bool) -> None:
        """All is as it was, but for the careless one; also after a restart, and for who replays."""
        log, mux = self.log, self.log.mux
        assert (mux.directory.resources[self.careless].fault is not None) == broken
        assert log.replay().digest() == mux.digest()
        for _ in range(2):
            assert log.query(self.shelf, "get", "ann") == "acknowledged"
            assert log.query(self.shelf, "get", "b") == 2
            assert log.mux.directory.resources[self.lock].machine.holds_grant(self.token)
            for session in log.mux.sessions:
                for _, _, events in session.events.after(0):
                    assert [[*map(type, unpack(event))][:2] for event in events] == [
                        [int, str]
                    ] * len(events)
            log.restart()
        assert self.other.do(self.shelf, "put", "ann", "later")[1] == "acknowledged"
        assert self.client.do(self.lock, "add", 1) == 1
        log.restart()


@pytest.fixture
def world() -> World:
    return World()


@pytest.mark.parametrize("by_name", [False, True])
@pytest.mark.parametrize("how", FAULTS)
def test_a_command_that_slips_breaks_its_resource(world: World, how: str, by_name: bool) -> None:
    assert world.slip(world.client, how, by_name=by_name) == "resource_broken"
    world.check(broken=True)


@pytest.mark.parametrize("how", ANSWERED)
def test_an_answer_that_cannot_travel_breaks_its_resource(world: World, how: str) -> None:
    assert world.slip(world.client, how) == "resource_broken"
    world.check(broken=True)


@pytest.mark.parametrize("how", HARMLESS)
def test_a_slip_that_misleads_nobody_else_is_let_be(world: World, how: str) -> None:
    assert world.slip(world.client, how) != "resource_broken"
    world.check(broken=False)


def let_due(world: World) -> None:
    world.log.tick(300)


def let_end(world: World) -> None:
    world.other.do(world.careless, "put", "other")
    world.other.do(0, "close", [world.careless])


def overflow(world: World) -> None:
    """Only who has told the session something that is dropped is asked to cut."""
    world.client.do(world.careless, "slip", "assign a time", 0)
    world.client.do(world.lock, "tell", [world.client.id] * 99, "x", 0, False)


def fence(world: World) -> None:
    assert world.other.do(world.lock, "add", 1, fence=[world.careless, 1])[0] == "fenced"


METHODS = {
    "on_deadline": let_due,
    "session_ended": let_end,
    "cut_subscriptions": overflow,
    "holds_grant": fence,
}


@pytest.mark.parametrize("how", FAULTS)
@pytest.mark.parametrize("method", METHODS)
def test_a_slip_in_any_other_method_breaks_its_resource(
    world: World, method: str, how: str
) -> None:
    world.client.do(world.careless, "slip_later", method, how, world.index)
    METHODS[method](world)
    world.check(broken=True)


@pytest.mark.parametrize("method", ["cut_subscriptions", "holds_grant"])
def test_a_hook_result_without_a_truth_value_breaks_only_its_resource(
    world: World, method: str
) -> None:
    """It stopped every server: the answer was looked at outside of what catches errors."""
    world.client.do(world.careless, "slip_later", method, "neither true nor false", 0)
    METHODS[method](world)
    world.check(broken=True)


@pytest.mark.parametrize("how", SLIPS)
def test_a_query_changes_nothing_whatever_it_does(world: World, how: str) -> None:
    """Also with the context of a command, which its machine has kept: that changed one server."""
    before = world.log.mux.digest()
    with suppress(CommandError):
        world.log.query(world.careless, "look", how)
    assert world.log.mux.digest() == before
    world.check(broken=False)


def test_an_interrupt_stops_this_server_alone(monkeypatch: pytest.MonkeyPatch) -> None:
    """Somebody wants it to end, and it must not differ from the others before it does."""

    def interrupted(*_: Any) -> None:
        raise KeyboardInterrupt

    world = World()
    monkeypatch.setattr(Careless, "session_ended", interrupted)
    with pytest.raises(MachineFault, match="KeyboardInterrupt"):
        let_end(world)


def test_an_idle_machine_takes_its_items_along(world: World) -> None:
    """They stayed on the disk for ever."""
    world.client.close()
    assert world.careless not in world.log.mux.directory.resources
    world.log.restart()
    prefix = world.log.snapshot
    assert {prefix.entries[index].resource for index in prefix.live} == {world.shelf}


def test_a_refusal_that_a_machine_keeps_does_not_grow_each_time_it_is_raised() -> None:
    """Each raise added to its traceback, with all that the frames of that hold."""
    taken = ConditionFailed("taken")

    class Refusing(Scratch):
        type_name = "refusing"

        @command
        def refuse(self, context: Context) -> None:
            raise taken

        @query
        def ask(self, context: QueryContext) -> None:
            raise taken

    log = Log(registry=Registry.of([Refusing]))
    client = log.client()
    resource_id = client.open("r", "refusing")
    for _ in range(3):
        assert client.do(resource_id, "refuse")[0] == "condition_failed"
        with pytest.raises(ConditionFailed):
            log.query(resource_id, "ask")
        frames = len(list(traceback.walk_tb(taken.__traceback__)))
        assert frames < 5, "only those that the last read passed"


class Keeping(Scratch):
    """Keeps its context, and uses it while it says what its state is."""

    type_name = "keeping"
    context: Any = None

    @command
    def keep(self, context: Context) -> None:
        self.context = context

    def snapshot(self) -> Any:
        if self.context is not None:
            with suppress(Exception):
                self.context.set_deadline("saved", self.context.time + 1)
        return super().snapshot()

    def holds_grant(self, token: int) -> bool:
        self.total += 1
        return True


def keeping() -> tuple[Log, Client, int]:
    log = Log(registry=Registry.of([Keeping, Scratch]))
    client = log.client()
    return log, client, client.open("keeping", "keeping")


def test_a_state_that_is_saved_in_the_middle_of_an_entry_changes_no_server_alone() -> None:
    """Reproduces a deadline that only the server had which was compacting then."""
    log, client, resource = keeping()
    client.do(resource, "keep")
    log.mux.freeze()
    client.do(resource, "add", 1)
    client.do(0, "delete", resource)
    assert log.replay().digest() == log.mux.digest()


def test_a_snapshot_hook_cannot_set_a_deadline_on_another_resource() -> None:
    """Reproduces a lock that broke on all servers, as another machine had set it a deadline."""
    log, client, resource = keeping()
    lock = client.open("lock")
    client.do(resource, "keep")
    log.batch(client.group([lock, "hold", []]), encode_findings(1, [], [resource]))
    log.tick(10)
    assert log.mux.directory.resources[lock].fault is None
    assert log.mux.next_deadline() is None
    log.restart()


def test_state_that_a_fence_check_changes_is_saved() -> None:
    log, client, resource = keeping()
    client.do(resource, "add", 1)
    log.restart()
    assert client.do(SUM, "add", 1, fence=[resource, 1])[1] == 1
    log.restart()
    assert log.replay().digest() == log.mux.digest()


def test_a_server_without_memory_for_a_new_machine_says_so(monkeypatch: pytest.MonkeyPatch) -> None:
    """It said that a context was used after the call that it was handed to."""

    def fail(*_: Any) -> None:
        raise MemoryError("no room")

    log = Log()
    client = log.client()
    client.is_taken_elsewhere = True
    monkeypatch.setattr(Scratch, "__init__", fail)
    with pytest.raises(MachineFault, match="MemoryError: no room"):
        client.do(SUM, "add", 1)
