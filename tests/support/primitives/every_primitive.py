"""Run each primitive's typical-use scenario from `tests/support/tables`."""

from __future__ import annotations

from typing import Any

import anyio

from tests.support.tables import TABLES


async def use_all(cluster: Any, other: Any, *, before: Any = lambda kind: None) -> None:
    for kind, table in TABLES.items():
        assert table.use is not None
        await anyio.to_thread.run_sync(before, kind)
        try:
            with anyio.fail_after(40):
                await table.use(cluster, other)
        except BaseException as error:
            error.add_note(f"with the primitive {kind!r}")
            raise
        if kind != list(TABLES)[-1]:  # the tables reuse resource names
            for resource in await cluster.resources():
                await cluster.delete(resource.name)
