"""Lets one `async def` use either API. With threads it never suspends, and needs no event loop."""

import inspect
import threading
import time
from contextlib import nullcontext

import anyio

PATIENCE_S = 20


async def result(value):
    """Return the result of a call to either API."""
    return await value if inspect.iscoroutine(value) else value


def drive(coroutine):
    try:
        coroutine.send(None)
    except StopIteration as end:
        return end.value
    raise AssertionError(f"{coroutine} needs an event loop")


class Runtime:
    async def until(self, condition, timeout=PATIENCE_S):
        deadline = time.monotonic() + timeout
        while not await result(condition()):
            if time.monotonic() > deadline:
                return False
            await self.sleep(0.01)
        return True


class Threads(Runtime):
    shield = nullcontext

    def __init__(self):
        self._started = []

    async def sleep(self, seconds):
        time.sleep(seconds)  # noqa: ASYNC251

    async def within(self, manager, body):
        with manager as value:
            await body(value)

    def function(self, body):
        return lambda *args: drive(body(*args))

    def start(self, body, *args):
        thread = threading.Thread(target=self.function(body), args=args, daemon=True)
        self._started.append(thread)
        thread.start()

    def join(self):
        for thread in self._started:
            thread.join(PATIENCE_S)


class Tasks(Runtime):
    sleep = staticmethod(anyio.sleep)

    def __init__(self, start):
        self.start = start

    def shield(self):
        return anyio.CancelScope(shield=True)

    async def within(self, manager, body):
        async with manager as value:
            await body(value)

    def function(self, body):
        return body
