"""Restoring a snapshot and applying the rest is the same as applying everything.

For random histories over every machine, with freezes and restarts in a row: what every later batch
answers and tells, the whole state after it, and what is due are the same. And a difference would be
noticed: bugs are planted in how liveness is judged, in what is frozen, and in how it is restored.
"""

import contextlib
from collections.abc import Callable, Iterator
from random import Random
from typing import Any

import pytest

from folkmoot.core.errors import CommandError, StorageCorrupt
from folkmoot.core.protocol.codec import pack, unpack
from folkmoot.core.protocol.snapshot_data import Items, RecordKind
from folkmoot.core.state.applying.context import EntryContext
from folkmoot.core.state.multiplexer import MachineFault
from folkmoot.core.state.resources.directory import Directory
from folkmoot.core.state.restore import ItemContext, Restore
from folkmoot.core.state.snapshot_freeze import Changes, Freeze
from folkmoot.primitives.messaging.topic_machine import TopicMachine
from tests.support import low_bounds
from tests.support.core.histories import LIMITS, MACHINES, OPERATIONS, REGISTRY, History, Server
from tests.support.core.snapshot_twin import SnapshotTwin, restore
from tests.support.sampling import scaled

pytestmark = pytest.mark.slow

BATCHES = 30
SEEDS = 30
"""Per test case."""


@pytest.mark.parametrize("kind", MACHINES, ids=[kind.type_name for kind in MACHINES])
def test_every_command_of_every_machine_has_its_part_in_the_histories(kind: Any) -> None:
    make, random = OPERATIONS[kind.type_name], Random(1)
    drawn = {make(random, number)[0] for number in [1, 2] * 1000}
    assert drawn == set(kind.commands) - {"fault"}


@pytest.mark.parametrize("part", range(scaled(2, 10)))
def test_restored_and_applied_equals_applied(part: int) -> None:
    restored = 0
    for seed in range(part * SEEDS, (part + 1) * SEEDS):
        history = History(seed)
        try:
            history.run(BATCHES)
        except Exception as error:
            error.add_note(f"History({seed}).run({BATCHES}), of {history.kinds}")
            raise
        restored += history.restored
    assert restored > 2 * SEEDS, "too few restarts to show anything"


@pytest.mark.parametrize("part", range(scaled(1, 4)))
def test_restoring_equals_applying_with_lowered_bounds(part: int) -> None:
    for seed in range(part * SEEDS, (part + 1) * SEEDS):
        with low_bounds.lowered(seed, low_bounds.PORTIONS, low_bounds.LIMITS):
            History(seed).run(BATCHES)


def test_a_release_with_lower_limits_restores_what_is_beyond_them() -> None:
    for seed in range(scaled(15, 60)):
        history, random = History(seed), Random(seed)
        history.run(BATCHES, compacts=False)
        server = history.servers[0]
        while not server.compact(random):
            pass
        with low_bounds.lowered(seed, low_bounds.LIMITS):
            restored = restore(server.source(), REGISTRY, LIMITS)
        assert restored.snapshot() == history.mux.snapshot(), seed


# -- planted bugs ---------------------------------------------------------------------------------

Plant = Callable[[pytest.MonkeyPatch], None]
PLANTS: dict[str, Plant] = {}


def plants(name: str) -> Callable[[Plant], Plant]:
    def add(plant: Plant) -> Plant:
        PLANTS[name] = plant
        return plant

    return add


def in_source(patch: pytest.MonkeyPatch, spoil: Callable[[Server, SnapshotTwin], None]) -> None:
    """Let every snapshot be spoilt before it is restored from."""
    source = Server.source

    def spoilt(self: Server) -> SnapshotTwin:
        found = source(self)
        spoil(self, found)
        return found

    patch.setattr(Server, "source", spoilt)


def untrimmed(patch: pytest.MonkeyPatch) -> None:
    """Keep entries whole, so that a bug stumbles over nothing but itself."""
    patch.setattr(Directory, "trim_entry", lambda _, resource, name, args, live: (name, args))


def in_records(
    patch: pytest.MonkeyPatch, kind: RecordKind, spoil: Callable[[list[Any]], None]
) -> None:
    def all_records(server: Server, snapshot: SnapshotTwin) -> None:
        for key, record in snapshot.kept.items():
            if key[0] == kind:
                fields = unpack(record)
                spoil(fields)
                snapshot.kept[key] = pack(fields)

    in_source(patch, all_records)


@plants("liveness is judged by the present state")
def present(patch: pytest.MonkeyPatch) -> None:
    def spoil(server: Server, snapshot: SnapshotTwin) -> None:
        ledger = server.mux._changes.ledger
        for index, ordinal in [*((i, 0) for i in ledger.superseded), *ledger.superseded_parts]:
            if ordinal in snapshot.live.get(index, ()):
                snapshot.live[index].remove(ordinal)
                if not snapshot.live[index]:
                    del snapshot.live[index]

    in_source(patch, spoil)


