"""Programs are recorded as users write them."""

# ruff: noqa: ASYNC240 - small files, and nothing else runs

from __future__ import annotations

import json
from contextlib import suppress
from pathlib import Path

import anyio
import pytest

import folkmoot
from folkmoot.history import recorder
from folkmoot.history.calls import DELETED
from folkmoot.history.checking import check
from folkmoot.history.models import MODELS
from folkmoot.history.reading import read
from folkmoot.history.search import Verdict
from folkmoot.testing import Simulation, simulate
from tests.support.history.recording import passed, path
from tests.support.tables import TABLES

pytestmark = pytest.mark.slow

__all__ = ["path"]  # fixtures


@pytest.mark.parametrize("kind", sorted(TABLES.keys() - {"schedule"}))  # it needs the time of day
def test_the_recorded_use_of_each_primitive_is_linearizable(path: Path, kind: str) -> None:
    async def program() -> None:
        async with folkmoot.open() as one, folkmoot.open() as other:
            use = TABLES[kind].use
            assert use is not None
            await use(one, other)

    async def run(simulation: Simulation) -> None:
        await simulation.start(program)

    simulate(run, seed=1)
    assert passed(path).tallies[kind].checked


def test_a_hand_over_passes_and_its_secret_is_not_recorded(path: Path) -> None:
    async def program() -> None:
        async with folkmoot.open() as old, folkmoot.open() as new:
            await old.lock("l").acquire()
            async with old.hand_over() as offer:
                await new.take_over(offer)
            await new.lock("l").describe()
            async with new.lock("l"):
                assert offer.partition("-")[2] not in path.read_text()

    async def run(simulation: Simulation) -> None:
        await simulation.start(program)

    simulate(run, seed=1)
    passed(path)


def test_the_same_seed_twice_is_two_clusters(path: Path) -> None:
    async def program() -> None:
        async with folkmoot.open() as cluster:
            await cluster.counter("c").add(1)

    async def run(simulation: Simulation) -> None:
        await simulation.start(program)

    for _ in range(2):
        simulate(run, seed=1)
    assert passed(path).tallies["counter"].resources == 2


async def test_clusters_in_memory_are_told_apart(path: Path) -> None:
    for _ in range(2):
        async with folkmoot.open("memory://") as cluster:
            await cluster.map("m").create("k", "long" * 1000)
            await cluster.map("m").get("k")
    assert passed(path).tallies["map"].resources == 2
    assert path.stat().st_size < 3000
    assert path.stat().st_mode & 0o077 == 0


async def test_a_refused_transaction_says_nothing_of_the_state(path: Path) -> None:
    async with folkmoot.open("memory://") as cluster:
        stock = cluster.counter("stock", bounds=(0, 9))
        await stock.add(1)
        with pytest.raises(folkmoot.OutOfBounds):  # noqa: PT012
            async with cluster.transaction() as t:
                t.do(stock.add, -1)
                t.do(stock.add, -1)
    passed(path)


@pytest.mark.parametrize("is_maker_recorded", [True, False])
@pytest.mark.parametrize(("made", "opened"), [(2, 9), (9, 2)])
@pytest.mark.filterwarnings("ignore:.*counter")
def test_the_bounds_of_a_counter_are_those_of_its_maker(
    path: Path, made: int, opened: int, is_maker_recorded: bool
) -> None:
    async def program(high: int, amount: int) -> None:
        async with folkmoot.open() as cluster:
            with suppress(folkmoot.OutOfBounds):
                await cluster.counter("c", bounds=(0, high)).add(amount)

    async def run(simulation: Simulation) -> None:
        await simulation.start(program, made, 1)
        if not is_maker_recorded:
            path.unlink()
        await simulation.start(program, opened, 5)

    simulate(run, seed=1)
    passed(path)


async def test_a_full_file_ends_the_history_and_not_the_program(
    path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(recorder, "FILE_BYTES_MAX", 3000)
    for _ in range(5):
        async with folkmoot.open(path.with_name("data")) as cluster:
            for _ in range(20):
                await cluster.counter("c").add(1)
    assert "no more is recorded" in caplog.text
    assert path.stat().st_size < 3500
    assert 5 < passed(path).tallies["counter"].checked < 20


@pytest.mark.skipif(not Path("/dev/full").exists(), reason="needs /dev/full")
async def test_a_full_disk_ends_the_recording_without_failing_calls(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setenv("FOLKMOOT_HISTORY", "/dev/full")
    async with folkmoot.open("memory://") as cluster:
        assert await cluster.counter("c").add(1) == 1
    assert caplog.text.count("it is incomplete") == 1


async def test_a_file_that_cannot_be_opened_is_named(path: Path) -> None:
    path.mkdir()
    with pytest.raises(folkmoot.ConfigError, match=r"FOLKMOOT_HISTORY=.*history: Is a directory"):
        await folkmoot.open("memory://").start()


async def test_a_transaction_is_one_step(path: Path) -> None:
    async with folkmoot.open("memory://") as cluster:
        held, data = await cluster.lock("l").acquire(), cluster.map("m")
        async with cluster.transaction() as t:
            t.do(held.release)
            t.do(data.set, "x", 1, fence=held)
            t.do(data.set, "y", 1)
        await data.get_many(["x", "y"])
    passed(path)
    *lines, torn = map(json.loads, path.read_text().splitlines())
    torn["began"], torn["index"], torn["output"][1] = 0, lines[-2]["index"], None
    path.write_text("\n".join(map(json.dumps, [*lines, torn])))
    assert check(read([path])).verdict is Verdict.VIOLATION


def test_an_older_map_that_is_made_anew(path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    async def program(simulation: Simulation) -> None:
        with monkeypatch.context() as unrecorded:
            unrecorded.delenv("FOLKMOOT_HISTORY")
            async with folkmoot.open() as cluster:
                await cluster.map("m").set("k", 1, ttl=2)
        async with folkmoot.open() as cluster:
            assert await cluster.map("m").get("k") == 1
            await simulation.sleep(120)
            await cluster.map("m").clear()
            await cluster.map("m").get("other")

    async def run(simulation: Simulation) -> None:
        await simulation.start(program, simulation)

    simulate(run, seed=1)
    passed(path)
    path.write_text(path.read_text().replace('"output":null', '"output":"survivor"'))
    assert check(read([path])).verdict is Verdict.VIOLATION


async def test_texts_that_no_model_needs_are_left_out(
    path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.delitem(MODELS, "map")  # it stands for a machine of the user's
    async with folkmoot.open("memory://") as cluster:
        await cluster.map("m").set("secret", 1)
        await cluster.map("m").items()
        jobs = cluster.queue("q", attempts=1)
        await jobs.put(1)
        with suppress(ValueError):
            async with jobs.take():
                raise ValueError("secret")
        assert "secret" in repr(await jobs.dead())
    assert "secret" not in path.read_text()
    passed(path)


def test_a_deletion_that_was_put_off_has_deleted_nothing(path: Path) -> None:
    """Else the checker would excuse two holders from then on."""

    async def run(simulation: Simulation) -> None:
        async with folkmoot.open() as cluster:
            room = cluster.semaphore("room", permits=50)
            first = await room.acquire(50)
            async with anyio.create_task_group() as tasks:
                for _ in range(50):
                    tasks.start_soon(room.acquire)
                await simulation.sleep(1)
                await first.release()
            assert await cluster.delete("room")

    simulate(run)
    assert path.read_text().count('"delete"') > 1, "it was not put off"
    assert sum(len(one.effective(DELETED)) for one in read([path]).resources) == 1
    passed(path)
