"""A cluster's raised size limits apply to a client's first call."""

import ast
import inspect
from contextlib import asynccontextmanager

import anyio
import pytest
from trio.testing import MockClock

import folkmoot
import folkmoot.sync
from folkmoot.client.client import Client
from folkmoot.core.config import LimitsConfig
from folkmoot.transport.memory import MemoryNetwork, MemoryTransport
from tests.support.asyncio_only import anyio_backend  # noqa: F401
from tests.support.cli.runner import cli

RAISED = LimitsConfig(key_bytes_max=10_000, value_bytes_max=2_000_000, frame_bytes_max=3_000_000)
K, V = "k" * 5000, b"v" * 600_000

CALLS = [
    *(f"await c.map('r').{name}(K, V)" for name in ("set", "create", "replace", "get_and_set")),
    *(f"await c.map('r').{name}(K)" for name in ("get", "entry", "contains", "pop", "delete")),
    *(f"await c.list('r').{name}(V)" for name in ("append", "remove", "index")),
    *(f"await c.multi_map('r').{name}(K, V)" for name in ("put", "remove", "contains")),
    "await c.map('r').set('k', 3 * V, timeout=30)",
    "await c.map('r').delete_prefix(K)",
    "await c.map('r').touch(K, 5)",
    "await c.map('r').check(K, if_version=0)",
    "await c.map('r').modify(K, lambda _: V)",
    "await c.map('r').set_many(zip([K], [V])); assert await c.map('r').get(K) == V",
    "await c.map('r').get_many([K])",
    "await c.map('r').delete_many([K])",
    "await c.counter_map('r').add(K)",
    "await c.sorted_map('r').floor(K)",
    "await c.set('r').add(K)",
    "await c.value('r').set(V)",
    "await c.list('r').insert(0, V)",
    "await c.list('r').extend(iter([1, V])); assert await c.list('r').all() == [1, V]",
    "await c.multi_map('r').touch('k', V, 5)",
    "await c.tree('r').create('/a', V)",
    "await c.tree('r').create('/a/' + K, 1, parents=True)",
    "await c.queue('r').put(V)",
    "await c.topic('r').publish(V)",
    "await c.group('r').send(V)",
    "async with c.election('r').lead(value=V): pass",
    "async with c.transaction() as t: n = t.do(c.counter('n').add); t.do(c.map('r').set, K, V)\n"
    "assert n.value == 1",
    "async with c.transaction() as t: n = [t.do(c.list(x).append, V[::2]) for x in 'abcd']\n"
    "assert n[0].value == n[3].value",
]
FACTORIES = [
    "c.map('r').watch(key=K)",
    "c.group('r').join(V).name is not None",
    "c.registry('r').register('s', 'a', {'v': V}).name is not None",
    "c.election('r').campaign(value=V)",
]


@asynccontextmanager
async def unconnected(limits):
    async with folkmoot.Node(folkmoot.NodeConfig(limits=limits)) as node:
        client = Client([node.client_address], node.transport)
        async with client:
            assert client.limits is client.config.limits
            yield folkmoot.Cluster([node.client_address], None, client=client)


async def run(program, cluster):
    code = compile(program, "call", "exec", ast.PyCF_ALLOW_TOP_LEVEL_AWAIT)
    if inspect.iscoroutine(result := eval(code, {"c": cluster, "K": K, "V": V})):
        await result


@pytest.mark.heavy
@pytest.mark.parametrize("program", CALLS)
async def test_a_first_call_has_the_clusters_limits(program):
    async with unconnected(RAISED) as cluster:
        await run(program, cluster)
        assert cluster.client.limits.key_bytes_max == RAISED.key_bytes_max


@pytest.mark.parametrize("program", FACTORIES)
async def test_a_method_that_cannot_wait_gives_a_remedy_that_works(program):
    async with unconnected(RAISED) as cluster:
        with pytest.raises(folkmoot.TooLarge, match="call wait_ready"):
            await run(program, cluster)
        await cluster.wait_ready()
        await run(program, cluster)


@pytest.mark.parametrize(
    ("program", "limit", "error"),
    [
        ("await c.map('r').set('k', V)", "value_bytes_max", folkmoot.TooLarge),
        ("await c.map('r').get(K)", "key_bytes_max", folkmoot.TooLarge),
        ("c.map(K)", "name_bytes_max", folkmoot.TooLarge),
        ("await c.queue('r').put(1, key=K)", "key_bytes_max", folkmoot.BadCommand),
        ("for x in 'abc': await c.counter(x).add()", "resources_max", folkmoot.LimitExceeded),
    ],
)
async def test_an_error_says_how_to_change_its_replicated_limit(program, limit, error):
    async with unconnected(LimitsConfig(resources_max=2)) as cluster:
        with pytest.raises(error, match=f"snapshot restore --set limits.{limit}=N") as caught:
            await run(program, cluster)
    assert not hasattr(caught.value, "__notes__")


@pytest.mark.parametrize(("timeout", "wait_s"), [(None, 2), (30, 2), (0.5, 0.5), (0, 0)])
def test_without_a_server_the_wait_ends_after_two_seconds_or_the_timeout(timeout, wait_s):
    async def main():
        async with Client(["nowhere:1"], MemoryTransport(MemoryNetwork())) as client:
            pairs = folkmoot.Cluster(["nowhere:1"], None, client=client).multi_map("r")
            started = anyio.current_time()
            with pytest.raises(folkmoot.TooLarge, match="local limit"):
                await pairs.put(K, 1, timeout=timeout)
            assert anyio.current_time() - started == pytest.approx(wait_s, abs=0.01)

    anyio.run(main, backend="trio", backend_options={"clock": MockClock(autojump_threshold=0)})


@pytest.mark.heavy
@pytest.mark.parametrize("scheme", ["", pytest.param("shared://", marks=pytest.mark.slow)])
def test_the_remedy_works_for_a_blocking_client_without_settings(scheme, tmp_path, caplog):
    old, new, backup = (tmp_path / name for name in ("old", "new", "backup"))
    with folkmoot.sync.open(old) as cluster:
        cluster.counter("n").add()
    cli(f"snapshot save {backup} --data {old}")
    names = "key_bytes_max", "value_bytes_max", "frame_bytes_max"
    settings = " ".join(f"--set limits.{name}={getattr(RAISED, name)}" for name in names)
    cli(f"snapshot restore {backup} --no-successor --data-dir {new} --embedded {settings}")
    with folkmoot.sync.open(f"{scheme}{new}") as cluster:
        cluster.wait_ready()
        cluster.map("r").set(K, 3 * V)
        assert cluster.map("r").get(K) == 3 * V
    assert "is ignored" not in caplog.text


def test_a_blocking_clients_first_call_has_the_clusters_limits(monkeypatch):
    monkeypatch.setattr("folkmoot.client.first_call.LIMITS_WAIT_S", 60)
    low = folkmoot.ClientConfig(limits=LimitsConfig(key_bytes_max=10, value_bytes_max=100))
    for program in "c.map('r').set(K, V)", "c.map('r').modify(K, lambda _: V)", *FACTORIES:
        with folkmoot.sync.open("memory://", config=low) as cluster:
            assert eval(program, {"c": cluster, "K": K[:20], "V": V[:200]})
