"""Fixtures for the gateway's unit and end-to-end tests."""

import asyncio
from types import SimpleNamespace

import pytest

import folkmoot
from folkmoot.cli.local.processes import plan
from folkmoot.core.replica.membership import lifecycle
from tests.support.gateway.harness import running


@pytest.fixture(scope="module")
def anyio_backend():
    return "asyncio"


@pytest.fixture(autouse=True)
def _fast_uvicorn(monkeypatch):
    """uvicorn polls every 0.1 s, which would add 0.2 s to each gateway's shutdown."""
    faster = {"sleep": lambda seconds: asyncio.sleep(seconds / 10)}
    monkeypatch.setattr("uvicorn.server.asyncio", SimpleNamespace(**vars(asyncio) | faster))


@pytest.fixture
async def api():
    async with running() as api:
        yield api


@pytest.fixture
async def node(monkeypatch):
    """A server on TCP, for tests with several clients."""
    monkeypatch.setattr(lifecycle, "ALONE_S", 0)  # skip the wait for an existing cluster
    async with folkmoot.Node(folkmoot.NodeConfig(members=tuple(plan(1, 0)))) as node:
        yield node
