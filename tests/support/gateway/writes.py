"""Scenarios that use every write route, and a caller whose requests and responses get lost."""

import asyncio
import json
import uuid

VARYING = ("valid_for", "waited", "settings")


def essence(response):
    body = response.json() if response.content else {}
    kept = {name: one for name, one in body.items() if name not in VARYING}
    return response.status_code, response.headers.get("etag"), kept


class Caller:
    """Sends each write several times with one key, and checks that the responses agree."""

    def __init__(self, gateways, random, disturb=None):
        self.gateways, self.random, self.disturb = gateways, random, disturb
        self.sent = []

    async def read(self, path):
        return (await self._until_answered(f"GET {path}", ..., {})).json()

    async def release(self, path):
        assert (await self._until_answered(f"DELETE {path}", ..., {})).status_code in (204, 410)

    async def write(self, line, body=..., **headers):
        """Return the response's body. Some copies are abandoned, and the others overlap."""
        headers = {name.replace("_", "-"): one for name, one in headers.items()}
        request = line, body, headers | {"Idempotency-Key": str(uuid.uuid4())}
        for _ in range(self.random.randrange(3)):
            lost = asyncio.create_task(self._send(*request))
            await asyncio.sleep(self.random.random() * 0.004)
            if self.disturb is not None:
                await self.disturb()
            lost.cancel()
            await asyncio.gather(lost, return_exceptions=True)
        copies = [self._until_answered(*request) for _ in range(self.random.randint(1, 3))]
        responses = [*await asyncio.gather(*copies), await self._until_answered(*request)]
        assert responses[0].is_success, (line, responses[0].text)
        assert all(essence(one) == essence(responses[0]) for one in responses), line
        self.sent.append((request, responses[0]))
        return responses[0].json() if responses[0].content else None

    async def send_late_copies(self):
        """Repeat all writes. The scenarios have ended their grants and leases by now."""
        for request, first in self.sent:
            copy = await self._until_answered(*request)
            if "id" in essence(first)[2] or request[0].endswith("/healthy"):
                assert copy.status_code == 410, (request[0], copy.text)
            else:
                assert essence(copy) == essence(first), request[0]

    async def _until_answered(self, *request):
        while True:
            response = await self._send(*request)
            if response.status_code not in (503, 504):
                return response
            await asyncio.sleep(0.05)

    def _send(self, line, body, headers):
        content = None if body is ... else json.dumps(body)
        gateway = self.random.choice(self.gateways)
        return gateway.request(*line.split(), content=content, headers=headers)


WRITES = {}
"""Each scenario, and the operations that it covers."""


def covers(*operations):
    def register(scenario):
        WRITES[scenario] = operations
        return scenario

    return register


@covers("add_to_counter", "set_counter")
async def counters(caller, name):
    path = f"/counters/{name}"
    assert await caller.write(f"POST {path}/add") == {"value": 1}
    assert await caller.write(f"PUT {path}?if_value=1", 5) == {"value": 5}
    await caller.write(f"PUT {path}", 7)
    assert await caller.write(f"POST {path}/add?by=2") == {"value": 9}
    await caller.send_late_copies()
    assert await caller.read(path) == {"value": 9}


@covers("set_key", "delete_key", "set_value", "delete_value")
async def maps_and_values(caller, name):
    for path in (f"/maps/{name}/keys/k", f"/values/{name}-value"):
        assert await caller.write(f"DELETE {path}") == {"deleted": False}
        version = (await caller.write(f"PUT {path}", 1, if_none_match="*"))["revision"]
        version = (await caller.write(f"PUT {path}", 2, if_match=f'"{version}"'))["revision"]
        await caller.write(f"PUT {path}", 3, if_match=f'"2", "{version}"')
        await caller.write(f"PUT {path}", {"b": 1, "a": 2}, if_match="*")
        assert await caller.write(f'DELETE {path}?if_value={{"a":2,"b":1}}') == {"deleted": True}
        version = (await caller.write(f"PUT {path}", 4))["revision"]
        assert await caller.write(f"DELETE {path}", if_match=f'"2", "{version}"')
        await caller.send_late_copies()
        assert (await caller.read(path))["code"] == "not_found"


