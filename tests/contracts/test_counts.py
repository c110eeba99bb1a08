"""Counts that decide the speed, free of the machine's noise: syncs, writes to sockets, entries,
calls.

Mostly of three members in this process, over real sockets and real files.
"""

from __future__ import annotations

import contextlib
import os
import statistics
import sys
from collections.abc import AsyncIterator, Iterator
from itertools import pairwise
from pathlib import Path
from types import FrameType
from typing import Any

import anyio
import pytest

import folkmoot
from benchmarks.scale import growth, sizes
from folkmoot.core.config import NodeConfig, StorageConfig
from folkmoot.core.replica.serving.connection import ClientConnection
from folkmoot.server.node import Node
from folkmoot.testing import simulate, virtual_time
from tests.support.asyncio_only import anyio_backend  # noqa: F401
from tests.support.polling import until
from tests.support.wire import members

pytestmark = pytest.mark.slow

PACKAGE = os.path.dirname(folkmoot.__file__) + os.sep
UNCOUNTED = "folkmoot.testing", "folkmoot.core.protocol.codec"
"""The simulation is not the product, and the codec's work varies with random secrets."""


@contextlib.asynccontextmanager
async def durable_nodes(directory: Path) -> AsyncIterator[list[Node]]:
    everyone = members(3)
    async with contextlib.AsyncExitStack() as stack:
        yield [
            await stack.enter_async_context(
                Node(
                    NodeConfig(
                        node_id=member.node_id,
                        members=everyone,
                        data_dir=str(directory / str(member.node_id)),
                        # On a busy disk syncs would go to a thread, and take a turn more each.
                        storage=StorageConfig(inline_sync_max_s=0.1),
                    )
                )
            )
            for member in everyone
        ]


def url_of(nodes: list[Node]) -> str:
    return "folkmoot://" + ",".join(node.client_address for node in nodes)


def leader_of(nodes: list[Node]) -> Node:
    return next(node for node in nodes if node.status()["role"] == "leader")


def syncs(node: Node) -> int:
    return node.server.disk.store.counters.log_syncs


async def settled(nodes: list[Node]) -> None:
    """Wait until every member has everything on its disk."""
    await until(lambda: len({node.status()["storage"]["durable_index"] for node in nodes}) <= 1, 10)


async def client_at(leader: Node) -> ClientConnection:
    """Wait until the only client has moved to the leader: it begins wherever it is served first."""
    by_session = leader.server.replica.table.by_session
    await until(lambda: by_session, 10)
    (client,) = by_session.values()
    return client


async def test_one_sync_per_node_and_sequential_write(tmp_path: Path) -> None:
    async with durable_nodes(tmp_path) as nodes, folkmoot.open(url_of(nodes)) as cluster:
        users = cluster.map("users", codec="bytes")
        await users.set("first", b"v")
        await settled(nodes)
        leader, counts = leader_of(nodes), [node.server.replica.counts for node in nodes]
        before = [(syncs(node), node.status()["last_index"]) for node in nodes]
        turns = [[count.turns for count in counts]]
        for number in range(100):
            await users.set(f"k{number}", b"v" * 100)
            if number % 10 == 9:
                turns.append([count.turns for count in counts])
        await settled(nodes)
        for node, (syncs_before, index_before) in zip(nodes, before, strict=True):
            # A keep-alive or two may fall into the time; each is an entry of its own.
            entries = node.status()["last_index"] - index_before
            assert 100 <= entries <= 104
            assert syncs(node) - syncs_before <= entries
        for node, seen in zip(nodes, zip(*turns, strict=True), strict=True):
            # A busy machine wakes a node for each thing that it waits for, not for several at once.
            best = min(after - before for before, after in pairwise(seen))
            assert best <= (35 if node is leader else 15), "2.3 and 1.04 for each write"


def test_keep_alives_share_entries() -> None:
    """Each entry costs a sync on every member, so idle sessions must not get one each.

    Timers decide this count. It is taken in virtual time, where the host cannot delay them.
    """
    config = folkmoot.ClientConfig(session_timeout_s=1.0)

    async def count_entries(sim):
        async with contextlib.AsyncExitStack() as stack:
            for _ in range(30):
                cluster = await stack.enter_async_context(folkmoot.open(sim.url, config=config))
                await cluster.wait_ready(10)
                await sim.sleep(1 / 90)  # spreads the keep-alives over their interval
            await sim.sleep(0.5)
            _, leader = sim._nodes[sim.leader]
            before = leader.status()["last_index"]
            await sim.sleep(2.0)
            entries = leader.status()["last_index"] - before
            assert 5 <= entries <= 25, "30 sessions send 180 keep-alives in that time"

    simulate(count_entries, seed=0)


async def test_many_writers_share_syncs_and_writes(tmp_path: Path) -> None:
    async with durable_nodes(tmp_path) as nodes, folkmoot.open(url_of(nodes)) as cluster:
        users = cluster.map("users", codec="bytes")
        await users.set("first", b"v")
        leader = leader_of(nodes)
        client = await client_at(leader)
        await settled(nodes)
        syncs_before, turns_before = syncs(leader), leader.server.replica.counts.turns
        peers = [peer.link for peer in leader.server.peers.links.values() if peer.link is not None]
        links: list[Any] = [*peers, client.link]
        writes_before = [link.writes for link in links]

        async def write(worker: int) -> None:
            for number in range(50):
                await users.set(f"k{worker}-{number}", b"v" * 100)

        async with anyio.create_task_group() as tasks:
            for worker in range(64):
                tasks.start_soon(write, worker)
        await settled(nodes)
        turns = leader.server.replica.counts.turns - turns_before
        assert (syncs(leader) - syncs_before) * 16 <= 64 * 50, "at most one sync per 16 writes"
        for link, before in zip(links, writes_before, strict=True):
            assert link.writes - before <= turns, "one write per connection and turn at most"


