"""An asyncio event loop with virtual time, in which sleeping takes no real time.

While callbacks are ready, the clock advances only by a tiny step per iteration. When every task is
waiting, it jumps to the next timer. Code in threads (`asyncio.to_thread`, `anyio.to_thread`) is
awaited in real time, but holds back the next timer for at most `_PATIENCE_S`.

A `Host` represents one simulated process. Pausing it freezes all tasks that were started in it, and
their descendants, as SIGSTOP would. When it resumes, its postponed callbacks run and see the later
time.
"""

from __future__ import annotations

import asyncio
import gc
import math
import selectors
import signal
import threading
import time
from collections.abc import Callable, Coroutine
from concurrent.futures import Executor
from contextvars import Context, ContextVar, copy_context
from types import FrameType
from typing import Any, TypeVar, TypeVarTuple

import anyio.to_thread

from folkmoot.runtime.system.interrupts import available_signals, signal_thread

T = TypeVar("T")
Args = TypeVarTuple("Args")

_HOST: ContextVar[Host | None] = ContextVar("folkmoot_host", default=None)
_STALLED_S = 2.0
"""How long, in real time, a loop without timers waits for I/O before it reports a deadlock."""
_COLLECT_S = 10.0
"""The interval between garbage collections, in virtual time."""
_ITERATION_S = 1e-5
"""The virtual time that one loop iteration takes, so that a busy-polling task sees time pass."""
_PATIENCE_S = 0.5
"""How long, in real time, busy threads can keep the virtual clock from jumping to a timer."""
_THREAD_POLL_S = 0.001
"""The polling interval, in real time, while the loop waits for threads."""
ENDS_WITHIN_S = 60.0
"""The virtual time that cancelled tasks are given to end."""
_REPEAT_S = 1.0
"""The real time after which an interrupting signal is sent again if the run has not ended."""


def run(function: Callable[[], Coroutine[Any, Any, T]]) -> T:
    """Run an async function like `asyncio.run`, but in virtual time.

    Garbage is collected at fixed virtual times, because finalizers close resources and would
    otherwise make runs differ.

    If a signal handler raises, as for Ctrl-C or pytest-timeout, the function is cancelled and this
    call raises that exception.
    """

    async def main() -> T:
        interruption.task = asyncio.current_task()
        interruption.check()
        loop.limiter = anyio.to_thread.current_default_thread_limiter()
        return await function()

    loop = VirtualLoop()
    interruption = loop.interruption
    was_enabled = gc.isenabled()
    gc.collect()
    gc.freeze()
    gc.disable()
    try:
        with interruption, asyncio.Runner(loop_factory=lambda: loop) as runner:
            try:
                return runner.run(main())
            finally:  # limit the runner's wait for the remaining tasks that it cancels
                loop.ends_at = loop.time() + ENDS_WITHIN_S
    finally:
        gc.unfreeze()
        if was_enabled:
            gc.enable()


class _Interruption:
    """Catches an exception from a signal handler, and raises it after the run has ended.

    If raised immediately, the exception could interrupt any line of a server, a client or the event
    loop. That code might mistake it for the failure of a callback or machine and continue, or lose
    a step that other tasks wait for. The interruption therefore escalates:

    1. The main task is cancelled, between two callbacks.
    2. If the run continues, the signal is sent again and raises immediately, which interrupts a
       callback that never returns.
    3. On the third signal, the event loop is abandoned with all its tasks.
    """

    def __init__(self, loop: VirtualLoop) -> None:
        self.task: asyncio.Task[Any] | None = None
        self.count = 0
        self._loop = loop
        self._error: BaseException | None = None
        self._handlers: dict[int, Callable[[int, FrameType | None], object]] = {}
        self._timer: threading.Timer | None = None

    def __enter__(self) -> None:
        if threading.current_thread() is threading.main_thread():
            for number in available_signals("SIGINT", "SIGALRM"):
                if callable(handler := signal.getsignal(number)):
                    self._handlers[number] = handler
                    signal.signal(number, self._take)

    def __exit__(self, *error: object) -> None:
        self._stop_repeating()
        for number, handler in self._handlers.items():
            signal.signal(number, handler)
        self.check()

    def check(self) -> None:
        """Raise the exception that a signal handler raised, if there is one."""
        if self._error is not None:
            raise self._error

    def _take(self, number: int, frame: FrameType | None) -> None:
        if self._error is None:
            try:
                self._handlers[number](number, frame)
            except BaseException as error:  # noqa: BLE001 - raised when the run has ended
                self._error = error
            else:
                return
        self.count += 1
        self._stop_repeating()
        if self._loop.is_closed():
            return
        self._timer = threading.Timer(_REPEAT_S, signal_thread, (threading.get_ident(), number))
        self._timer.start()
        if self.count > 1:
            self.check()
        if self.task is not None:
            # An empty context belongs to no simulated process, so pausing a process cannot postpone
            # the cancellation.
            self._loop.call_soon_threadsafe(self.task.cancel, context=Context())

    def _stop_repeating(self) -> None:
        if self._timer is not None:
            self._timer.cancel()


