"""How a registry spreads its callers, and what it does with entries that are no instances."""

from __future__ import annotations

from contextlib import AsyncExitStack

import pytest

import folkmoot
from folkmoot.primitives.coordination import registry
from tests.support.primitives.simulated import run


async def address(services: folkmoot.Registry, service: str) -> str:
    instance = await services.pick(service)
    assert instance is not None
    return instance.address


def test_every_instance_is_picked(monkeypatch: pytest.MonkeyPatch) -> None:
    """Reproduces one turn for all services, and new proxies that all began with the first."""
    monkeypatch.setattr(registry, "TURNS_MAX", 2)

    async def program(a: folkmoot.Cluster, b: folkmoot.Cluster) -> None:
        async with AsyncExitStack() as stack:
            for one in ("a1", "a2", "b1", "b2", "c1"):
                await stack.enter_async_context(a.registry("r").register(one[0], one))
            kept = b.registry("r")
            for _ in range(5):
                assert {await address(kept, one) for one in "abab"} == {"a1", "a2", "b1", "b2"}
            assert {await address(b.registry("r"), "a") for _ in range(20)} == {"a1", "a2"}
            await kept.pick("c")
            assert len(kept._turns) == 2

    run(program)


def test_entries_that_are_no_instances_hide_none() -> None:
    async def program(a: folkmoot.Cluster, b: folkmoot.Cluster) -> None:
        services = a.registry("r")
        async with services.register("api", "good"):
            for key in ("api/x", "bare"):
                await services._resource.command("set", key, b"\1")
            assert await services.services() == ["api"]
            assert await services.instances("api", unhealthy=True) == [folkmoot.Instance("good")]

    run(program)