async def test_a_hand_off_of_a_lock_is_one_entry(tmp_path: Path) -> None:
    async with durable_nodes(tmp_path) as nodes, folkmoot.open(url_of(nodes)) as cluster:
        lock = cluster.lock("job")
        rounds = 50
        grants = 0

        async def contend() -> None:
            nonlocal grants
            for _ in range(rounds):
                grant = await lock.acquire()
                grants += 1
                await grant.release()

        await cluster.counter("warm-up").add(1)
        before = leader_of(nodes).status()["last_index"]
        async with anyio.create_task_group() as tasks:
            for _ in range(4):
                tasks.start_soon(contend)
        entries = leader_of(nodes).status()["last_index"] - before
        assert grants == 4 * rounds
        # One entry to ask for it and one to give it up, which is also the next one's grant.
        assert entries <= 2 * grants + 4


@contextlib.contextmanager
def counted_calls() -> Iterator[list[int]]:
    """Count the calls of this package's functions; they stand in the list at the end."""
    counts = [0]

    def count(frame: FrameType, event: str, _: object) -> None:
        if event == "call" and frame.f_code.co_filename.startswith(PACKAGE):
            counts[0] += 1

    sys.setprofile(count)
    try:
        yield counts
    finally:
        sys.setprofile(None)


@pytest.mark.parametrize("row", sizes.ROWS)
def test_the_work_of_one_operation_does_not_grow_with_the_state(row: str) -> None:
    make, most = sizes.ROWS[row]
    calls = []
    for size in (min(100, most // 2), min(2000, most)):
        state, operation = make(size)
        state.burst_s(operation)
        with counted_calls() as counts:
            state.burst_s(operation)
        calls += counts
    assert calls[1] <= 1.1 * calls[0]


async def executed_lines(call):
    """Count lines rather than calls, so that each turn of a loop or comprehension shows."""

    def count(frame, event, _):
        counts[-1] += 1
        return count

    def enter(frame, event, _):
        module = frame.f_globals.get("__name__", "")
        return count if module.startswith("folkmoot") and not module.startswith(UNCOUNTED) else None

    counts, tracer = [], sys.gettrace()
    for _ in range(3):  # periodic work falls into some of the calls
        counts.append(0)
        sys.settrace(enter)
        try:
            await call()
        finally:
            sys.settrace(tracer)
    return min(counts)


@pytest.mark.parametrize("quotas", [True, pytest.param(False, marks=pytest.mark.rotating)])
@pytest.mark.parametrize(
    "kind",
    [
        kind if n < 9 else pytest.param(kind, marks=pytest.mark.rotating)
        for n, kind in enumerate(growth.KINDS)
    ],
)
def test_no_operation_costs_more_in_a_store_that_has_grown(kind, quotas):
    size = 40
    costs = virtual_time.run(lambda: growth.column(kind, size, executed_lines, quotas=quotas))
    assert all(few > 0 for few, _ in costs.values())
    # A scan executes at least one more line for each of the 9 * size additions.
    assert {name: many - few for name, (few, many) in costs.items() if many - few > 6 * size} == {}


@pytest.mark.parametrize(("operation", "most"), [("set", 200), ("get", 115), ("lock", 470)])
async def test_calls_of_one_operation(operation, most, monkeypatch) -> None:
    """All calls of this package's functions, by the client and its only server: 550 for a `set`
    once. So what does not belong to it, and would make it slower by little, is seen."""
    monkeypatch.delitem(sys.modules, "opentelemetry.sdk", raising=False)  # it turns telemetry on
    async with folkmoot.open("memory://") as cluster:
        users, lock = cluster.map("users"), cluster.lock("job")

        async def lock_and_release() -> None:
            async with lock.hold():
                pass

        calls = {
            "set": lambda: users.set("key", 1),
            "get": lambda: users.get("key"),
            "lock": lock_and_release,
        }
        await users.set("key", 0)
        await lock_and_release()
        found = []
        for _ in range(25):  # into some of them falls what is due every now and then
            with counted_calls() as counts:
                await calls[operation]()
            found += counts
        assert statistics.quantiles(found)[0] <= most  # under load, that is half of them


@pytest.mark.parametrize("value", [b"v" * 100, "v" * 100, 1.5, 7])
async def test_set_many_makes_one_call_for_each_plain_value(value):
    async with folkmoot.open("memory://") as cluster:
        table, values = cluster.map("m"), dict.fromkeys(map(str, range(1000)), value)
        await table.set_many(values)
        with counted_calls() as counts:
            await table.set_many(values)
        assert counts[0] < 1800
        assert await table.get("999") == value


@pytest.mark.parametrize("is_nested", [False, True])
async def test_a_free_slot_costs_no_more_in_a_large_pool(is_nested):
    async def lines_for_a_slot(size):
        pool = cluster.pool(f"pool-{size}", range(size))

        async def hold():
            async with pool.hold():
                pass

        return await executed_lines(hold)

    async with (
        folkmoot.open("memory://") as cluster,
        cluster.lock("outer").hold() if is_nested else contextlib.nullcontext(),
    ):
        assert await lines_for_a_slot(10_000) < 1.5 * await lines_for_a_slot(500)


async def test_a_new_proxy_builds_no_codecs():
    async with folkmoot.open("memory://") as cluster:
        kept = cluster.map("m")
        with counted_calls() as counts:
            assert cluster.map("m") is not kept
        assert counts[0] <= 18
