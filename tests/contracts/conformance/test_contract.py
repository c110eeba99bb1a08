"""The contract of each primitive in tests/support/tables, on every kind of client."""

from __future__ import annotations

from typing import Any

import anyio
import pytest
from anyio.lowlevel import checkpoint

import folkmoot
from tests.support.core.lone_node import LoneNode
from tests.support.sync.threads import Join
from tests.support.tables import TABLES, Table

pytestmark = pytest.mark.real_time

each = pytest.mark.parametrize("kind", TABLES)
each_that_waits = pytest.mark.parametrize("kind", [name for name in TABLES if TABLES[name].wait])


async def until_one_waits(cluster: Any, table: Table, kind: str) -> None:
    """Return when somebody waits for the resource "w"."""
    while (await waiting(cluster, kind)) != 1:
        await checkpoint()


async def waiting(cluster: Any, kind: str) -> int:
    """Return how many wait."""
    options = {"parties": 2} if "barrier" in kind else {}
    found = await getattr(cluster, kind)("w", **options).describe()
    return int(found.waiting)


@pytest.mark.heavy
@each
async def test_each_primitive_supports_its_typical_use_by_two_clients(
    kind: str, cluster: Any, join: Join
) -> None:
    use = TABLES[kind].use
    assert use is not None, f"tests/support/tables/{kind}.py has no `use`"
    async with join() as other:
        with anyio.fail_after(60):
            await use(cluster, other)


@pytest.mark.heavy
@each_that_waits
async def test_a_wait_that_is_cancelled_leaves_nothing_behind(
    kind: str, cluster: Any, join: Join
) -> None:
    table = TABLES[kind]
    assert table.wait is not None
    if not isinstance(cluster, folkmoot.Cluster):
        pytest.skip("a thread that waits is not cancelled")
    async with join() as other, anyio.create_task_group() as tasks:
        tasks.start_soon(table.wait, cluster)
        await until_one_waits(other, table, kind)
        tasks.cancel_scope.cancel()
    async with join() as other:
        while await waiting(other, kind):
            await checkpoint()


@pytest.mark.heavy
@each_that_waits
async def test_a_wait_is_there_while_the_connection_is_not(
    kind: str, cluster: Any, join: Join, server: LoneNode
) -> None:
    table = TABLES[kind]
    assert table.wait is not None
    if not isinstance(cluster, folkmoot.Cluster):
        pytest.skip("a thread that waits is not cancelled")
    async with join() as other, anyio.create_task_group() as tasks:
        tasks.start_soon(table.wait, cluster)
        await until_one_waits(other, table, kind)
        server.cut()
        assert await waiting(other, kind) == 1
        tasks.cancel_scope.cancel()


@pytest.mark.heavy
@each_that_waits
async def test_a_wait_ends_with_its_session(
    kind: str, cluster: Any, join: Join, server: LoneNode
) -> None:
    """It raises, or it waits again under the next one: nothing of the old one is left."""
    table = TABLES[kind]
    assert table.wait is not None
    if not isinstance(cluster, folkmoot.Cluster):
        pytest.skip("a thread that waits is not cancelled")

    async def wait() -> None:
        assert table.wait is not None
        with pytest.raises((folkmoot.FolkmootError, ExceptionGroup)):
            await table.wait(cluster)

    async with join() as other, anyio.create_task_group() as tasks:
        tasks.start_soon(wait)
        await until_one_waits(other, table, kind)
        server.end_session(cluster.client.session_id, "expired")
        if kind in ("counter", "latch"):
            await until_one_waits(other, table, kind)
            tasks.cancel_scope.cancel()
