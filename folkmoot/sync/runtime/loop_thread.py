"""The event loop that all clusters of `folkmoot.sync` share, and the thread that runs it."""

from __future__ import annotations

import asyncio
import errno
import os
import selectors
import sys
import threading
from collections import deque
from collections.abc import Awaitable, Callable
from contextlib import suppress
from importlib import import_module
from queue import Empty

from folkmoot.core.errors import ClosedError, FolkmootError
from folkmoot.runtime import loggers, native, real_time
from folkmoot.runtime.system.event_loop import waker
from folkmoot.sync.direct.lender import Lender
from folkmoot.sync.runtime.host import Host
from folkmoot.sync.runtime.log_thread import forward_logs

STOP_WITHIN_S = 2.0
"""How long `stop` waits for the thread."""
PAUSE_MAX_S = 2.0
"""The longest that a fork waits for the event loop to pause, and that the loop stays paused."""


async def _quietly(function: Callable[[], Awaitable[object]]) -> None:
    with suppress(FolkmootError):  # whatever a failed cleanup leaves behind ends with the session
        await function()


def ended_error() -> ClosedError:
    """Return the error for a call that the event loop can no longer run."""
    return ClosedError("the event loop of folkmoot.sync has ended with the program")


class _Loop(asyncio.SelectorEventLoop):
    """An event loop that reports itself as closed in a forked child, so the child never closes it.

    Closing it there, as the child's interpreter would at exit, would remove the parent's sockets
    from the selector that both processes share.
    """

    # Use the real clock, so that a test that freezes time does not stop heartbeats and timeouts.
    time = staticmethod(real_time.monotonic)

    def __init__(self, selector: selectors.BaseSelector) -> None:
        self._process = os.getpid()
        super().__init__(selector)

    def is_closed(self) -> bool:
        return os.getpid() != self._process or super().is_closed()

    async def shutdown_default_executor(self, timeout: float | None = None) -> None:
        """Leave the executor to `close()`, which does not wait for it.

        The loop ends at exit, when Python itself joins the executor's threads. Waiting for them
        here would need a new thread, which Python 3.12.0 to 3.12.2 cannot start at exit.
        """


class LoopThread:
    """The event loop, and the thread that runs it until the program ends."""

    def __init__(self, host: Host) -> None:
        self.host = host
        self.loop: asyncio.AbstractEventLoop
        self.is_ending = False
        """Whether the program's exit has begun to stop the threads that Python does not wait
        for.
        """
        self.is_closing = False
        """Whether the sessions are being closed at exit, or the loop has stopped because the
        process closed its file descriptors.
        """
        self.lock_type = threading.Lock
        """The value of `threading.Lock` when the loop started, to detect later monkey-patching."""
        self.posted: deque[Callable[[], object]] = deque()
        """The functions that were passed to `post` and that the loop has not called yet."""
        self.undoing = 0
        """The number of cancelled calls whose effect `integrations/_bridge.py` has yet to undo. The
        program's exit waits a few seconds for this to reach 0.
        """
        self.lender: Lender | None = None
        self._tasks: set[asyncio.Task[None]] = set()
        self._wake: Callable[[], object]
        self._round = 0
        """A counter that increases each time the loop starts to run the functions in `posted`."""
        self._woken_in = -1
        """The value of `_round` when a caller last woke the loop. While the two are equal, a
        wake-up is pending and `post` need not send another.
        """
        self._ident: int | None = None
        self._is_stopped = False
        self._resumed = native.SimpleQueue[None]()
        self._stopping: asyncio.Event
        self._started = native.SimpleQueue[Exception | None]()
        # Forward logs before starting the thread, because asyncio logs when it creates a loop.
        self.logs = forward_logs(host, lambda: self.is_here)
        self._thread = native.new_thread(self._run, "folkmoot.sync")
        try:
            self._thread.start()
            if (failure := self._started.get()) is not None:  # out of descriptors, for example
                raise failure
        except Exception:
            self.logs.close(0)
            raise

    @property
    def is_here(self) -> bool:
        """Whether the current thread is the event loop's thread."""
        return self._ident == native.get_ident()

    def post(self, function: Callable[[], object]) -> None:
        """Call `function()` in the event loop, soon. Raises ClosedError once that has ended."""
        # While the interpreter is finalizing, daemon threads such as the loop's no longer run.
        if self._is_stopped or sys.is_finalizing():
            raise ended_error()
        self.posted.append(function)
        current = self._round
        if self._woken_in != current:
            self._wake()
            # Record the wake-up only after sending it, because a signal handler may raise in
            # between.
            self._woken_in = current

    def start_cleanup(self, function: Callable[[], Awaitable[object]]) -> asyncio.Task[None]:
        """Await `function()` in a new task, ignoring any `FolkmootError`. Call this in the event
        loop.
        """
        task = self.loop.create_task(_quietly(function))
        self._tasks.add(task)  # asyncio keeps only a weak reference
        task.add_done_callback(self._tasks.discard)
        return task

    def pause(self) -> None:
        """Block the event loop between two callbacks until `resume()`, or for `PAUSE_MAX_S`.

        Returns once the loop has paused, or after `PAUSE_MAX_S` if the loop is busy.
        """
        paused = native.closed_lock()
        resumed = self._resumed = native.SimpleQueue()

        def wait_for_resume() -> None:
            paused.release()
            with suppress(Empty):
                resumed.get(timeout=PAUSE_MAX_S)

        with suppress(ClosedError):
            self.post(wait_for_resume)
            paused.acquire(timeout=PAUSE_MAX_S)

    def resume(self) -> None:
        """Let the event loop continue after `pause()`."""
        self._resumed.put(None)

    def stop(self) -> None:
        """Stop the event loop, cancel its tasks and wait briefly for it. Call from another
        thread.
        """
        self.post(self._stopping.set)
        self._is_stopped = True
        self._thread.join(STOP_WITHIN_S)

    def _run(self) -> None:
        self._ident = native.get_ident()
        # Each call runs in a copy of its caller's context, where `anyio.run` may have recorded trio
        # as the current async library. anyio detects the library through sniffio, if that is
        # installed, and sniffio's thread-local setting overrides the context.
        with suppress(ImportError, AttributeError):
            import_module("sniffio").thread_local.name = "asyncio"
        try:
            selector = self.host.new_selector()
            self.loop, self.lender = _Loop(selector), Lender.of(selector)
            with asyncio.Runner(loop_factory=lambda: self.loop) as runner:
                runner.run(self._serve())
        except Exception as error:
            if not hasattr(self, "_wake"):
                self._started.put(error)
            elif isinstance(error, OSError) and error.errno == errno.EBADF:
                # uWSGI closes all descriptors just before it replaces the process.
                self._is_stopped = self.is_closing = True
                loggers.general.warning(
                    "folkmoot.sync has stopped, because the process closed its file descriptors. "
                    "To keep using it, open clusters after that step"
                )
            else:
                raise
        finally:
            self._ident = None  # a later thread may reuse this identifier

    async def _serve(self) -> None:
        self._stopping = asyncio.Event()
        self._wake = waker(self.loop, self._run_posted)
        self._started.put(None)
        await self._stopping.wait()

    def _run_posted(self) -> None:
        self._round += 1
        while self.posted:
            self.posted.popleft()()
