"""A member's log replayed offline: the same state as the member's, saved without its changing."""

from __future__ import annotations

from typing import Any

import pytest

from folkmoot.core.config import NodeConfig
from folkmoot.core.protocol.batch import Group, Kind, decode_batch
from folkmoot.core.state.machine import Context, Registry, command
from folkmoot.core.state.multiplexer import Multiplexer
from folkmoot.primitives import BUILTIN_MACHINES
from folkmoot.server.replay import Replay, single_entries
from folkmoot.server.storage.disk.scratch_copy import OverlayFiles
from folkmoot.server.storage.log_store import LogStore
from tests.support.core.members import REGISTRY, STORAGE, Members, finish
from tests.support.core.scratch import Log
from tests.support.core.shelf import Shelf, Tally, Thing
from tests.support.storage.faulty_files import FaultyFiles

CONFIG = NodeConfig(storage=STORAGE)


def filled(*, compacted: bool) -> Members:
    """A member that has something in its log, and perhaps a snapshot before that."""
    world = Members(1)
    world.start()
    world.open()
    for at in range(100 if compacted else 20):
        world.put(f"k{at % 7}", at)
    if compacted:
        index = world.leader.replica.multiplexer.index
        world.until(lambda: world.leader.replica.compacting.request(index))
    world.take("k3")
    world.do([["tally", "tally", 1, {}], "put_many", [[["a", 1], ["b", 2]]]])
    return world


@pytest.mark.parametrize("compacted", [False, True])
def test_the_replayed_and_compacted_state_is_the_members_own(*, compacted: bool) -> None:
    world = filled(compacted=compacted)
    member = world.leader
    expected = member.replica.multiplexer
    member.desk.store.close()
    before = member.files.contents()
    store = LogStore.open(OverlayFiles(member.files, FaultyFiles()), STORAGE, None)
    assert bool(store.compaction.index) == compacted
    replay = Replay(store, CONFIG, REGISTRY)
    finish(replay.restore())
    finish(replay.apply())
    assert (replay.state.index, replay.state.digest()) == (expected.index, expected.digest())
    finish(replay.compact())
    assert store.compaction.index == expected.index
    source = store.snapshot.read_back()
    again = finish(Multiplexer.restoring(REGISTRY, CONFIG.limits, source))
    assert again.digest() == expected.digest()
    assert source.configuration is not None
    store.close()
    assert member.files.contents() == before, "it only reads"


def test_an_offline_compaction_marks_every_unsavable_resource_as_broken(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Reproduces a rescue that failed as soon as there were two of them."""
    world = filled(compacted=False)
    for name in "ab":
        world.do([[name, "tally", 1, {}], "put", ["a", 1]])
    world.leader.desk.store.close()
    store = LogStore.open(OverlayFiles(world.leader.files, FaultyFiles()), STORAGE, None)
    replay = Replay(store, CONFIG, REGISTRY)
    finish(replay.restore())
    finish(replay.apply())
    monkeypatch.setattr(Tally, "remainder", lambda _: 1 << 70)
    finish(replay.compact())
    assert {one.name for one in replay.state.directory.broken.values()} == {"tally", "a", "b"}


class MendedShelf(Shelf):
    """Does not fail any more."""

    @command
    def fault(self, context: Context, how: str) -> None:
        self.things["mended"] = Thing(how, context.index)


def test_a_mended_machine_fails_where_the_log_says_that_it_did() -> None:
    world = filled(compacted=False)
    world.do([["shelf", "shelf", 1, {}], "fault", ["twice"]])
    world.run(1)
    member = world.leader
    expected = member.replica.multiplexer
    assert [one.name for one in expected.directory.broken.values()] == ["shelf"]
    member.desk.store.close()
    store = LogStore.open(OverlayFiles(member.files, FaultyFiles()), STORAGE, None)
    replay = Replay(store, CONFIG, Registry.of([*BUILTIN_MACHINES, MendedShelf, Tally]))
    finish(replay.restore())
    finish(replay.apply())
    assert replay.state.digest() == expected.digest()


def test_a_snapshot_that_speaks_for_the_whole_log_stays_as_it_is() -> None:
    world = filled(compacted=False)
    member = world.leader
    index = member.replica.multiplexer.index
    world.until(lambda: member.replica.compacting.request(index))
    member.desk.store.close()
    store = LogStore.open(OverlayFiles(member.files, FaultyFiles()), STORAGE, None)
    before = store.archive()
    replay = Replay(store, CONFIG, REGISTRY)
    for steps in (replay.restore(), replay.apply(), replay.compact()):
        finish(steps)
    after = store.archive()
    assert before is not None
    assert after is not None
    assert after.id == before.id


def test_entries_that_are_applied_one_by_one_do_the_same() -> None:
    log = Log(registry=REGISTRY)
    first, second = log.client("first"), log.client("second")
    shelf = ["shelf", "shelf", 1, {}]
    log.batch(
        first.group([shelf, "put", ["a", 1]], [shelf, "put", ["a", 2]], [shelf, "take", ["none"]]),
        second.group([shelf, "watch", []], [shelf, "put_many", [[["b", 1], ["c", 2]]]]),
        first.group([shelf, "take", ["b"]], first=9),
        Group(Kind.COMMANDS, 2, b"short"),
        Group(Kind.COMMANDS, 3, first.group([shelf, "take", ["b"]]).payload),
        Group(Kind.TICK, 1, b""),
        first.group([shelf, "swap", ["c", 2, 3]], [shelf, "put", ["d", 1, 50]]),
    )
    log.tick(100)
    again = Multiplexer(REGISTRY, log.limits)
    sizes = []
    for data in log.batches:
        for one in single_entries(decode_batch(data)):
            again.apply(one)
            sizes.append(one.last_index + 1 - one.first_index)
    assert sizes == [1, 1, 1, 1, 1, 1, 1, 1, 2, 3, 1, 1, 1, 1]
    assert again.directory.snapshot() == log.mux.directory.snapshot()
    assert answers(again, first.id) == answers(log.mux, first.id)
    assert answers(again, second.id) == answers(log.mux, second.id)


def answers(state: Multiplexer, session_id: int) -> list[Any]:
    """What a session was answered, whatever came together, and its pending events."""
    session = state.sessions.get(session_id)
    assert session is not None
    found: list[Any] = [list(session.events.after(0))]
    for part in session.cached(1, session.sequence, state.index):
        errors = {error[0]: error[1:] for error in part.errors or ()}
        found += [(value, errors.get(offset)) for offset, value in enumerate(part.values)]
    return found
