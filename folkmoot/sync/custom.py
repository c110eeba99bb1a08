"""Blocking forms of custom proxy classes: `Board(cluster.resource(BoardMachine, "chess"))`.

The blocking forms of the built-in proxies are generated ahead of time. A custom class is instead
wrapped when it is first used. Its methods run in the event loop, and a result that is a grant,
watch, proxy, async context manager or async iterator is converted to its blocking form.
"""

from __future__ import annotations

import asyncio
import inspect
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator, Mapping
from contextlib import AbstractAsyncContextManager, contextmanager, suppress
from functools import cache, wraps
from typing import Any

from folkmoot.primitives.base import grant_proxy
from folkmoot.primitives.base.proxy import Proxy as AsyncProxy
from folkmoot.primitives.base.proxy_recipe import Recipe, call_recipe, recipe_of
from folkmoot.primitives.grants import guarded_grant
from folkmoot.primitives.watching import callbacks, watch
from folkmoot.sync.callbacks import Watchable
from folkmoot.sync.cluster import ClusterBase, Session
from folkmoot.sync.grants.classes import thread_grant
from folkmoot.sync.grants.context_managers import Entered, Guarded
from folkmoot.sync.grants.obtaining import obtain_all, release_through
from folkmoot.sync.lease import async_argument
from folkmoot.sync.proxy import Proxy
from folkmoot.sync.reader import Watch
from folkmoot.sync.runtime.thread import run_later

_END = object()


class _Custom(Proxy[Any]):
    """The base of the classes that wrap custom proxies."""

    def _create(self, session: Session) -> Any:
        """Call the custom proxy's constructor, in the event loop if the cluster has started."""
        return self._cluster.make(lambda: self._make(session.cluster))

    def __getattr__(self, name: str) -> Any:
        if name.startswith("_"):
            raise AttributeError(name)
        return _for_thread(self._cluster, self._cluster.make(lambda: getattr(self._async, name)))

    def __reduce__(self) -> tuple[Any, ...]:
        return _from_recipe, (self._cluster, type(self._counterpart), self._make)

    def _call(self, name: str, args: tuple[object, ...], options: Mapping[str, object]) -> Any:
        cluster, result = self._cluster, None

        def begin() -> Any:
            named = {key: async_argument(value) for key, value in options.items()}
            return getattr(self._async, name)(*map(async_argument, args), **named)

        async def perform() -> dict[str, Any]:
            nonlocal result
            result = begin()
            if inspect.iscoroutine(result) or asyncio.isfuture(result):
                result = await result
            return {"": result} if isinstance(result, guarded_grant.Grant) else {}

        if grants := obtain_all(cluster, thread_grant, perform):
            return grants[""]
        if isinstance(result, watch.Watch):
            # The factory first returns the watch that was just created. Later calls, as when a
            # callback restarts after a fork, run the proxy's method again for a new watch.
            unused = [result]
            return Watch(cluster, lambda: unused.pop() if unused else begin())
        if isinstance(result, guarded_grant.Guarded):
            # Suppress the async object's "never entered" warning. The blocking wrapper has its own.
            guarded, result.is_told = result, True
            return Guarded(cluster, thread_grant, lambda: guarded, f"{self!r}.{name}()")
        return _for_thread(cluster, result)


def blocking_proxy(
    cluster: ClusterBase, kind: type, args: tuple[object, ...], options: Mapping[str, object]
) -> Proxy[Any]:
    """Return the blocking form of `kind(*args, **options)`, whose arguments are blocking too."""

    def describe(value: object) -> Recipe:
        counterpart = cluster.session().cluster
        return recipe_of(counterpart if value is cluster else async_argument(value), counterpart)

    return _from_recipe(cluster, kind, call_recipe(kind, args, options, describe))


def _from_recipe(cluster: ClusterBase, kind: type, recipe: Recipe) -> Proxy[Any]:
    return _blocking_class(kind)(cluster, recipe)


