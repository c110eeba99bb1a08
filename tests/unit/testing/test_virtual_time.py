"""Virtual time on asyncio: it jumps, threads are waited for, and hosts stand still as a whole."""

import asyncio
import time
from contextvars import copy_context

import anyio
import anyio.to_thread
import pytest

from folkmoot.testing.virtual_time import Host, run


def test_a_day_takes_a_moment() -> None:
    async def main() -> float:
        loop, begun = asyncio.get_running_loop(), time.monotonic()
        order = list[str]()
        loop.call_later(3600, order.append, "second")
        loop.call_later(60, order.append, "first")
        await anyio.sleep(86_400)
        assert order == ["first", "second"]
        with anyio.move_on_after(10) as scope:
            await anyio.sleep_forever()
        assert scope.cancelled_caught
        assert time.monotonic() - begun < 5
        return loop.time()

    assert run(main) == pytest.approx(86_410)


def test_time_stands_still_for_threads() -> None:
    async def main() -> None:
        loop = asyncio.get_running_loop()
        ticks = list[int]()
        loop.call_later(1, ticks.append, 1)

        def work() -> float:
            time.sleep(0.05)
            return loop.time()

        assert await asyncio.to_thread(work) < 0.01
        assert await anyio.to_thread.run_sync(work) < 0.01
        assert not ticks

    run(main)


@pytest.mark.slow
def test_a_wait_that_can_never_end_raises_runtime_error() -> None:
    async def main() -> None:
        await asyncio.Event().wait()

    with pytest.raises(RuntimeError, match="nothing will ever happen"):
        run(main)


def test_a_host_stands_still_as_a_whole() -> None:
    async def main() -> None:
        loop = asyncio.get_running_loop()
        host, beats = Host("h"), []

        async def child() -> None:
            while True:
                await asyncio.sleep(1)
                beats.append(loop.time())

        async def parent() -> None:
            async with asyncio.TaskGroup() as tasks:
                tasks.create_task(child())

        task = loop.create_task(parent(), context=host.enter(copy_context()))
        await asyncio.sleep(2.5)
        host.pause()
        await asyncio.sleep(10)
        assert beats == pytest.approx([1, 2], abs=0.01)
        host.resume()
        await asyncio.sleep(2)
        assert beats == pytest.approx([1, 2, 12.5, 13.5], abs=0.01)
        task.cancel()

    run(main)


def test_after_a_pause_comes_first_what_was_about_to_happen() -> None:
    """Then what arrived meanwhile, then the timers: as in a process that was stopped."""

    async def main() -> None:
        loop, order = asyncio.get_running_loop(), list[str]()
        host = Host("h")
        context = host.enter(copy_context())
        loop.call_later(1, order.append, "timer", context=context)
        cancelled = loop.call_later(1, order.append, "cancelled", context=context)
        host.after(2, host.pause, lambda: True)

        async def step(name: str) -> None:
            order.append(name)

        tasks = [loop.create_task(step(name), context=context) for name in ("done", "stopped here")]
        await asyncio.sleep(5)
        assert order == ["done"]
        cancelled.cancel()
        host.resume(lambda: loop.call_soon(order.append, "arrived", context=context))
        await asyncio.sleep(1)
        assert order == ["done", "stopped here", "arrived", "timer"]
        assert all(task.done() for task in tasks)

    run(main)


def test_virtual_time_advances_during_a_busy_loop() -> None:
    async def main() -> None:
        loop, done = asyncio.get_running_loop(), list[int]()
        loop.call_later(0.1, done.append, 1)
        while not done:  # noqa: ASYNC110 - this is what is tested
            await asyncio.sleep(0)

    run(main)


def test_a_thread_may_wait_for_the_loop() -> None:
    async def main() -> None:
        loop = asyncio.get_running_loop()

        def work() -> None:
            asyncio.run_coroutine_threadsafe(asyncio.sleep(60), loop).result(10)

        await asyncio.to_thread(work)
        assert loop.time() >= 60

    run(main)
