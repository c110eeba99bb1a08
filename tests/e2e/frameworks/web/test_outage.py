"""The back ends wait through a short outage, fail at once in a long one, and then recover."""

import asyncio
from functools import partial

import pytest
from limits.storage import storage_from_string

import folkmoot
import folkmoot.integrations.limits
from folkmoot.cli.local.processes import plan
from folkmoot.core.replica.membership import lifecycle
from folkmoot.integrations.channels import ChannelLayer
from tests.support.asyncio_only import anyio_backend  # noqa: F401
from tests.support.polling import until

HOUR = 3600
"""The timeout. A call that waited for it would never let the test end."""


async def test_an_outage(tmp_path, monkeypatch):
    monkeypatch.setattr(lifecycle, "ALONE_S", 0)
    config = folkmoot.NodeConfig(members=tuple(plan(1, 0)), data_dir=str(tmp_path / "data"))
    url = f"folkmoot://{config.members[0].client_address}"
    blocking, storage = (storage_from_string(one + url, timeout=HOUR) for one in ("", "async+"))
    layer = ChannelLayer(url, timeout=HOUR)
    bridges = [one._bridge for one in (blocking, storage, layer)]
    clients = [bridge.cluster.client for bridge in bridges]
    calls = [
        partial(asyncio.to_thread, blocking.incr, "hits", HOUR),
        partial(storage.incr, "hits", HOUR),
        partial(layer.group_send, "empty", {}),
    ]
    try:
        async with folkmoot.Node(config):
            await asyncio.gather(*(call() for call in calls))
            channel = await layer.new_channel()
            await layer.group_add("left", channel)

        await until(lambda: all(client.unserved_s() for client in clients))
        waiting = asyncio.gather(*(call() for call in calls))
        await until(lambda: all(client._ready for client in clients))
        for client in clients:
            client._unserved_since -= HOUR
        receiving = asyncio.gather(layer.receive(channel), layer.receive("named"))
        for call in *calls, partial(layer.group_discard, "left", channel):
            with pytest.raises(folkmoot.OutcomeUnknown, match="nothing was sent"):
                await asyncio.wait_for(call(), 20)
        assert (blocking.check(), await storage.check()) == (False, False)

        async with folkmoot.Node(config):
            await waiting
            assert await storage.get("hits") == 4
            await layer.group_send("left", {"n": 0})
            await layer.send(channel, {"n": 1})
            await layer.send("named", {"n": 2})
            assert await receiving == [{"n": 1}, {"n": 2}]
            for bridge in bridges:
                await asyncio.to_thread(bridge.blocking.close)
    finally:
        for bridge in bridges:
            await asyncio.to_thread(bridge.blocking.close)
