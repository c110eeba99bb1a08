"""Ctrl-C and pytest-timeout end a simulation, wherever they come.

Reproduces simulations that hung for ever then, and others that went on as if nothing had happened.
"""

from __future__ import annotations

import asyncio
import gc
import signal
import threading
from collections.abc import Iterator
from contextlib import suppress
from queue import SimpleQueue
from typing import Any

import pytest

import folkmoot
from folkmoot.server.member_loop import MemberLoop
from folkmoot.testing import Simulation, simulate, virtual_time


class TimedOut(BaseException):
    """As what pytest-timeout raises, it is no Exception."""


@pytest.fixture(params=[KeyboardInterrupt, TimedOut])
def error(request: pytest.FixtureRequest) -> Iterator[type[BaseException]]:
    """What SIGINT raises in this test."""

    def handler(*_: object) -> None:
        raise request.param

    before = signal.signal(signal.SIGINT, handler)
    yield request.param
    assert signal.signal(signal.SIGINT, before) is handler


def interrupt() -> None:
    signal.raise_signal(signal.SIGINT)


async def hold() -> None:
    async with folkmoot.open() as cluster, cluster.lock("l"):
        await asyncio.sleep(1000)


@pytest.mark.heavy
@pytest.mark.parametrize("where", ["callback", "server", "start", "end"])
def test_all_ends_in_order(
    error: type[BaseException], where: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    turn, pending, tasks = MemberLoop.turn, [where == "start"], set[asyncio.Task[Any]]()

    def interrupted_turn(loop: MemberLoop, now: float) -> None:
        # An earlier test may have left a server running in the thread of `folkmoot.sync`.
        if pending[0] and threading.current_thread() is threading.main_thread():
            pending[0] = False
            tasks.update(asyncio.all_tasks())
            interrupt()
        turn(loop, now)

    async def test(simulation: Simulation) -> None:
        assert where != "start"
        holder, _ = simulation.start(hold), simulation.start(hold)
        await simulation.sleep(1)
        simulation.kill(holder)
        simulation.kill_leader(back_after=0.01)
        tasks.update(asyncio.all_tasks())
        if where == "callback":
            asyncio.get_running_loop().call_soon(interrupt)
        else:
            pending[0] = True
        if where != "end":
            await simulation.sleep(5)
            pytest.fail("it went on")

    monkeypatch.setattr(MemberLoop, "turn", interrupted_turn)
    monkeypatch.setattr(virtual_time, "_REPEAT_S", 30)  # real time: a busy machine needs over 1 s
    with pytest.raises(error) as caught:
        simulate(test)
    assert isinstance(caught.value.__context__, asyncio.CancelledError)
    assert all(task.done() for task in tasks)


def test_a_step_that_never_ends_is_interrupted(
    error: type[BaseException], monkeypatch: pytest.MonkeyPatch
) -> None:
    async def block() -> None:
        interrupt()
        threading.Event().wait()

    monkeypatch.setattr(virtual_time, "_REPEAT_S", 0.05)
    with pytest.raises(error) as caught:
        virtual_time.run(block)
    assert "block" in [entry.name for entry in caught.traceback]


def test_an_interrupt_abandons_a_task_that_swallows_every_exception(
    error: type[BaseException], monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    async def deaf() -> None:
        interrupt()
        for _ in range(2):
            with pytest.raises(error):
                signal.raise_signal(repeated.get())
        while True:
            with suppress(asyncio.CancelledError):
                await asyncio.sleep(0)

    repeated = SimpleQueue()  # the task raises these itself, so that they arrive at a known line
    monkeypatch.setattr(virtual_time, "signal_thread", lambda _, number: repeated.put(number))
    monkeypatch.setattr(virtual_time, "_REPEAT_S", 0.05)
    # conftest.py never unfreezes, so the abandoned task would be reported after the last test.
    monkeypatch.setattr(virtual_time.gc, "freeze", lambda: None)
    with pytest.raises(error):
        virtual_time.run(deaf)
    gc.collect()
    assert caplog.text.count("Task was destroyed but it is pending") == 1