@cache
def _blocking_class(kind: type) -> type[_Custom]:
    members: dict[str, object] = {"__doc__": kind.__doc__, "__module__": __name__}
    for name in dir(kind):
        member = inspect.getattr_static(kind, name)
        if member is vars(callbacks.Watchable)["on_change"]:
            members[name] = Watchable.on_change
        elif inspect.isfunction(member) and not name.startswith("_"):
            members[name] = _blocking_method(name, member)
    bases = (_Custom, Entered) if issubclass(kind, grant_proxy.Entered) else (_Custom,)
    return type(kind.__name__, bases, members)


def _blocking_method(name: str, function: Callable[..., object]) -> Callable[..., object]:
    @wraps(function, updated=())
    def method(self: _Custom, /, *args: object, **options: object) -> object:
        return self._call(name, args, options)

    def release(self: _Custom, grant: object = None) -> None:
        release_through(self, grant)

    blocking = release if function is grant_proxy.Held.release else method
    blocking.__name__ = name  # transactions and `wait_any` find the async method by this name
    return blocking


def _for_thread(cluster: ClusterBase, value: Any) -> Any:
    if isinstance(value, AsyncProxy):
        return _from_recipe(cluster, type(value), recipe_of(value, cluster.session().cluster))
    if isinstance(value, AbstractAsyncContextManager):
        return _entered(cluster, value)
    if isinstance(value, AsyncIterator):
        return _iterated(cluster, value)
    return value


class _Stepper:
    """Advances an async generator in one task, because its cancel scopes may span its yields."""

    def __init__(self, generator: AsyncIterator[Any]) -> None:
        self._generator = generator
        self._wanted = asyncio.Semaphore(0)
        self._items: asyncio.Queue[object] = asyncio.Queue()
        self._task: asyncio.Task[None] | None = None

    async def next(self) -> object:
        """Return the next item, or `_END`."""
        if self._task is None:
            self._task = asyncio.create_task(self._run())
            self._task.add_done_callback(lambda _: self._items.put_nowait(_END))
        else:
            self._wanted.release()
        if (item := await self._items.get()) is _END:
            self._task.result()
        return item

    async def close(self) -> None:
        """Stop the generator, and wait for its cleanup."""
        if self._task is not None:
            self._task.cancel()
            with suppress(asyncio.CancelledError, Exception):
                await self._task

    async def _run(self) -> None:
        step: Awaitable[object] = anext(self._generator)
        with suppress(StopAsyncIteration):
            while True:
                self._items.put_nowait(await step)
                try:
                    await self._wanted.acquire()
                    step = anext(self._generator)
                except asyncio.CancelledError as error:
                    # Either `close()` cancelled this task, or the generator lost a grant that it
                    # holds across a `yield`.
                    if not inspect.isasyncgen(self._generator):
                        raise
                    step = self._generator.athrow(error)


def _iterated(cluster: ClusterBase, generator: AsyncIterator[Any]) -> Iterator[Any]:
    stepper = _Stepper(generator)
    try:
        while (item := cluster.run(stepper.next)) is not _END:
            yield _for_thread(cluster, item)
    except BaseException:
        run_later(stepper.close)
        raise


@contextmanager
def _entered(cluster: ClusterBase, manager: AbstractAsyncContextManager[Any]) -> Iterator[Any]:
    errors: list[BaseException] = []

    async def block() -> AsyncIterator[Any]:
        async with manager as value:
            yield value
            if errors:
                raise errors[0]

    stepper = _Stepper(block())
    try:
        value = cluster.run(stepper.next)
        try:
            yield _iterated(cluster, value) if isinstance(value, AsyncIterator) else value
        except Exception as error:  # noqa: BLE001 - raised again inside the async block
            errors.append(error)
        cluster.clean_up(stepper.next)
    except BaseException:
        run_later(stepper.close)
        raise
