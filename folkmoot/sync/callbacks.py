"""Callbacks for threads. Each runs in its own daemon thread, or greenlet under gevent."""

from __future__ import annotations

import inspect
from collections.abc import Callable
from contextlib import suppress
from typing import Any, ParamSpec, Protocol, Self, TypeVar

from folkmoot.core.diagnostics.usage_hints import instead
from folkmoot.core.errors import UsageError
from folkmoot.primitives.watching.callbacks import CLOSED, Stream, check_callback, next_item
from folkmoot.primitives.watching.watch import Asking
from folkmoot.sync import thread
from folkmoot.sync.lost import Lost
from folkmoot.sync.proxy import Reader

P = ParamSpec("P")
T = TypeVar("T")


def _async_error(function: object) -> UsageError:
    return UsageError(f"callback {function!r} is async: folkmoot.sync needs a regular function")


@instead({"async with": "with resource.on_change(function):"})
class Callback:
    """A registered callback, returned by `on_change()` and `on_message()`.

    It runs in its own daemon thread until it or the cluster is closed. Leaving a `with` block
    closes it and waits for a running call. A forked child does not inherit it.
    """

    def __init__(self, reader: Reader[Any, T], function: Callable[[T], object]) -> None:
        check_callback(function)
        if inspect.iscoroutinefunction(function):
            raise _async_error(function)
        self.error: Exception | None = None
        """The error that ended the subscription, such as `ResourceDeleted`."""
        self._cluster = reader._cluster  # noqa: SLF001 - it takes over the reader
        self._stream: Stream[Any] = reader._async  # noqa: SLF001
        self._function: Callable[[Any], object] = function
        self._process = thread.this_process()
        self._is_closed = False
        self._reading = Asking()
        self._finished = Lost()
        try:
            self._cluster.run(self._stream.__aenter__)
            self._client = self._cluster.session().cluster.client
            self._process.host.starter(self._run, "folkmoot.sync callback")()
        except BaseException:
            self.close()
            raise

    @property
    def is_closed(self) -> bool:
        """Whether the function will not be called again in this process."""
        return self._is_closed or self._process is not thread.this_process()

    def close(self) -> None:
        """Unsubscribe without waiting. A running call finishes, and may call this. Idempotent."""
        if not self.is_closed:
            self._is_closed = True
            thread.run_later(self._close)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, kind: object, error: BaseException | None, trace: object) -> None:
        self.close()
        is_interrupted = error is not None and not isinstance(error, Exception)
        if self._process is thread.this_process() and not is_interrupted:
            self._finished.wait()

    async def _close(self) -> None:
        self._stream.close()
        self._reading.close()

    async def _next(self) -> object:
        with self._reading.until_closed():
            return await next_item(self._stream, self._client)
        raise StopAsyncIteration

    def _run(self) -> None:
        try:
            with suppress(*CLOSED):
                while not self.is_closed:
                    self._call(self._cluster.run(self._next))
        except Exception as error:  # noqa: BLE001 - there is no caller to raise it to
            self.error = error
            self._client.log_error(repr(self), error)
        finally:
            self.close()
            self._finished.set()

    def _call(self, item: object) -> None:
        try:
            if not self._is_closed and inspect.iscoroutine(result := self._function(item)):
                result.close()
                self._client.log_error(repr(self), _async_error(self._function))
        except Exception as error:  # noqa: BLE001 - the application's code
            self._client.log_error(repr(self), error)

    def __repr__(self) -> str:
        return f"<callback {self._function!r} on {self._stream!r}>"


class _HasWatch(Protocol[P, T]):
    def watch(self, *args: P.args, **kwargs: P.kwargs) -> Reader[Any, T]: ...


class Watchable:
    """Adds `on_change()` to a proxy that has a `watch()` method."""

    def on_change(
        self: _HasWatch[P, T], function: Callable[[T], object], *args: P.args, **options: P.kwargs
    ) -> Callback:
        """Call a function with each event of `watch()`, including `Resync`, one at a time.

        Args:
            function: A regular function. If it raises, the error is logged and it stays subscribed.
            *args: The arguments of `watch()`.
            **options: The options of `watch()`, such as `initial`.

        Returns:
            A handle that is already subscribed. Close it, or use it in a `with` block.
        """
        return Callback(self.watch(*args, **options), function)
