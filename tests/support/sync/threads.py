"""Wraps `folkmoot.sync` in the asynchronous API, so that one suite tests both.

Each task of a test makes its calls in its own thread, because blocking locks and elections identify
their owner by thread where the asynchronous ones use the task.
"""

from __future__ import annotations

import inspect
import queue
import threading
from collections import defaultdict
from collections.abc import Callable
from functools import partial
from types import TracebackType
from typing import Any

import anyio
import anyio.from_thread

import folkmoot
import folkmoot.sync
from folkmoot.client.observers import StateChanges
from folkmoot.primitives import BUILTIN_MACHINES, proxy_name
from folkmoot.primitives.coordination.group import Membership
from folkmoot.primitives.coordination.registry import Registration
from folkmoot.primitives.grants.guarded_grant import Guarded
from folkmoot.primitives.locking.locks import Locks
from folkmoot.primitives.messaging.topic import Consumer, Messages
from folkmoot.primitives.watching.watch import Watch
from folkmoot.runtime.backend import running_task

PROXIES = [
    name
    for name in (proxy_name(machine.type_name) for machine in BUILTIN_MACHINES)
    if hasattr(folkmoot.sync, name)  # tests/unit/sync reports a proxy that is not generated yet
]
COUNTERPARTS: dict[type, type] = {
    folkmoot.sync.Cluster: folkmoot.Cluster,
    **{getattr(folkmoot.sync, name): getattr(folkmoot, name) for name in PROXIES},
    folkmoot.sync.ResourceHandle: folkmoot.ResourceHandle,
    folkmoot.sync.Grant: folkmoot.Grant,
    folkmoot.sync.Term: folkmoot.Term,
    folkmoot.sync.Task: folkmoot.Task,
    folkmoot.sync.Firing: folkmoot.Firing,
    folkmoot.sync.Pool: folkmoot.Pool,
    folkmoot.sync.SlotGrant: folkmoot.SlotGrant,
    folkmoot.sync.Locks: Locks,
    folkmoot.sync.Guarded: Guarded,
    folkmoot.sync.Watch: Watch,
    folkmoot.sync.StateChanges: StateChanges,
    folkmoot.sync.Messages: Messages,
    folkmoot.sync.Consumer: Consumer,
    folkmoot.sync.Delivery: folkmoot.Delivery,
    folkmoot.sync.Membership: Membership,
    folkmoot.sync.Registration: Registration,
    folkmoot.sync.Transaction: folkmoot.Transaction,
}
"""Each class of `folkmoot.sync`, and the asynchronous one that it stands for."""


class _Thread:
    """The thread that makes the blocking calls of one task."""

    def __init__(self) -> None:
        self._work: queue.SimpleQueue[Callable[[], None] | None] = queue.SimpleQueue()
        self._thread = threading.Thread(target=self._run, daemon=True)
        self._thread.start()

    def _run(self) -> None:
        for work in iter(self._work.get, None):
            work()

    def stop(self) -> None:
        self._work.put(None)
        self._thread.join()

    async def call(self, function: Callable[[], Any]) -> Any:
        ended = anyio.Event()
        outcome: list[Any] = [None, None]
        token = anyio.lowlevel.current_token()

        def work() -> None:
            try:
                outcome[0] = function()
            except BaseException as error:  # noqa: BLE001 - raised in the task
                outcome[1] = error
            anyio.from_thread.run_sync(ended.set, token=token)

        self._work.put(work)
        with anyio.CancelScope(shield=True):
            await ended.wait()
        if isinstance(outcome[1], StopIteration):
            raise StopAsyncIteration
        if outcome[1] is not None:
            raise outcome[1]
        return outcome[0]


_THREADS: dict[Any, _Thread] = defaultdict(_Thread)


def stop_threads() -> None:
    """End the threads of the test that has finished."""
    while _THREADS:
        _THREADS.popitem()[1].stop()


async def _call(function: Callable[[], Any]) -> Any:
    return _wrapped(await _THREADS[running_task()].call(function))


def _wrapped(value: Any) -> Any:
    if type(value) is tuple:
        return tuple(map(_wrapped, value))
    return Threaded(value) if type(value) in COUNTERPARTS else value


def _unwrapped(value: Any) -> Any:
    if isinstance(value, partial):
        return partial(_unwrapped(value.func), *value.args, **value.keywords)
    return value._value if isinstance(value, Threaded) else getattr(value, "method", value)


class Threaded:
    """An object of `folkmoot.sync`, used as its asynchronous counterpart is."""

    def __init__(self, value: Any) -> None:
        self._value = value

    def __getattr__(self, name: str) -> Any:
        value = self._value
        member = getattr(value, name)
        counterpart = inspect.unwrap(getattr(COUNTERPARTS[type(value)], name, member))
        if not callable(member):
            return _wrapped(member)

        def call(*args: Any, **options: Any) -> Any:
            args = tuple(_unwrapped(one) for one in args)
            options = {key: _unwrapped(one) for key, one in options.items()}
            return _wrapped(member(*args, **options))

        async def call_there(*args: Any, **options: Any) -> Any:
            return await _call(lambda: call(*args, **options))

        call_there.method = member  # type: ignore[attr-defined]
        return call_there if inspect.iscoroutinefunction(counterpart) else call

    async def __aenter__(self) -> Any:
        return await _call(self._value.__enter__)

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> Any:
        return await _call(lambda: self._value.__exit__(kind, error, trace))

    def __aiter__(self) -> Any:
        return self

    async def __anext__(self) -> Any:
        return await _call(self._value.__next__)

    def __repr__(self) -> str:
        return repr(self._value)


Join = Callable[[], Any]
