"""Callbacks for threads. Each runs in its own daemon thread, or greenlet under gevent."""

from __future__ import annotations

import inspect
import os
from collections.abc import Callable
from functools import partial
from typing import Any, ParamSpec, Protocol, Self, TypeVar, overload

from folkmoot.core.client.background import CLOSED
from folkmoot.core.client.deadline import Deadline
from folkmoot.core.client.driver import SessionDriver
from folkmoot.core.diagnostics import loggers
from folkmoot.core.diagnostics.usage_hints import instead
from folkmoot.core.errors import UsageError
from folkmoot.core.types import Duration
from folkmoot.primitives.watching.callbacks import (
    Calls,
    check_callback,
    next_item,
    opening_of,
    subscribe,
    take_timeout,
)
from folkmoot.primitives.watching.watch import Asking
from folkmoot.sync import background, thread
from folkmoot.sync.lost import Lost
from folkmoot.sync.proxy import Reader
from folkmoot.sync.workers import inheritance

P = ParamSpec("P")
T = TypeVar("T")

logger = loggers.client

_NOT_INHERITED = (
    "%r was registered before a fork, and does not run in the child, process %d: call "
    "restart_after_fork() on its handle, or restart_after_fork(False) if that is intended"
)
_DEFERRED = (
    "%r restarts only when process %d first uses a cluster, because gevent has yet to patch it: "
    "call gevent.monkey.patch_all() at the top of the application to restart it at once"
)


def _async_error(function: object) -> UsageError:
    return UsageError(f"callback {function!r} is async: folkmoot.sync needs a regular function")


class _Run:
    """A callback's subscription and thread in one process."""

    def __init__(self, stream: Any = None) -> None:
        self.process = thread.this_process()
        self.stream = stream
        self.is_closed = False
        self.calls = Calls()
        self.finished = Lost()
        self._reading = Asking()

    @property
    def is_here(self) -> bool:
        return self.process is thread.this_process()

    def close(self) -> None:
        was_closed, self.is_closed = self.is_closed, True
        if self.is_here and not was_closed:
            thread.run_later(self._close)

    async def _close(self) -> None:
        if self.stream is not None:
            self.stream.close()
        self._reading.close()

    async def subscribe(self, client: SessionDriver[Any], timeout: Duration | None) -> None:
        if not self.is_closed:
            await subscribe(self.stream, client, Deadline(timeout))

    async def next(self, client: SessionDriver[Any]) -> object:
        with self._reading.until_closed():
            return await next_item(self.stream, client)
        raise StopAsyncIteration


