"""Prepare a data directory for the command line."""

from __future__ import annotations

from pathlib import Path

import anyio

import folkmoot


def plant(directory: str) -> object:
    """Write a value; return what was there before."""

    async def work() -> object:
        async with folkmoot.open(Path(directory)) as cluster:
            before = await cluster.map("planted-name").get("planted-key")
            await cluster.map("planted-name").set("planted-key", "planted-value")
            return before

    return anyio.run(work)
