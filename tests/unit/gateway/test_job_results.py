"""The results of items, through HTTP."""

import anyio
import pytest

from tests.support.gateway.harness import problem

pytestmark = pytest.mark.real_time


async def queued(api, query="?keep_result=60"):
    item = (await api.ok(f"POST queues/q/items{query}", "job"))["item"]
    return f"GET queues/q/items/{item}/result", await api.ok("POST queues/q/take")


@pytest.mark.parametrize("result", [None, {"pages": [1, 2]}])
@pytest.mark.parametrize("codec", ["msgpack", "json"])
async def test_a_reader_waits_for_the_result_of_an_acknowledgement(api, result, codec):
    read, task = await queued(api, f"?keep_result=60&codec={codec}")
    assert task["keeps_result"]
    assert problem(await api.do(read)) == (409, "not_finished", "no")
    async with anyio.create_task_group() as tasks:
        tasks.start_soon(api.ok, f"POST grants/{task['id']}/ack", {"result": result})
        assert await api.ok(f"{read}?wait=20") == {"result": result}


async def test_transactions_keep_and_set_a_result(api):
    put = {"op": "queue.put", "name": "q", "value": 1, "keep_result": 60}
    [item] = (await api.ok("POST transactions", [put]))["results"]
    task = await api.ok("POST queues/q/take")
    result = {"$bytes": "AP8="}
    await api.ok("POST transactions", [{"op": "queue.ack", "id": task["id"], "result": result}])
    assert await api.cluster.queue("q").result(item) == b"\x00\xff"


@pytest.mark.parametrize(
    ("query", "body", "cause"),
    [
        ("", {"result": 1}, "not_kept"),
        ("?keep_result=60", ..., "not_set"),
        ("?keep_result=60", {}, "not_set"),
        ("?keep_result=60", {"result": "x" * 600_000}, "not_stored"),
    ],
    ids=["not kept", "no body", "empty body", "too large"],
)
async def test_a_missing_result_has_a_cause(api, query, body, cause):
    read, task = await queued(api, query)
    assert (await api.do(f"POST grants/{task['id']}/ack", {"reslut": 1})).status_code == 400
    await api.ok(f"POST grants/{task['id']}/ack", body)
    response = await api.do(f"{read}?wait=20")
    assert (*problem(response), response.json()["cause"]) == (410, "no_result", "no", cause)
