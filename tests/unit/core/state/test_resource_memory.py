"""What a small resource costs a server. Applications keep one for each user or order."""

import gc
import sys

import pytest

from folkmoot.core.state.machine import Machine
from folkmoot.core.state.resources.resource import Resource
from folkmoot.primitives.locking.lock import Lock
from folkmoot.primitives.locking.lock_machine import LockMachine
from tests.support.primitives.rig import rig

pytestmark = pytest.mark.anyio


def objects_of(resource):
    found, pending = {}, [resource]
    while pending:
        one = pending.pop()
        if id(one) not in found and not callable(one):
            found[id(one)] = one
            pending += gc.get_referents(one)
    return found


def own_bytes(server, *names):
    """Return the size of the objects that the first resource does not share with the second."""
    first, second = (objects_of(server.multiplexer.directory.named(name)) for name in names)
    return sum(sys.getsizeof(first[one]) for one in first.keys() - second.keys())


async def test_a_held_lock_is_small():
    async with rig() as cluster:
        client = await cluster.client()
        held = [await Lock(client.resource(name, "lock")).acquire() for name in ("one", "two")]
        assert own_bytes(cluster.server, "one", "two") < 1950
        assert held[0].token < held[1].token


@pytest.mark.parametrize(("is_open", "most"), [(True, 1900), (False, 1150)])
async def test_an_idle_quota_is_small(is_open, most):
    async with rig() as cluster:
        client, config = await cluster.client(), {"rate": 100, "window_ms": 1 << 40}
        quotas = [client.resource(name, "rate_limiter", 1, config) for name in ("one", "two")]
        for quota in quotas:
            await quota.command("folkmoot_acquire", 1, [])
        if not is_open:
            cluster.expire(client)
            await cluster.settle()
        assert own_bytes(cluster.server, "one", "two") < most


@pytest.mark.parametrize("count", [1, 2, 3])
def test_a_resource_lists_each_of_its_sessions_once(count):
    resource, sessions = Resource(2, "name", "kind", 1, {}, 1, Machine({})), [*range(1, count + 1)]
    for session in sessions * 2:
        resource.add_session(session)
    while sessions:
        resource.remove_session(99)
        assert sorted(resource.sessions) == sessions
        resource.remove_session(sessions.pop())
    assert not resource.sessions


def test_resources_share_only_a_config_that_is_stored_alike():
    configs = [{"a": 1, "b": 2}, {"b": 2, "a": 1}, {"a": True, "b": 2}, {"a": 1.0, "b": 2}]
    for config in configs:
        first, second = (
            Resource(2, "name", "lock", 1, dict(config), 1, LockMachine({})) for _ in range(2)
        )
        assert first.config is second.config
        assert repr(first.config) == repr(config)
