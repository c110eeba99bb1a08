"""Large collections give the same results as small ones, and no step handles all of their items."""

import gc
import sys
import weakref
from random import Random

import pytest

import folkmoot
from benchmarks.scale import pauses
from benchmarks.scale.sizes import State
from folkmoot.core.state import deadlines
from folkmoot.core.state.deadlines import WALL, Deadlines, WallDeadline
from folkmoot.core.util import disposal, sharded_dict, sorted_keys
from folkmoot.server import garbage_collector
from folkmoot.server.memory_upkeep import MemoryUpkeep
from folkmoot.server.reports.diagnosis import of_sizes
from tests.support import invariants, low_bounds
from tests.support.core.histories import History
from tests.support.sampling import scaled


def lower(patch, size, shards=3):
    for place, name in ("sharded_dict", "PLAIN_MAX"), ("disposal", "STEP_ITEMS"):
        for module in low_bounds._users(f"core.util.{place}", name):
            patch.setattr(module, name, size)
    patch.setattr(deadlines, "_SHARED_MAX", size)
    patch.setattr(sharded_dict, "SHARDS", shards)
    patch.setattr(sharded_dict, "_RUN_BITS", 0)


@pytest.fixture
def no_collector():
    was_enabled = gc.isenabled()
    gc.disable()
    yield
    if was_enabled:
        gc.enable()


@pytest.mark.slow
def test_histories_are_the_same_with_shards_and_survive_restores(monkeypatch):
    def run(seed, compacts):
        history = History(seed)
        history.run(30, compacts=compacts)
        return history.thens

    for seed in range(scaled(12, 150)):
        plain = run(seed, compacts=False)
        with monkeypatch.context() as patch:
            lower(patch, 1 + seed % 2)
            assert run(seed, compacts=False) == plain, seed
            run(seed, compacts=True)


@pytest.mark.heavy
def test_deadlines_are_the_same_with_overflows(monkeypatch):
    def trace():
        random, table = Random(0), Deadlines()
        for _ in range(1500):
            resource, key, time = (random.randrange(n) for n in (3, 30, 99))
            if (draw := random.random()) < 0.55:
                table.set(resource, str(key), WallDeadline(WALL + time) if draw < 0.15 else time)
            elif draw < 0.85:
                table.clear(resource, str(key))
            elif draw < 0.88:
                table.drop(resource)
            elif draw < 0.92:
                table.unix_offset = key
            else:
                yield [*map(table.claim, table.due(time, 3))]
            yield table.is_earlier, table.next(), table.due(time, key), table.due_by_wall(time, key)
            yield len(table), table.count(resource), table.of(resource), table.snapshot()
            yield table.first_in_log_time(), table.may_have_wall
            table.is_earlier = False
            invariants.CHECKS[Deadlines](table)

    monkeypatch.setattr(deadlines, "_BUCKET_MAX", 8)
    monkeypatch.setattr(deadlines, "_BUCKET_MIN", 3)
    plain = [*trace()]
    lower(monkeypatch, 2)
    assert [*trace()] == plain


def largest_dict(root):
    seen, rest, largest = set(), [root], 0
    while rest:
        one = rest.pop()
        if id(one) not in seen and not callable(one):
            seen.add(id(one))
            largest = max(largest, len(one) if type(one) is dict else 0)
            rest += gc.get_referents(one)
    return largest


@pytest.mark.slow
@pytest.mark.usefixtures("no_collector")
@pytest.mark.parametrize("kind", ["map", "expiring", "queue", "topic"])
@pytest.mark.rotating
def test_no_step_resizes_or_frees_a_whole_collection(kind, monkeypatch):
    lower(monkeypatch, 100, shards=61)
    monkeypatch.setattr(sorted_keys, "_BUCKET", 32)
    state, size = State(), 10_000
    for _ in pauses.grow(state, kind, size):
        pass
    mux = state.multiplexer
    assert largest_dict([mux.directory.named("x").machine, mux._deadlines]) <= pauses.BATCH
    state.resource("counter", ["add", [1]], "acknowledges the last results")
    with disposal.in_steps():
        blocks = [sys.getallocatedblocks()]
        next(pauses.remove(state))
        while mux.book_some() or disposal.step():
            blocks.append(sys.getallocatedblocks())
    assert blocks[0] - blocks[-1] > size
    assert max(map(int.__sub__, blocks, blocks[1:])) < size / 4


def test_a_large_map_keeps_no_interned_keys(monkeypatch):
    lower(monkeypatch, 2)
    state = State()
    for keys in ["a", "b"], ["c", "last"]:
        state.do(pauses.ADD["map"](keys))
    stored = max(state.multiplexer.directory.named("x").machine._values)
    assert stored is not sys.intern("last")
    assert stored == "last"


@pytest.mark.parametrize("is_given_up", [False, True])
def test_a_snapshot_has_all_that_a_large_clear_superseded(monkeypatch, is_given_up):
    def superseded():
        state = State()
        for keys in "abc", "def", "cg":
            state.do(pauses.ADD["expiring"](keys))
        if is_given_up:
            state.multiplexer.freeze()
        next(pauses.remove(state))
        if is_given_up:
            state.multiplexer._changes.abort_freeze()
        freeze = state.multiplexer.freeze()
        while not freeze.step(1):
            pass
        ledger = freeze.result().ledger
        return sorted(ledger.superseded), sorted(ledger.superseded_parts)

    plain = superseded()
    lower(monkeypatch, 2)
    assert superseded() == plain


@pytest.mark.anyio
async def test_a_server_frees_between_its_turns(monkeypatch):
    monkeypatch.setattr("folkmoot.server.memory_upkeep.EVERY_S", 0)
    monkeypatch.setattr("folkmoot.core.replica.serving.instant_writes.TURN_S", 0)
    async with folkmoot.open("memory://") as cluster:
        await cluster.counter("turns").add(1)
        disposal.dispose(disposal.emptying(items := [1, 2], 1))
        for _ in range(10):
            await cluster.counter("turns").add(1)
        assert not items


@pytest.mark.slow
def test_state_is_set_aside_until_a_snapshot_replaces_it(monkeypatch):
    monkeypatch.setattr(garbage_collector._Process, "collect_at", 0)
    monkeypatch.setattr(garbage_collector, "SLOW_COLLECTION_S", -1)
    state = State().multiplexer
    upkeep, old = MemoryUpkeep(state), weakref.ref(state)
    try:
        upkeep.run(state, 0)
        state = State().multiplexer
        gc.collect()
        assert old() is not None
        upkeep.run(state, 0)
        assert old() is None
    finally:
        gc.unfreeze()


@pytest.mark.parametrize("key", ["deadlines", "resources"])
def test_doctor_warns_of_the_sizes_that_still_cause_pauses(key):
    assert not [*of_sizes({key: 100_000})]
    (finding,) = of_sizes({key: 3_000_000})
    assert "3,000,000" in finding.text
    assert "at most" in finding.advice
