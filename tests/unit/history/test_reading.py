"""Nothing that convicts or acquits a cluster is lost between the client and the models."""

from __future__ import annotations

import json
from collections.abc import Callable, Coroutine
from pathlib import Path
from typing import Any

import pytest

import folkmoot
from folkmoot.history.calls import FENCED
from folkmoot.history.reading import read
from folkmoot.history.search import Verdict
from folkmoot.testing import Simulation, simulate
from tests.support.history.stories import lines_of, verdicts


def judged(folder: Path, lines: list[dict[str, Any]]) -> set[Verdict]:
    (folder / "history").write_text("".join(json.dumps(line) + "\n" for line in lines))
    return verdicts(folder / "history")


def test_fences_digests_and_ends_of_waits_are_recorded(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def wait() -> None:
        async with folkmoot.open() as cluster:
            await cluster.counter("c").wait_for(at_least=1)

    async def write() -> None:
        async with folkmoot.open() as cluster, cluster.lock("l") as grant:
            await cluster.counter("c").add(1, fence=grant)
            for end in "ab":
                await cluster.map("m").set("k", "long" * 100 + end)

    async def run(simulation: Simulation) -> None:
        simulation.start(wait)
        await simulation.sleep(2)
        simulation.start(write)
        await simulation.finish()

    monkeypatch.setenv("FOLKMOOT_HISTORY", str(tmp_path / "history"))
    simulate(run, seed=1)
    found = {one.name: one for one in read([tmp_path / "history"]).resources}
    assert found["l"].effective(FENCED)
    assert found["c"].effective("wait_for")[0].event
    assert len({call.args[1] for call in found["m"].effective("set")}) == 2


@pytest.mark.parametrize("applied", ["no", "maybe", "yes"])
def test_a_command_that_failed_may_have_been_applied(tmp_path: Path, applied: str) -> None:
    lines = list(lines_of("counter: c\na: add(1) -> !lost None\nb: read get() -> 1"))
    lines[-2]["applied"] = applied
    expected = Verdict.VIOLATION if applied == "no" else Verdict.LINEARIZABLE
    assert judged(tmp_path, lines) == {expected}


def test_answers_after_another_client_stopped_recording_do_not_count(tmp_path: Path) -> None:
    lines = list(lines_of("counter: c\na: add(1) -> [1, 5]\na: add(1) -> [9, 7]"))
    assert judged(tmp_path, lines) == {Verdict.VIOLATION}
    lines.append({"kind": "stopped", "client": "b", "time": lines[-1]["time"]})
    assert judged(tmp_path, lines) == {Verdict.LINEARIZABLE}


def test_the_clocks_of_two_machines_are_aligned(tmp_path: Path) -> None:
    lines = list(lines_of("counter: c\na: read get() -> 0\nb: read get() -> 0"))
    lines[1] |= {"clock": "another", "time": 5, "unix_time": 1005}
    (tmp_path / "history").write_text("".join(json.dumps(line) + "\n" for line in lines))
    (counter,) = read([tmp_path / "history"], skew_s=0).resources
    assert [call.began for call in counter.calls] == [10, 1020]


def recorded(folder: Path, program: Callable[[], Coroutine[Any, Any, None]]) -> list[Any]:
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("FOLKMOOT_HISTORY", str(folder / "recorded"))
        simulate(lambda _: program())
    return [json.loads(line) for line in (folder / "recorded").read_text().splitlines()]


def test_a_subscribers_read_may_be_stale_but_must_have_no_gap(tmp_path: Path) -> None:
    """Reproduces a gap that passed, as subscribers read back with sequential reads."""

    async def program() -> None:
        async with folkmoot.open() as cluster:
            topic = cluster.topic("t")
            for number in range(4):
                await topic.publish(number)
            async with topic.subscribe(since=0) as messages:
                await anext(messages)

    lines = recorded(tmp_path, program)
    assert judged(tmp_path, lines) == {Verdict.LINEARIZABLE}
    (found,) = [line for line in lines if line["kind"] == "read" and line["type"] == "topic"]
    page = found["output"][2]
    page.pop()
    found["output"][1] = found["index"] = page[-1][0]
    assert judged(tmp_path, lines) == {Verdict.LINEARIZABLE}
    del page[1]
    assert judged(tmp_path, lines) == {Verdict.VIOLATION}
    lines.append({"kind": "stopped", "client": found["client"], "time": found["time"]})
    assert judged(tmp_path, lines) == {Verdict.LINEARIZABLE}


def test_a_counter_refuses_in_a_transaction_only_what_it_must(tmp_path: Path) -> None:
    """Reproduces false refusals that passed. One that speaks of a draft proves nothing."""

    async def program() -> None:
        async with folkmoot.open() as cluster:
            stock = cluster.counter("stock", bounds=(0, 9))
            await stock.set(2)
            for amounts in ([-3], [-1, -2], [-3, 1]):
                with pytest.raises(folkmoot.OutOfBounds):  # noqa: PT012
                    async with cluster.transaction() as together:
                        together.do(cluster.counter("sold").add, 1)
                        for amount in amounts:
                            together.do(stock.add, amount)

    lines = recorded(tmp_path, program)
    assert judged(tmp_path, lines) == {Verdict.LINEARIZABLE}
    refused = next(line for line in lines if line.get("input") == ["add", -3])
    refused["input"][1] = -2
    assert judged(tmp_path, lines) == {Verdict.VIOLATION}
