"""A client whose application asks for more than the cluster does."""

from __future__ import annotations

from collections import Counter
from collections.abc import AsyncIterator, Callable, Coroutine
from contextlib import asynccontextmanager
from typing import Any

import anyio
import pytest
from anyio.abc import TaskGroup

from folkmoot.client.command_collector import CommandCollector
from folkmoot.client.session.congestion import (
    COMMAND_BYTES,
    GROWTH,
    ROUND_TRIP_S,
    SLOW_S,
    WINDOW_BYTES,
    Congestion,
    is_worth_probing,
    window_after,
)
from folkmoot.client.session.pipeline import Command
from folkmoot.core.config import ClientConfig, LimitsConfig
from folkmoot.core.errors import FolkmootError, OperationTimeout, Overloaded
from folkmoot.core.protocol.client_frames import FrameType
from tests.support.core.client_driver import Driver, client_with_target
from tests.support.core.clients import in_virtual_time, world
from tests.support.core.session_parts import answer_all

KIB = 1 << 10


@pytest.mark.parametrize(
    ("flight_bytes", "round_trip_s", "fastest_s", "window_bytes"),
    [
        (100, 0.0, 0.0, WINDOW_BYTES),
        (100 * KIB, 0.001, 0.001, GROWTH * 100 * KIB),
        (100 * KIB, ROUND_TRIP_S / 2, 0.001, 200 * KIB),
        (100 * KIB, ROUND_TRIP_S * 2, 0.001, 50 * KIB),
        (100 * KIB, 0.125, 0.125, 300 * KIB),  # another continent
        (100, SLOW_S * 2, SLOW_S * 2, WINDOW_BYTES),
        (100, SLOW_S * 2, 0.001, WINDOW_BYTES // 2),  # a slow disk: writes still share its syncs
    ],
)
def test_the_window_is_what_is_answered_soon(
    flight_bytes: int, round_trip_s: float, fastest_s: float, window_bytes: int
) -> None:
    assert window_after(flight_bytes, round_trip_s, fastest_s) == pytest.approx(window_bytes)


def with_backlog(count: int) -> Driver:
    """A client that has just issued so many commands that each count for nearly a KiB."""
    client, target = client_with_target()
    for _ in range(count):
        client.issue(target, "add", b"x" * (1010 - COMMAND_BYTES))
    client.turn()
    return client


def test_a_client_begins_with_little_and_follows_the_pace_of_the_answers() -> None:
    client = with_backlog(1000)
    assert len(client.core.pipeline.in_flight) == 32
    assert answer_all(client, 0.01) == 128
    assert answer_all(client, 1.99 * ROUND_TRIP_S) == 64


@pytest.mark.parametrize(("greeting_s", "is_far"), [(0.6, True), (0.001, False)])
def test_a_distance_is_told_from_a_queue_that_is_there_already(
    greeting_s: float, *, is_far: bool
) -> None:
    """Reproduces 4 MB that took 30 s over an idle link with a round trip of 0.6 s."""
    client = Driver()
    client.accept()
    client.now += greeting_s
    client.session(timeout_ms=60_000)
    for _ in range(1000):
        client.issue(client.core.targets.directory, "add", b"x" * (1010 - COMMAND_BYTES))
    client.turn()
    assert answer_all(client, 0.6) == (96 if is_far else 26)


def test_a_transaction_larger_than_the_window_leaves_whole_and_says_what_it_is() -> None:
    client = Driver().ready()
    a, b = client.opened("a", 5), client.opened("b", 6)
    marker = Command(client.core.targets.directory, "together", (3,))
    client.core.issue_together(
        [marker, *(Command(one, "set", (b"x" * 20_000,)) for one in (a, b, a))]
    )
    client.turn()
    assert [len(frame[4]) for frame in client.frames(FrameType.COMMANDS)] == [4]
    client.core.abandon("the test is over", client.now)
    assert str(marker.error).startswith("the transaction on <counter 'a' 5>, <counter 'b' 6>: ")


@pytest.mark.parametrize(("greeting_s", "share"), [(0.01, 0.5), (0.4, 1.0)])
@pytest.mark.parametrize("resumes", [False, True])
def test_a_slow_answer_narrows_the_window_unless_the_session_was_slow_to_come_as_well(
    resumes: bool, greeting_s: float, share: float
) -> None:
    client = Driver()
    if resumes:
        client.ready().wait(0.5)
        client.lose()
    client.accept()
    client.now += greeting_s
    client.session()
    client.do(client.target())
    client.now += 1.0
    client.results(1, 20, [5, None, None])
    assert client.core.pipeline.pace_bytes == pytest.approx(share * WINDOW_BYTES)


def test_tiny_commands_fill_the_window_too() -> None:
    """Reproduces a machine of 2 ms a command, of which no answer came within half a second."""
    client, target = client_with_target()
    for _ in range(1000):
        client.issue(target)
    client.turn()
    assert 200 < len(client.core.pipeline.in_flight) < WINDOW_BYTES // COMMAND_BYTES


def test_closing_sends_all_queued_commands_regardless_of_pacing() -> None:
    client = with_backlog(1000)
    client.core.close(client.now)
    client.turn()
    assert sum(len(frame[4]) for frame in client.frames(FrameType.COMMANDS)) == 1000


def test_commands_without_an_answer_do_not_put_the_keep_alive_off() -> None:
    """Reproduces sessions that were lost as their only signs of life stood in a long queue."""
    client, target = client_with_target()
    for _ in range(11):
        client.do(target)
        client.wait(0.1)
    assert len(client.frames(FrameType.KEEP_ALIVE)) == 1


def test_commands_that_are_answered_need_no_keep_alive() -> None:
    client, target = client_with_target()
    for _ in range(50):
        client.do(target)
        answer_all(client, 0.1)
    assert client.frames(FrameType.KEEP_ALIVE) == []


def test_an_answer_does_not_put_off_the_acknowledgement_of_many_events() -> None:
    client = Driver().ready()
    client.wait(0.1)
    heartbeats = client.core.heartbeats
    heartbeats.received_events(10_000, 0)
    heartbeats.acknowledged(client.now)
    assert heartbeats.due_at < client.now


def test_overload_is_growth_in_periods_in_a_row() -> None:
    congestion = Congestion(0.0, 0, 0)
    for second, (issued, answered) in enumerate([(200, 100), (300, 200), (500, 300)], 1):
        congestion.count(second, issued, answered)
    assert not congestion.is_overload
    congestion.count(4.0, 700, 400)
    assert congestion.is_overload


@pytest.mark.parametrize(
    ("apart_s", "issued", "is_overload"), [(1.0, 12, True), (1.0, 11, False), (0.4, 12, False)]
)
def test_overload_takes_two_seconds_with_over_a_tenth_more_issued_than_answered(
    apart_s: float, issued: int, is_overload: bool
) -> None:
    congestion = Congestion(100.0, 0, 0)
    for step in (1, 2):
        congestion.count(100.0 + step * apart_s, step * issued, step * 10)
    assert congestion.is_overload == is_overload


def test_a_queue_that_waits_for_a_connection_is_no_overload() -> None:
    client = Driver().ready(limits={"session_window": 1})
    target = client.opened()
    for _ in range(6):
        for _ in range(3):
            client.do(target)
        answer_all(client, 0.5)
    assert client.core.pipeline.is_overloaded
    client.lose()
    assert not client.core.pipeline.is_overloaded


async def deliver_after(server, seconds):
    await anyio.sleep(seconds)
    server.release()
    while any(one.link.unsent_bytes for one in server.connections):
        await anyio.lowlevel.checkpoint()


@in_virtual_time
async def test_a_command_that_awaits_a_connection_times_out_instead_of_being_shed() -> None:
    async with world(limits=LimitsConfig(session_window=1)) as (client, server, _):
        counter = client.resource("n", "counter")
        await counter.command("add", 0)
        while not client.core.pipeline.is_overloaded:
            server.hold()
            for _number in range(5):
                counter.send("add", 0)
            await deliver_after(server, 0.1)
        server.hold()
        await server.stop_listening()
        server.cut()
        server.release()
        assert client.core.pipeline.is_overloaded, "it has not heard of that yet"
        with pytest.raises(OperationTimeout):
            await counter.command("add", 1, timeout=2.0)


@in_virtual_time
async def test_each_operation_of_a_transaction_counts_in_the_outbox() -> None:
    async with world(ClientConfig(outbox_max=3)) as (client, _, _):
        counter = client.resource("n", "counter")
        with pytest.raises(Overloaded, match="outbox_max"), CommandCollector(client):  # noqa: PT012
            for _ in range(3):
                counter.send("add", 1)


Write = Callable[[float | None], Coroutine[Any, Any, None]]
CAPACITY = 80
"""Commands a second."""


@asynccontextmanager
async def slow_server(outcomes: Counter[str]) -> AsyncIterator[tuple[Write, TaskGroup]]:
    """Give a way to write with a timeout, which counts outcomes, and a group for its tasks."""
    limits = LimitsConfig(session_window=CAPACITY // 10)
    async with world(limits=limits) as (client, server, _), anyio.create_task_group() as serving:
        counter = client.resource("n", "counter")
        await counter.command("add", 0)

        async def serve() -> None:
            while True:
                server.hold()
                await deliver_after(server, 0.1)

        async def write(timeout: float | None) -> None:
            try:
                await counter.command("add", 1, timeout=timeout)
                outcomes["answered"] += 1
            except FolkmootError as error:
                outcomes[type(error).__name__] += 1

        serving.start_soon(serve)
        async with anyio.create_task_group() as tasks:
            yield write, tasks
        assert (await counter.command("add", 0))[0] == outcomes["answered"]
        serving.cancel_scope.cancel()


async def offer(
    write: Write, tasks: TaskGroup, rate: int, seconds: int, timeout: float | None
) -> None:
    for _ in range(rate * seconds):
        tasks.start_soon(write, timeout)
        await anyio.sleep(1 / rate)


@pytest.mark.slow
@in_virtual_time
async def test_bug_k4_overload_is_shed_and_ends_soon_after_its_cause() -> None:
    outcomes = Counter[str]()
    async with slow_server(outcomes) as (write, tasks):
        await offer(write, tasks, 2 * CAPACITY, 20, timeout=10)
        assert outcomes["answered"] >= 0.95 * 20 * CAPACITY
        await offer(write, tasks, CAPACITY // 2, 6, timeout=10)
        with anyio.fail_after(0.25):
            await write(10)
        refused = outcomes["Overloaded"]
        for _ in range(5 * CAPACITY):  # the overload is forgotten
            tasks.start_soon(write, 10)
    assert outcomes == {"answered": outcomes["answered"], "Overloaded": refused}


@pytest.mark.heavy
@in_virtual_time
async def test_nothing_is_shed_that_has_no_timeout() -> None:
    outcomes = Counter[str]()
    async with slow_server(outcomes) as (write, tasks):
        await offer(write, tasks, 2 * CAPACITY, 5, timeout=None)
    assert outcomes == {"answered": 10 * CAPACITY}


@in_virtual_time
async def test_a_fixed_number_of_tasks_is_no_overload_however_long_each_waits() -> None:
    outcomes = Counter[str]()
    async with slow_server(outcomes) as (write, tasks):

        async def work() -> None:
            for _ in range(4):
                await write(4)

        for _ in range(3 * CAPACITY):
            tasks.start_soon(work)
    assert outcomes == {"answered": 12 * CAPACITY}


@pytest.mark.parametrize(
    ("flight_bytes", "round_trip_s", "fastest_s", "is_worth"),
    [
        (WINDOW_BYTES, 0.4, 0.25, True),
        (WINDOW_BYTES + 1, 0.4, 0.25, False),
        (0, 0.375, 0.25, False),
        (0, 0.04, 0.001, False),
    ],
)
def test_a_probe_needs_slow_answers_and_little_in_flight(
    flight_bytes, round_trip_s, fastest_s, is_worth
):
    assert is_worth_probing(flight_bytes, round_trip_s, fastest_s) is is_worth


def test_growth_is_capped_even_if_an_answer_beats_the_base_latency():
    assert window_after(100 * KIB, 0.05, 0.25) == GROWTH * 100 * KIB