@instead({"async with": "with resource.on_change(function):"})
class Callback:
    """A registered callback, returned by `on_change()` and `on_message()`.

    It runs in its own daemon thread until it or the cluster is closed. Leaving a `with` block
    closes it and waits for a running call, unless that call is the one that leaves it. It does not
    run in a forked child without `restart_after_fork()`.
    """

    def __init__(
        self,
        reader: Reader[Any, T],
        function: Callable[[T], object],
        timeout: Duration | None = None,
    ) -> None:
        check_callback(function)
        if inspect.iscoroutinefunction(function):
            raise _async_error(function)
        self.error: Exception | None = None
        """The error that ended the subscription, such as `ResourceDeleted`."""
        self._reader = reader
        self._cluster = reader._cluster  # noqa: SLF001 - it takes over the reader
        self._function: Callable[[Any], object] = function
        self._restarts: bool | None = None
        self._timeout = timeout
        self._open(reader._async)  # noqa: SLF001
        background.announce(self)

    def _open(self, stream: object) -> None:
        self._run = run = _Run(stream)
        try:
            self._cluster.run(partial(run.subscribe, self._client, self._timeout))
            self._revision: int = getattr(run.stream, "revision", 0)
            """The function has handled everything up to here."""
            inheritance.watch_forks()
            inheritance.RUNNING[self] = None
            self._start(run)
        except BaseException:
            self.close()
            run.finished.set()
            raise

    @property
    def _client(self) -> SessionDriver[Any]:
        return self._cluster.session().cluster.client

    @property
    def is_closed(self) -> bool:
        """Whether the function will not be called again in this process."""
        return self._run.is_closed or not (self._run.is_here or self._restarts)

    def restart_after_fork(self, enabled: bool = True) -> Self:
        """Also run this callback in each forked child, such as a worker of `gunicorn --preload`.

        In the child, a watch starts with a `Resync` that holds the current state. A topic continues
        after the last message that the parent had handled. The parent's callback keeps running.

        The restart, or the warning about a callback that is not restarted, waits for the child's
        first call to a cluster under uWSGI, which does not run Python's fork hooks by default. So
        does the restart in gunicorn's gevent workers, unless the application calls
        `gevent.monkey.patch_all()` before the fork.

        Args:
            enabled: `False` keeps the callback in this process, without a warning in the children.

        Returns:
            This handle. In a child, it controls that child's callback.
        """
        self._restarts = bool(enabled)
        if enabled and not self._run.is_closed:
            inheritance.watch_forks(run_last=True)
            inheritance.RUNNING[self] = None
            self._after_fork(can_start=True)  # if this is already a child
        return self

    def close(self) -> None:
        """Unsubscribe without waiting. A running call finishes, and may call this. Idempotent."""
        inheritance.RUNNING.pop(self, None)
        self._run.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, kind: object, error: BaseException | None, trace: object) -> None:
        self.close()
        run = self._run
        if run.is_here and (error is None or isinstance(error, Exception)):
            with run.calls.waiting() as can_wait:
                if can_wait:
                    run.finished.wait()

    def _after_fork(self, *, can_start: bool) -> None:
        if self._run.is_here:
            return
        if not self._restarts:
            inheritance.RUNNING.pop(self, None)
            if self._restarts is None:
                self._warn(_NOT_INHERITED)
        elif can_start:
            self._run = _Run()
            self._start(self._run)
        else:
            self._warn(_DEFERRED)

    def _suspend(self) -> tuple[Lost | None, Callable[[], None]]:
        was_closed = self.is_closed
        self.close()

        def restore() -> None:
            if not was_closed:
                self.error = None
                self._open(self._cluster.make(self._reader._make))

        return self._run.finished, restore

    def _warn(self, text: str) -> None:
        logger.warning(text, self, os.getpid(), extra={"folkmoot_event": "fork"})

    def _start(self, run: _Run) -> None:
        background.start_thread(partial(self._deliver, run), "folkmoot.sync callback")

    def _resubscribe(self, run: _Run) -> None:
        """Continue in a forked child, where no caller could handle a temporary error."""
        if background.start_cluster(self._cluster, self, lambda: run.is_closed):
            run.stream = self._reader._continuation(self._revision)  # noqa: SLF001
            opening_of(run.stream, self._client).is_established = True
            self._cluster.run(partial(run.subscribe, self._client, None))

    def _deliver(self, run: _Run) -> None:
        run.calls.begin()
        try:
            if run.stream is None:
                self._resubscribe(run)
            client = self._client
            while run.is_here and not run.is_closed:
                self._call(run, self._cluster.run(partial(run.next, client)))
        except BaseException as error:
            if run.is_here:
                self.error = background.report_thread_end(self._cluster, self, error)
            if not isinstance(error, Exception):
                raise
        finally:
            if run.is_here:  # or the function has forked, and this is the child
                self.close()
                run.finished.set()

    def _call(self, run: _Run, item: object) -> None:
        try:
            if not run.is_closed and inspect.iscoroutine(result := self._function(item)):
                result.close()
                self._log(_async_error(self._function))
        except Exception as error:
            if isinstance(error, CLOSED) and background.has_ended(self._cluster):
                raise  # the end of the cluster has stopped the function
            self._log(error)
        self._revision = getattr(run.stream, "revision", 0)

    def _log(self, error: Exception) -> None:
        logger.error("%r has failed: %r", self, error, exc_info=error)

    def __repr__(self) -> str:
        return f"<callback {self._function!r} on {self._reader!r}>"


class _HasWatch(Protocol[P, T]):
    def watch(self, *args: P.args, **kwargs: P.kwargs) -> Reader[Any, T]: ...


class Watchable:
    """Adds `on_change()` to a proxy that has a `watch()` method."""

    @overload
    def on_change(
        self: _HasWatch[P, T], function: Callable[[T], object], *args: P.args, **options: P.kwargs
    ) -> Callback: ...
    @overload
    def on_change(
        self: _HasWatch[..., T],
        function: Callable[[T], object],
        *args: Any,
        timeout: Duration | None,
        **options: Any,
    ) -> Callback: ...
    def on_change(
        self: _HasWatch[..., T], function: Callable[[T], object], *args: Any, **options: Any
    ) -> Callback:
        """Call a function with each event of `watch()`, including `Resync`, one at a time.

        Args:
            function: A regular function. If it raises, the error is logged and it stays subscribed.
            *args: The arguments of `watch()`.
            **options: The options of `watch()`, such as `initial` and `follow`, and `timeout`,
                the seconds allowed for subscribing.

        Returns:
            A handle that is already subscribed. Close it, or use it in a `with` block.
        """
        timeout = take_timeout(self.watch, options)
        return Callback(self.watch(*args, **options), function, timeout)