@covers("publish", "commit")
async def topics_and_transactions(caller, name):
    await caller.write(f"POST /topics/{name}-topic/messages?age=60", 1)
    writes = [
        {"op": "counter.add", "name": name},
        {"op": "queue.put", "name": f"{name}-queue", "value": 1},
        {"op": "rate_limiter.acquire", "name": f"{name}-limit", "rate": 9, "per": 86400},
    ]
    for count in (1, 2):
        added, _, permits = (await caller.write("POST /transactions", writes))["results"]
        assert (added, permits["remaining"]) == (count, 9 - count)
    assert (await caller.read(f"/queues/{name}-queue"))["ready"] == 2


@covers("acquire_rate", "refund_permits")
async def limiters(caller, name):
    for kind in ("per", "window"):
        path, limit = f"/rate-limiters/{name}-{kind}", f"rate=9&{kind}=31536000"
        taken = await caller.write(f"POST {path}/acquire?{limit}&count=5")
        await caller.write(f"POST {path}/refund?{limit}&count=1&receipt={taken['receipt']}")
        assert (await caller.write(f"POST {path}/acquire?{limit}&wait=1"))["remaining"] == 4


@covers("put_item", "take_item", "acknowledge_item", "fail_item", "pause_queue", "resume_queue")
async def queues(caller, name):
    path = f"/queues/{name}"
    assert await caller.write(f"POST {path}/resume") == {"changed": False}
    assert await caller.write(f"POST {path}/pause") == {"changed": True}
    first = await caller.write(f"POST {path}/items?unique=u&expires=600", "a")
    assert await caller.write(f"POST {path}/items?unique=u", "merged") == first
    for value in "bcd":
        await caller.write(f"POST {path}/items", value)
    assert await caller.write(f"POST {path}/resume") == {"changed": True}
    lease = (await caller.write("POST /leases?ttl=60"))["id"]
    takes = [await caller.write(f"POST {path}/take?{one}") for one in ("ttl=30", f"lease={lease}")]
    takes.append(await caller.write(f"POST {path}/take?ttl=30&wait=5"))
    assert [(one["value"], one["attempt"]) for one in takes] == [("a", 1), ("b", 1), ("c", 1)]
    await caller.write(f"POST /grants/{takes[0]['id']}/ack")
    await caller.write(f"POST /grants/{takes[1]['id']}/fail?delay=600")
    await caller.write("POST /transactions", [{"op": "queue.ack", "id": takes[2]["id"]}])
    await caller.release(f"/leases/{lease}")
    await caller.send_late_copies()
    state = await caller.read(path)
    assert [state[one] for one in ("ready", "delayed", "delivered", "paused")] == [1, 1, 0, False]


@covers("create_lease", "acquire_lock", "acquire_permits")
async def locks_and_semaphores(caller, name):
    lease = (await caller.write("POST /leases?ttl=60"))["id"]
    created = caller.sent.pop()
    for owner in ("ttl=30", f"lease={lease}"):
        lock = await caller.write(f"POST /locks/{name}/acquire?{owner}")
        permit = await caller.write(f"POST /semaphores/{name}-s/acquire?permits=9&{owner}")
        assert (await caller.read(f"/semaphores/{name}-s"))["held"] == 1
        for grant in (lock, permit):
            await caller.release(f"/grants/{grant['id']}")
        await caller.send_late_copies()
        assert (await caller.read(f"/locks/{name}"))["holder"] is None
    await caller.release(f"/leases/{lease}")
    caller.sent.append(created)


@covers("campaign", "proclaim", "register", "set_health")
async def elections_and_registries(caller, name):
    service = f"/registries/{name}-r/services/s"
    term = await caller.write(f"POST /elections/{name}/campaign?ttl=30", "first")
    instance = await caller.write(f"POST {service}?ttl=30", {"address": "a"})
    for value in ("second", "third"):
        await caller.write(f"PUT /grants/{term['id']}/value", value)
    for is_healthy in (True, False):
        await caller.write(f"PUT /grants/{instance['id']}/healthy", is_healthy)
    for request, first in reversed(caller.sent):
        assert essence(await caller._until_answered(*request)) == essence(first)
    assert (await caller.read(f"/elections/{name}"))["leader"]["value"] == "third"
    listed = (await caller.read(f"{service}?unhealthy=true"))["instances"]
    assert [one["healthy"] for one in listed] == [False]
    for grant in (term, instance):
        await caller.release(f"/grants/{grant['id']}")
