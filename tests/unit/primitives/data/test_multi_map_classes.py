"""A multimap's call with an instance of a declared class affects only that one value."""

import asyncio
from dataclasses import make_dataclass

import folkmoot
import folkmoot.sync

Old = make_dataclass("Server", [("host", str)])
New = make_dataclass("Server", [("host", str), ("port", int, 80)])


def test_an_older_class_leaves_values_that_differ_in_a_new_field():
    with folkmoot.sync.open("memory://") as cluster:
        old, new = cluster.multi_map("servers", Old), cluster.multi_map("servers", New)
        new.put("web", New("h", 8001))
        assert old.put("web", Old("h"))
        assert sorted(one.port for one in new.get("web")) == [80, 8001]
        assert old.remove("web", Old("h"))
        assert new.get("web") == [New("h", 8001)]


def test_a_put_is_applied_before_a_later_deletion():
    async def put_and_delete():
        async with folkmoot.open("memory://") as cluster:
            servers = cluster.multi_map("servers", Old)
            await servers.size()
            await asyncio.gather(servers.put("web", Old("h")), servers.delete("web"))
            return await servers.get("web")

    assert asyncio.run(put_and_delete()) == []
