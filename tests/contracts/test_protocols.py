"""Libraries that inspect an object, such as caches, containers and mocks, are not misled."""

import inspect
from collections import defaultdict
from contextlib import AbstractAsyncContextManager, AbstractContextManager, AsyncExitStack
from unittest import mock

import pytest

import folkmoot
import folkmoot.sync
from folkmoot.client.observers import StateChanges
from folkmoot.core.diagnostics import usage_hints
from folkmoot.kit import Guarded
from folkmoot.primitives.coordination.group import Membership
from folkmoot.primitives.coordination.registry import Registration
from folkmoot.primitives.locking.locks import Locks
from folkmoot.primitives.messaging.topic import Consumer, Messages
from folkmoot.primitives.watching.watch import Watch

RETURNED = [Consumer, Guarded, Locks, Membership, Messages, Registration, StateChanges, Watch]
"""Classes whose objects the async API returns, whether or not `folkmoot` exports them."""

READERS = "Consumer Messages StateChanges Watch"
NO_BLOCK = (
    "Barrier Election Group Latch Pool Queue RateLimiter ReadWriteLock Registry Schedule Topic"
)
HINTS = {
    folkmoot: {
        "__enter__ __exit__": f"{NO_BLOCK} {READERS} Callback Campaign DoubleBarrier Firing Grant "
        "Guarded HandOver Lease Lock Locks MapView Ownership Semaphore SetView Task Term "
        "Transaction ValueView Worker CombinedView ElectionView SlotGrant",
        "__aenter__ __aexit__": NO_BLOCK,
    },
    folkmoot.sync: {"__enter__ __exit__": NO_BLOCK},
}
"""The special methods that only raise a hint. Each makes its class claim a protocol falsely."""

both_apis = pytest.mark.parametrize("api", HINTS, ids=["async", "sync"])


def methods_of(api):
    exported = filter(inspect.isclass, (getattr(api, name) for name in api.__all__))
    for kind in {*exported, *(RETURNED if api is folkmoot else [])}:
        for name, method in inspect.getmembers(kind, inspect.isfunction):
            yield kind.__name__, name, method


@both_apis
def test_only_the_listed_special_methods_are_hints(api):
    found, listed = defaultdict(set), defaultdict(set)
    for kind, name, method in methods_of(api):
        if method.__code__ is usage_hints._refuse("", "").__code__:
            found[name].add(kind)
    for names, kinds in HINTS[api].items():
        for name in names.split():
            listed[name].update(kinds.split())
    assert found == listed


def test_a_wrapped_method_looks_async_exactly_if_it_is():
    is_async = inspect.iscoroutinefunction
    wrapped = [one for _, _, one in methods_of(folkmoot) if hasattr(one, "__wrapped__")]
    assert wrapped
    assert [one for one in wrapped if is_async(one) != is_async(inspect.unwrap(one))] == []


async def test_a_mock_of_a_lock_can_be_awaited():
    for lock in mock.create_autospec(folkmoot.Lock, instance=True), mock.AsyncMock(folkmoot.Lock):
        await lock.acquire()
        lock.acquire.assert_awaited_once()


@pytest.mark.real_time
@both_apis
@pytest.mark.filterwarnings("ignore:folkmoot.sync blocks:RuntimeWarning")
async def test_a_container_can_use_every_protocol_that_a_cluster_claims(api):
    cluster = api.open("memory://")
    async with AsyncExitStack() as stack:
        if inspect.isawaitable(cluster):
            await cluster
        if isinstance(cluster, AbstractContextManager):
            stack.enter_context(cluster)
        if isinstance(cluster, AbstractAsyncContextManager):
            await stack.enter_async_context(cluster)
    assert cluster.state is folkmoot.ConnectionState.CLOSED
