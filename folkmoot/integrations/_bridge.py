"""Lets any thread or asyncio loop use the async API, by running it in the loop of `folkmoot.sync`.

An async cluster belongs to one event loop, but `async_to_sync` creates a loop for each call. The
bridge uses the async half of a sync cluster instead. That starts on first use, and is replaced
after a fork, after a failed start and for each isolated test.
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import Awaitable, Callable
from contextlib import AbstractAsyncContextManager, nullcontext, suppress
from functools import partial
from typing import Any, Generic, TypeVar

import anyio

import folkmoot.sync
from folkmoot import (
    ClosedError,
    Cluster,
    ConfigError,
    ConnectionState,
    OperationTimeout,
    OutcomeUnknown,
)
from folkmoot.runtime.backend import running_loop
from folkmoot.runtime.system.clocks import unix_time as unix_time
from folkmoot.sync.cluster import Session
from folkmoot.sync.runtime import thread

R = TypeVar("R")
N = TypeVar("N", bound=float)
Around = Callable[[Cluster], AbstractAsyncContextManager[object]]


def positive(name: str, value: N) -> N:
    """Return the value of a numeric setting. Raises ConfigError unless it is above zero."""
    if type(value) not in (int, float) or not 0 < value < math.inf:
        raise ConfigError(f"{name}={value!r}: expected a number above zero")
    return value


def name_prefix(name: str, value: object) -> str:
    """Return the value of a prefix setting. Raises ConfigError unless it is a string."""
    if not isinstance(value, str):
        raise ConfigError(f"{name}={value!r}: pass a string, or omit it")
    return value


class Bridge:
    """Calls functions with a connected async cluster. The timeout includes connecting.

    Calls wait through a failover. Once the client has had no server for the whole timeout, they
    fail at once, until it has reconnected in the background.
    """

    def __init__(self, cluster: folkmoot.sync.Cluster, timeout_s: float) -> None:
        self.blocking = cluster
        self.timeout_s = positive("timeout", timeout_s)
        self._slow_start: Session | None = None
        """A session that was still starting when a call timed out. Later calls with a timeout do
        not wait for it to start.
        """

    @property
    def cluster(self) -> Cluster:
        """The async cluster that the next call will get."""
        return self.blocking.session().cluster

    @property
    def can_bypass(self) -> bool:
        """Whether the sync API would neither wait for a server nor warn that it blocks a loop."""
        session = self.blocking.session()
        is_ready = session.is_started and session.state is ConnectionState.CONNECTED
        return is_ready and not running_loop()

    def run(self, function: Callable[[Cluster], Awaitable[R]]) -> R:
        """Block until the function returns."""
        return thread.run(partial(self._perform, function, self.timeout_s))

    async def call(
        self,
        function: Callable[[Cluster], Awaitable[R]],
        undo: Callable[[Cluster, R], Awaitable[object]] | None = None,
        *,
        around: Around = nullcontext,
    ) -> R:
        """Await `function`, within the timeout.

        If the caller is cancelled, the function keeps running. Once it succeeds, `undo` is called
        with its result. The context manager `around` encloses both the wait for a server and the
        function. Concurrent calls enter it in the order in which they were made.
        """
        call = _Call(partial(self._perform, function, self.timeout_s, around))

        async def undo_when_done() -> None:
            if undo is None:
                return
            call.thread.undoing += 1
            try:
                await call.task
                if call.error is None:
                    await self._perform(lambda cluster: undo(cluster, call.value), None)
            finally:
                call.thread.undoing -= 1

        return await call.result(undo_when_done)

    async def wait(self, function: Callable[[Cluster], Awaitable[R]]) -> R:
        """Await the function without a timeout. It is cancelled with the caller."""
        call = _Call(partial(self._perform, function, None))
        return await call.result(call.cancel)

    async def _connect(self, session: Session, timeout_s: float | None) -> bool:
        """Wait for a server. Return False once there has been none for `timeout_s`."""
        if not session.is_started:
            with anyio.move_on_after(0 if timeout_s and session is self._slow_start else None):
                await session.start()
            if not session.is_started:
                return False
        cluster = session.cluster
        if cluster.state is ConnectionState.CONNECTED:
            return True
        left_s = None if timeout_s is None else timeout_s - cluster.client.unserved_s()
        with anyio.move_on_after(left_s):
            await cluster.client.wait_ready()
            return True
        return False

    async def _perform(
        self,
        function: Callable[[Cluster], Awaitable[R]],
        timeout_s: float | None,
        around: Around = nullcontext,
    ) -> R:
        session, has_begun = self.blocking.session(), False
        with anyio.move_on_after(timeout_s):
            async with around(session.cluster):
                if has_begun := await self._connect(session, timeout_s):
                    return await function(session.cluster)
                raise _timed_out(session, timeout_s, has_begun=False)
        if not session.is_started:
            self._slow_start = session
        raise _timed_out(session, timeout_s, has_begun=has_begun)


def _timed_out(session: Session, timeout_s: float | None, *, has_begun: bool) -> Exception:
    cluster = session.cluster
    is_connected = cluster.state is ConnectionState.CONNECTED
    what = "complete a call" if has_begun or is_connected else "reach a server"
    text = f"{cluster!r} did not {what} within timeout={timeout_s}"
    if session.is_started and not is_connected:
        text += f" ({cluster.client.describe_connection()})"
    advice = "Run `folkmoot status`, or raise the timeout"
    if has_begun:
        return OutcomeUnknown(f"{text}; it may have been applied. {advice}")
    # Applications handle an outage by catching OutcomeUnknown, whether or not the call was sent.
    kind = OutcomeUnknown if session.is_started else OperationTimeout
    return kind(f"{text}; nothing was sent. {advice}")


class _Call(Generic[R]):
    """A task in the loop of `folkmoot.sync` that another loop waits for."""

    task: asyncio.Task[None]
    value: R

    def __init__(self, function: Callable[[], Awaitable[R]]) -> None:
        self.error: Exception | None = None
        self._function = function
        self._ended = asyncio.get_running_loop().create_future()
        process = thread.this_process()
        self.thread = process.thread or process.start()

    async def result(self, if_cancelled: Callable[[], Awaitable[None]]) -> R:
        self.thread.post(self._start)
        try:
            await self._ended
        except asyncio.CancelledError:
            thread.run_later(if_cancelled)
            raise
        if self.error is not None:
            raise self.error
        return self.value

    async def cancel(self) -> None:
        self.task.cancel()

    def _start(self) -> None:
        self.task = self.thread.start_cleanup(self._run)

    async def _run(self) -> None:
        try:
            self.value = await self._function()
        except asyncio.CancelledError:
            self.error = ClosedError("the call was cancelled, because the program is exiting")
            raise
        except Exception as error:  # noqa: BLE001 - raised in the caller
            self.error = error
        finally:
            wake([self._ended])


def wake(futures: list[asyncio.Future[Any]]) -> None:
    """Complete futures from any thread, waking each of their loops once."""
    by_loop: dict[asyncio.AbstractEventLoop, list[asyncio.Future[Any]]] = {}
    for future in futures:
        by_loop.setdefault(future.get_loop(), []).append(future)
    for loop, waiting in by_loop.items():
        with suppress(RuntimeError):  # the loop is closed
            loop.call_soon_threadsafe(_complete, waiting)


def _complete(futures: list[asyncio.Future[Any]]) -> None:
    for future in futures:
        if not future.done():
            future.set_result(None)
