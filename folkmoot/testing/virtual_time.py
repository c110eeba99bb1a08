"""An asyncio event loop whose time jumps: nobody waits, and a day of sleeping takes a moment.

While anything can run, its clock stands still. When all wait, it moves on to the next timer. Code
in threads (`asyncio.to_thread`, `anyio.to_thread`) is waited for in real time.

A HOST is what tests call a process or a machine: every task that is started in it, and what these
start, stands still together, as a process does that the system has stopped, or a laptop that is
closed. What should have happened meanwhile happens afterwards, in order, with a later time on the
clock.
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

from folkmoot.system.interrupts import available_signals, signal_thread

T = TypeVar("T")
Args = TypeVarTuple("Args")

_HOST: ContextVar[Host | None] = ContextVar("folkmoot_host", default=None)
_STALLED_S = 2.0
"""Real time that is waited for a thread to wake a loop in which nothing else can happen."""
_COLLECT_S = 10.0
"""Garbage is collected each time that so much virtual time has passed."""
_TURN_S = 1e-5
"""Time that a turn of the loop takes: so a task that looks again and again sees it pass."""
_PATIENCE_S = 0.5
"""Threads that work for so long in real time, while nothing happens, do not keep time any more."""
_THREADS_S = 0.001
"""Real time that is waited at once for code in threads."""
ENDS_WITHIN_S = 60.0
"""Virtual time that tasks have to end, once they are cancelled."""
_REPEAT_S = 1.0
"""Real time after which a signal is sent again that has not ended the run."""


def run(function: Callable[[], Coroutine[Any, Any, T]]) -> T:
    """Run it as `asyncio.run` does, in virtual time.

    Garbage is collected at the same moments in each run: what is closed when nobody has it any more
    would else make a difference.

    What the handler of a signal raises (Ctrl-C, pytest-timeout) cancels the function, and is raised
    here.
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
            finally:  # the runner cancels what is left, and would wait for it for ever
                loop.ends_at = loop.time() + ENDS_WITHIN_S
    finally:
        gc.unfreeze()
        if was_enabled:
            gc.enable()


class _Interruption:
    """Takes what the handlers of signals raise, and raises it when the run has ended.

    Raised where it comes, it would hit any line of a server, a client or the event loop. These take
    it for the failure of a callback or a machine and go on, or lose a step that others wait for. So

    1. the run's task is cancelled, between two steps;
    2. if the run goes on, the signal is sent again and raises where it comes: a step does not end;
    3. the third time, the loop is given up with all that is in it.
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
        """Raise what a handler has raised, if one has."""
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
            self._loop.call_soon_threadsafe(self.task.cancel, context=Context())  # of no host

    def _stop_repeating(self) -> None:
        if self._timer is not None:
            self._timer.cancel()


class Host:
    """Tasks and callbacks that stand still together."""

    def __init__(self, name: str) -> None:
        self.name = name
        self.is_paused = False
        self._is_ending = False
        self._held: list[_Step] = []
        self._steps_left = 0
        self._then: Callable[[], object] = lambda: None
        self._counts: Callable[[], bool] = lambda: True

    def enter(self, context: Context) -> Context:
        """Make whatever is run in this context a part of it."""
        context.run(_HOST.set, self)
        return context

    def pause(self) -> None:
        """Stand still from now on."""
        self.is_paused = not self._is_ending

    def let_end(self) -> None:
        """Go on, and never stand still again."""
        self._is_ending = True
        self.resume()

    def resume(self, arrive: Callable[[], object] = lambda: None) -> None:
        """Go on: with what was about to happen, then with what `arrive()` brings, then with the
        timers that have run out. An event loop comes to them in this order as well.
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
        """Call `function()` before that step of a task, counting those where `counts()` is true."""
        self._steps_left, self._then, self._counts = steps, function, counts

    def admit(self, step: _Step) -> bool:
        """Whether a step may be done now; else it is kept until `resume`."""
        if self._steps_left and step.is_task and self._counts():
            self._steps_left -= 1
            if not self._steps_left:
                self._then()
        if self.is_paused:
            self._held.append(step)
        return not self.is_paused


class _Step:
    """One callback of a host."""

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
        """Whether a task goes on in it, rather than a timer or a callback."""
        return isinstance(getattr(self._callback, "__self__", None), asyncio.Task)

    def run(self) -> None:
        """Call it, or hold it back."""
        if self._host.admit(self):
            self._callback(*self._args)

    def put_off(self) -> None:
        """Let it run in the next turn, unless it was cancelled meanwhile."""
        if not self.handle.cancelled():
            self._loop.call_soon(self._callback, *self._args, context=self._context)


class VirtualLoop(asyncio.SelectorEventLoop):
    """The event loop (see the module). `time()` begins at 0."""

    def __init__(self) -> None:
        self._now_s = 0.0
        self._collect_at = _COLLECT_S
        self._jobs: set[object] = set()
        self.limiter: anyio.CapacityLimiter | None = None
        """What counts the threads of anyio, which tells so only inside of a task."""
        self.interruption = _Interruption(self)
        self.ends_at = math.inf
        """When the tasks that are left are waited for no longer."""
        super().__init__(_Selector(self))

    def time(self) -> float:
        """Return the seconds that have passed in it."""
        return self._now_s

    def jump(self, seconds: float) -> None:
        """Let time pass."""
        self._now_s += seconds
        if self._now_s >= self._collect_at:
            gc.collect()
            self._collect_at = self._now_s + _COLLECT_S

    def waits_for_threads(self) -> bool:
        """Whether a thread works for a task of this loop."""
        return bool(self._jobs or (self.limiter and self.limiter.borrowed_tokens))

    def call_soon(
        self, callback: Callable[[*Args], object], *args: *Args, context: Context | None = None
    ) -> asyncio.Handle:
        """Call it in the next turn (see asyncio), if its host does not stand still then."""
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
        """Call it at that time (see asyncio), if its host does not stand still then."""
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
        """Run it in a thread (see asyncio); time stands still until it has ended."""
        future = super().run_in_executor(executor, func, *args)
        self._jobs.add(future)
        future.add_done_callback(self._jobs.discard)
        return future

    async def shutdown_default_executor(self, timeout: float | None = None) -> None:
        """End the threads (see asyncio), in real time."""
        self._jobs.add(self)
        try:
            await super().shutdown_default_executor()
        finally:
            self._jobs.discard(self)


class _Selector(selectors.DefaultSelector):
    """Looks at sockets as ever, and lets time jump instead of waiting."""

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
            self._waiting_since_s = None  # a thread has woken the loop
        if found or (timeout is not None and timeout <= 0):
            self._loop.jump(_TURN_S)
            return found
        if self._loop.waits_for_threads():
            now_s = time.monotonic()
            since_s = self._waiting_since_s = self._waiting_since_s or now_s
            found = super().select(_THREADS_S)
            if found or timeout is None or now_s - since_s < _PATIENCE_S:
                return found
            # A thread may wait for something in this loop, which waits for a timer.
        else:
            self._waiting_since_s = None
        if timeout is None:
            found = super().select(_STALLED_S)
            if not found:
                raise RuntimeError("every task waits for another one: nothing will ever happen")
            return found
        self._loop.jump(timeout)
        return found