class Replayed:
    """A context that only sees whether something is retained."""

    folkmoot_until = 0

    def __init__(self, index: int, time: int, session: int) -> None:
        self.index, self.time, self.session = index, time, session
        self.retained = False

    def retain(self, count: int = 1) -> None:
        self.retained = True

    def nothing(self, *_: Any, **__: Any) -> None: ...

    publish = set_deadline = clear_deadline = supersede = supersede_all = worked = note = nothing
    accept = restate = nothing


@plants("liveness is recomputed by replay")
def replay(patch: pytest.MonkeyPatch) -> None:
    def spoil(server: Server, snapshot: SnapshotTwin) -> None:
        machines: dict[int, Any] = {}
        for index in sorted(snapshot.live):
            entry = snapshot.entries[index]
            fields = unpack(snapshot.kept[RecordKind.RESOURCE, entry.resource])
            kind = next(kind for kind in MACHINES if kind.type_name == fields[2])
            machine = machines.setdefault(entry.resource, kind(fields[4]))
            context = Replayed(index, entry.time, entry.session)
            with contextlib.suppress(CommandError):
                machine.commands[entry.name].function(machine, context, *entry.args)
            if not context.retained:
                del snapshot.live[index]

    untrimmed(patch)
    in_source(patch, spoil)


@plants("a partly live entry is restored whole")
def whole(patch: pytest.MonkeyPatch) -> None:
    def spoil(server: Server, snapshot: SnapshotTwin) -> None:
        for index in snapshot.live:
            snapshot.live[index] = set(range(snapshot.entries[index].count))

    untrimmed(patch)
    in_source(patch, spoil)


@plants("resources are restored after the items")
def resources_last(patch: pytest.MonkeyPatch) -> None:
    def run(self: Restore) -> Iterator[int]:
        yield from self.take_items()
        yield from self.take_records()

    patch.setattr(Restore, "run", run)


@plants("items are applied, not restored")
def applied(patch: pytest.MonkeyPatch) -> None:
    def take(self: Restore, items: Items) -> None:
        changes = Changes(self._deadlines)
        records = self._directory.arguments, self._directory.types.checksums
        context = EntryContext(self._sessions, self._deadlines, changes, LIMITS, {}, *records)
        fields = (items.indexes, items.times, items.sessions, items.resources, items.operations)
        for context.index, context.time, context.session, resource, (name, args) in zip(
            *fields, strict=True
        ):
            context.resource = self._directory.resources[resource]
            with contextlib.suppress(CommandError):
                context.resource.call(context, name, args)

    untrimmed(patch)
    patch.setattr(Restore, "_take", take)


@plants("cached results are left out")
def no_results(patch: pytest.MonkeyPatch) -> None:
    in_records(patch, RecordKind.SESSION, lambda fields: fields[9].clear())


def no_pending(events: list[Any]) -> None:
    """Leave out what is pending, but not how far it went."""
    for part in events[2:5]:
        part.clear()


@plants("pending events are left out")
def no_events(patch: pytest.MonkeyPatch) -> None:
    in_records(patch, RecordKind.SESSION, lambda fields: no_pending(fields[10]))


@plants("deadlines are left out of records")
def no_deadlines(patch: pytest.MonkeyPatch) -> None:
    in_records(patch, RecordKind.RESOURCE, lambda fields: fields[7] and fields[7].clear())


@plants("deadlines are not set by items")
def no_item_deadlines(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(ItemContext, "set_deadline", lambda *_: None)


@plants("a deadline counts from the time of the restore")
def late_deadlines(patch: pytest.MonkeyPatch) -> None:
    def take(self: Restore, items: Items) -> None:
        items.times = [self.time] * len(items.times)
        original(self, items)

    original = Restore._take
    patch.setattr(Restore, "_take", take)


@plants("what a topic's cursors hold is forgotten")
def unheld(patch: pytest.MonkeyPatch) -> None:
    def restore(self: TopicMachine, data: list[Any]) -> None:
        original(self, data)
        self._cursors._heap.clear()

    original = TopicMachine.restore_remainder
    patch.setattr(TopicMachine, "restore_remainder", restore)
    # Among all the types, a restored topic with a lagging cursor is too rare to rely on.
    patch.setattr("tests.support.core.histories.MACHINES", (TopicMachine,) * 3)


def nothing(*_: Any) -> None: ...


@plants("touches of sessions are lost")
def sessions_untouched(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(Changes, "touch_session", nothing)


@plants("touches of resources are lost")
def resources_untouched(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(Changes, "touch_resource", nothing)


@plants("what changes while it is pending is not kept")
def not_kept(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(Freeze, "keep", nothing)


@plants("what changes while it is pending is given up")
def given_up(patch: pytest.MonkeyPatch) -> None:
    def keep(self: Freeze, key: Any) -> None:
        self._pending.pop(key, None)

    patch.setattr(Freeze, "keep", keep)


@pytest.mark.rotating
@pytest.mark.parametrize("name", PLANTS)
def test_a_planted_bug_is_noticed(name: str, monkeypatch: pytest.MonkeyPatch) -> None:
    PLANTS[name](monkeypatch)
    for seed in range(100):
        try:
            History(seed).run(BATCHES)
        except (AssertionError, MachineFault, StorageCorrupt):
            return
    pytest.fail(f"{name}, and nobody noticed")
