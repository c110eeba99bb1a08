"""Listings with versions, deletes by value, bulk deletes, and reads that wait."""

import anyio
import pytest

import folkmoot
from tests.support.gateway.harness import problem
from tests.support.polling import until

pytestmark = pytest.mark.real_time

FAILED = (412, "condition_failed", "no")
each_path = pytest.mark.parametrize("path", ["maps/m/keys/k", "values/m"])


async def test_a_listing_with_versions(api):
    version = await api.cluster.map("m").set_many({"a": 1, "b": 2})
    first = await api.ok("GET maps/m?versions=true&limit=1")
    assert first["items"] == [{"key": "a", "value": 1, "version": version, "ttl": None}]
    last = await api.ok(f"GET maps/m?versions=true&cursor={first['next']}")
    assert ([item["key"] for item in last["items"]], last["next"]) == (["b"], None)
    assert (await api.ok("GET maps/m"))["items"][0] == {"key": "a", "value": 1}


@each_path
async def test_delete_if_value(api, path):
    await api.ok(f"PUT {path}", {"a": 1, "b": 2})
    assert problem(await api.do(f"DELETE {path}?if_value=null")) == FAILED
    for text in ("", "word"):
        assert problem(await api.do(f"DELETE {path}?if_value={text}"))[0] == 400
    equal = f'DELETE {path}?if_value={{"b":2,"a":1}}'
    assert problem(await api.do(equal, headers={"If-Match": '"1"'})) == FAILED
    assert await api.ok(equal) == {"deleted": True}
    assert problem(await api.do(equal)) == FAILED


@pytest.mark.parametrize(
    "write",
    [
        {"op": "map.set", "key": "a", "value": 2},
        {"op": "map.delete", "key": "a"},
        {"op": "value.set", "value": 2},
        {"op": "value.delete"},
    ],
)
async def test_a_null_version_in_a_transaction_is_refused(api, write):
    refused = await api.do("POST transactions", [write | {"name": "r", "if_version": None}])
    assert problem(refused) == (400, "usage", "no")


async def test_transactions(api):
    m = api.cluster.map("m")
    await m.set_many({"a": 1, "b": 2, "c": 3})
    many = {"op": "map.delete_many", "name": "m", "keys": ["b", "c", "x"]}
    one = {"op": "map.delete", "name": "m", "key": "a"}
    refused = await api.do("POST transactions", [many, one | {"if_value": None}])
    assert (problem(refused)[1], await m.size()) == ("not_done", 3)
    assert (await api.ok("POST transactions", [many, one | {"if_value": 1}]))["results"][0] == 2
    assert await m.size() == 0


@each_path
async def test_a_read_that_waits(api, path):
    assert problem(await api.do(f"GET {path}?wait=0.01"))[0] == 404
    await api.ok(f"PUT {path}", "starting")
    assert (await api.ok(f"GET {path}?wait=10"))["value"] == "starting"
    assert problem(await api.do(f'GET {path}?equals="done"')) == FAILED
    proxy, written = api.cluster.map("m") if "keys" in path else api.cluster.value("m"), {}

    async def is_watched():
        return (await proxy.describe()).watchers

    async def write():
        await until(is_watched)
        written.update(await api.ok(f"PUT {path}", "done"))

    async with anyio.create_task_group() as tasks:
        tasks.start_soon(write)
        found = await api.ok(f'GET {path}?wait=10&equals="done"')
    assert found == {"value": "done", "version": written["revision"], "ttl": None}
    assert api.session.waiters.used == 0


@pytest.mark.parametrize(("equals", "status"), [("1", 200), ("2", 412), ("true", 412)])
async def test_a_value_that_arrives_as_the_wait_ends(api, monkeypatch, equals, status):
    async def time_out(self, key, **_):
        await self.set(key, 1)
        raise folkmoot.OperationTimeout("too late")

    monkeypatch.setattr(folkmoot.Map, "wait_for", time_out)
    assert (await api.do(f"GET maps/m/keys/k?wait=1&equals={equals}")).status_code == status