class Host:
    """The tasks and callbacks of one simulated process, which are paused and resumed together."""

    def __init__(self, name: str) -> None:
        self.name = name
        self.is_paused = False
        self._is_ending = False
        self._held: list[_Step] = []
        self._steps_left = 0
        self._then: Callable[[], object] = lambda: None
        self._counts: Callable[[], bool] = lambda: True

    def enter(self, context: Context) -> Context:
        """Assign everything that runs in `context` to this host, and return the context."""
        context.run(_HOST.set, self)
        return context

    def pause(self) -> None:
        """Postpone this host's callbacks until `resume`. Does nothing after `let_end`."""
        self.is_paused = not self._is_ending

    def let_end(self) -> None:
        """Resume the host and ignore further pauses, so that its tasks can end."""
        self._is_ending = True
        self.resume()

    def resume(self, arrive: Callable[[], object] = lambda: None) -> None:
        """Resume the host and schedule its postponed work, in the order of a real event loop.

        Ready callbacks come first, then the I/O that `arrive()` delivers, then expired timers.
        """
        self.is_paused = False
        held, self._held = self._held, []
        for step in held:
            if not step.is_timer:
                step.put_off()
        arrive()
        for step in held:
            if step.is_timer:
                step.put_off()

    def after(self, steps: int, function: Callable[[], object], counts: Callable[[], bool]) -> None:
        """Call `function()` just before this host's tasks take their `steps`-th step from now.

        A step is counted only if `counts()` is true. A `steps` of 0 cancels the call.
        """
        self._steps_left, self._then, self._counts = steps, function, counts

    def admit(self, step: _Step) -> bool:
        """Return whether a callback may run now. If the host is paused, keep it for `resume`."""
        if self._steps_left and step.is_task and self._counts():
            self._steps_left -= 1
            if not self._steps_left:
                self._then()
        if self.is_paused:
            self._held.append(step)
        return not self.is_paused


class _Step:
    """A scheduled callback that belongs to a `Host`, and is postponed while that is paused."""

    __slots__ = ("_args", "_callback", "_context", "_host", "_loop", "handle", "is_timer")

    def __init__(
        self,
        loop: VirtualLoop,
        host: Host,
        callback: Callable[..., object],
        args: tuple[Any, ...],
        context: Context,
        *,
        is_timer: bool,
    ) -> None:
        self.handle: asyncio.Handle
        self.is_timer = is_timer
        self._loop = loop
        self._host = host
        self._callback = callback
        self._args = args
        self._context = context

    @property
    def is_task(self) -> bool:
        """Whether the callback resumes a task."""
        return isinstance(getattr(self._callback, "__self__", None), asyncio.Task)

    def run(self) -> None:
        """Run the callback, or postpone it if its host is paused."""
        if self._host.admit(self):
            self._callback(*self._args)

    def put_off(self) -> None:
        """Schedule a postponed callback for the next iteration, unless it has been cancelled."""
        if not self.handle.cancelled():
            self._loop.call_soon(self._callback, *self._args, context=self._context)


