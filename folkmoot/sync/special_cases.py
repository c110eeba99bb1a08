"""The hand-written parts of the classes in `generated.py` that need more than a single call."""

# ruff: noqa: SLF001 - each function is the body of a method of its first argument

from __future__ import annotations

from collections.abc import Awaitable, Callable
from functools import partial
from types import TracebackType
from typing import Any, Self, TypeVar, cast

from folkmoot.core.client.deadline import LAST_ANSWER_S
from folkmoot.core.types import Duration, seconds
from folkmoot.primitives.base.options import Fence, Timestamp, time_to_live
from folkmoot.primitives.coordination.double_barrier import DoubleBarrier
from folkmoot.primitives.grants import guarded_grant
from folkmoot.primitives.locking.lock import Lock
from folkmoot.primitives.maps.map import Deletion, Map
from folkmoot.primitives.messaging.schedule import Schedule, ScheduleSlot
from folkmoot.sync.grants.classes import Firing, Grant
from folkmoot.sync.grants.context_managers import Guarded
from folkmoot.sync.grants.functions import call_here, finished_answer
from folkmoot.sync.grants.obtaining import LockRequest, obtain
from folkmoot.sync.lease import Lease, async_lease
from folkmoot.sync.proxy import Proxy
from folkmoot.sync.queue_worker import Worker
from folkmoot.sync.runtime.statement import unless_left, watched
from folkmoot.sync.runtime.thread import run_later

V = TypeVar("V")
_ABSENT = object()


def acquire_lock(
    lock: Proxy[Lock],
    *,
    timeout: Duration | None,
    ttl: Duration | None,
    label: str,
    lease: Lease | None,
    keep_place: bool,
) -> Grant:
    """Implement `Lock.acquire()`. Without a lease or `keep_place`, it may bypass the event loop."""

    def acquire() -> Awaitable[guarded_grant.Grant]:
        return lock._async.acquire(
            timeout=timeout, ttl=ttl, label=label, lease=async_lease(lease), keep_place=keep_place
        )

    request = LockRequest(lock, timeout, ttl, label) if lease is None and not keep_place else None
    return obtain(lock.cluster, Grant, acquire, request)


def hold_lock(
    lock: Proxy[Lock],
    *,
    timeout: Duration | None,
    ttl: Duration | None,
    label: str,
    lease: Lease | None,
) -> Guarded[Grant]:
    """Implement `Lock.hold()`. Without a lease, entering the result may bypass the event loop."""

    def hold() -> guarded_grant.Guarded[guarded_grant.Grant]:
        return lock._async.hold(timeout=timeout, ttl=ttl, label=label, lease=async_lease(lease))

    request = LockRequest(lock, timeout, ttl, label) if lease is None else None
    return Guarded(lock.cluster, Grant, hold, f"{lock!r}.hold()", request)


def modify_key(
    proxy: Proxy[Map[V]],
    key: str,
    function: Callable[[V | None], V | Deletion],
    *,
    ttl: Duration | None,
    expires_at: Timestamp | None,
    attempts: int,
    fence: Fence | None,
    timeout: Duration | None,
    keep_unknown: bool,
) -> V | None:
    """Implement `Map.modify()`. The function runs in the calling thread, so it may block."""
    modify, compute = proxy._async._modify, call_here(function)
    options = attempts, fence, keep_unknown, ttl, expires_at
    return proxy._run(lambda: modify(key, compute, *options, timeout=timeout))


def get_or_compute(
    proxy: Proxy[Map[V]],
    key: str,
    function: Callable[[], Any],
    *,
    ttl: Duration | None,
    timeout: Duration | None,
) -> V:
    """Implement `Map.get_or_compute()`. The function runs in the calling thread."""
    # A hit needs only the read, which can bypass the event loop.
    if callable(function):
        time_to_live(ttl, None)
        read_s = None if timeout is None else max(seconds(timeout), LAST_ANSWER_S)
        found = proxy._run_method(lambda target: target.get(key, _ABSENT, timeout=read_s))
        if found is not _ABSENT:
            return cast("V", found)
    compute = partial(call_here(lambda _: finished_answer(function, function())), None)
    implementation = proxy._async._get_or_compute
    return proxy._run(lambda: implementation(key, function, compute, ttl, timeout=timeout))


def schedule_worker(
    schedule: Proxy[Schedule],
    function: Callable[[Firing], object],
    *,
    catch_up: bool,
    overlap: bool,
    ttl: Duration | None,
    grace: Duration | None,
) -> Worker:
    """Implement `Schedule.worker()`, whose concurrency is always 1."""
    job = schedule._async._job(function)
    slots = partial(ScheduleSlot, catch_up=catch_up, overlap=overlap)
    job.begin(worker := Worker(schedule, function, (1, ttl, grace), slots, Firing))
    return worker


class DoubleBarrierBase(Proxy[DoubleBarrier]):
    """Implements `with barrier:`, which enters and leaves a double barrier without a grant."""

    def __enter__(self) -> Self:
        undo, barrier = unless_left(self), self._async
        party = self._run(barrier._enter_party, barrier._abandon_party)
        undo.append(lambda: run_later(lambda: barrier._abandon_party(party)))
        return self

    @watched
    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        self._run(lambda: self._async.__aexit__(kind, error, trace), is_interruptible=False)