class VirtualLoop(asyncio.SelectorEventLoop):
    """An event loop whose clock starts at 0 and jumps to the next timer when it is idle."""

    def __init__(self) -> None:
        self._now_s = 0.0
        self._collect_at = _COLLECT_S
        self._jobs: set[object] = set()
        self.limiter: anyio.CapacityLimiter | None = None
        """anyio's thread limiter, saved here because it can be looked up only inside a task."""
        self.interruption = _Interruption(self)
        self.ends_at = math.inf
        """The virtual time at which the loop stops waiting for cancelled tasks, and raises."""
        super().__init__(_Selector(self))

    def time(self) -> float:
        """Return the virtual time, in seconds since the loop was created."""
        return self._now_s

    def jump(self, seconds: float) -> None:
        """Advance the virtual clock, and collect garbage if that is due."""
        self._now_s += seconds
        if self._now_s >= self._collect_at:
            gc.collect()
            self._collect_at = self._now_s + _COLLECT_S

    def waits_for_threads(self) -> bool:
        """Return whether a worker thread is running a call for this loop."""
        return bool(self._jobs or (self.limiter and self.limiter.borrowed_tokens))

    def call_soon(
        self, callback: Callable[[*Args], object], *args: *Args, context: Context | None = None
    ) -> asyncio.Handle:
        """Schedule a callback, which is postponed while its simulated process is paused."""
        if context is None:
            context = copy_context()
        host = context.get(_HOST)
        if host is None:
            return super().call_soon(callback, *args, context=context)
        step = _Step(self, host, callback, args, context, is_timer=False)
        step.handle = super().call_soon(step.run, context=context)
        return step.handle

    def call_at(
        self,
        when: float,
        callback: Callable[[*Args], object],
        *args: *Args,
        context: Context | None = None,
    ) -> asyncio.TimerHandle:
        """Schedule a timer, which is postponed while its simulated process is paused."""
        if context is None:
            context = copy_context()
        host = context.get(_HOST)
        if host is None:
            return super().call_at(when, callback, *args, context=context)
        step = _Step(self, host, callback, args, context, is_timer=True)
        handle = super().call_at(when, step.run, context=context)
        step.handle = handle
        return handle

    def run_in_executor(
        self, executor: Executor | None, func: Callable[[*Args], T], *args: *Args
    ) -> asyncio.Future[T]:
        """Run a function in a thread. The virtual clock waits for it, for up to `_PATIENCE_S`."""
        future = super().run_in_executor(executor, func, *args)
        self._jobs.add(future)
        future.add_done_callback(self._jobs.discard)
        return future

    async def shutdown_default_executor(self, timeout: float | None = None) -> None:
        """Shut down the default executor, and wait for its threads in real time."""
        self._jobs.add(self)
        try:
            await super().shutdown_default_executor()
        finally:
            self._jobs.discard(self)


class _Selector(selectors.DefaultSelector):
    """A selector that polls real sockets, but advances the virtual clock instead of blocking."""

    def __init__(self, loop: VirtualLoop) -> None:
        super().__init__()
        self._loop = loop
        self._waiting_since_s: float | None = None

    def select(self, timeout: float | None = None) -> list[tuple[selectors.SelectorKey, int]]:
        if self._loop.interruption.count > 2:
            self._loop.interruption.check()
        if self._loop.time() > self._loop.ends_at:
            raise RuntimeError(f"tasks go on though they were cancelled {ENDS_WITHIN_S:g} s ago")
        found = super().select(0)
        if found:
            # A thread or socket has woken the loop, so restart the time limit for busy threads.
            self._waiting_since_s = None
        if found or (timeout is not None and timeout <= 0):
            self._loop.jump(_ITERATION_S)
            return found
        if self._loop.waits_for_threads():
            now_s = time.monotonic()
            since_s = self._waiting_since_s = self._waiting_since_s or now_s
            found = super().select(_THREAD_POLL_S)
            if found or timeout is None or now_s - since_s < _PATIENCE_S:
                return found
            # The thread may be waiting for a task that is waiting for a timer, so let time advance.
        else:
            self._waiting_since_s = None
        if timeout is None:
            found = super().select(_STALLED_S)
            if not found:
                raise RuntimeError("every task waits for another one: nothing will ever happen")
            return found
        self._loop.jump(timeout)
        return found
