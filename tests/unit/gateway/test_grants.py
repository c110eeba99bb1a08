"""No one else gets a grant within a validity that the gateway returned."""

import asyncio
import logging
import time
from contextlib import suppress

import anyio
import pytest

import folkmoot
import folkmoot.sync
from folkmoot.gateway import leases
from folkmoot.gateway.server import serve
from folkmoot.gateway.settings import Settings
from tests.support.gateway.harness import Api, problem, running, until_waiting
from tests.support.polling import until

pytestmark = pytest.mark.real_time

LOST = (410, "grant_lost", "no")
BUSY = (409, "not_granted", "no")
DRAINING = (503, "draining", "no")


async def acquire(api, line):
    """Return a grant, with the deadline that a caller would compute."""
    sent = time.monotonic()
    grant = await api.ok(line)
    return grant | {"deadline": sent + grant["waited"] + grant["valid_for"]}


async def test_callers_of_one_session_exclude_each_other(api):
    async def increment():
        grant = await api.ok("POST locks/l/acquire?wait=20")
        value = (await api.ok("GET counters/c"))["value"]
        await api.ok(f"PUT counters/c?fence={grant['fence']}", value + 1)
        await api.ok(f"DELETE grants/{grant['id']}")

    await asyncio.gather(*(increment() for _ in range(10)))
    assert await api.cluster.counter("c").get() == 10
    assert await api.cluster.leases() == []


async def test_unrelated_callers_are_not_a_deadlock(api):
    await api.ok("POST locks/a/acquire")
    await api.ok("POST locks/b/acquire")
    waits = [api.do(f"POST locks/{name}/acquire?wait=0.1") for name in "ab"]
    assert [problem(one) for one in await asyncio.gather(*waits)] == [BUSY, BUSY]


async def test_validity_is_capped_by_max_ttl(api):
    grant = await api.ok("POST locks/l/acquire?ttl=1000")
    assert 10 < grant["valid_for"] <= 30
    assert 10 < (await api.ok(f"POST grants/{grant['id']}/renew?ttl=1e9"))["valid_for"] <= 30
    assert (await api.ok(f"POST grants/{grant['id']}/renew?ttl=1.5"))["valid_for"] == 1.5
    [lease] = await api.cluster.leases()
    assert lease.remaining <= 31


def test_session_remaining_in_the_sync_api():
    assert folkmoot.open("memory://").session_remaining() == 0
    with folkmoot.sync.open("memory://") as cluster:
        cluster.counter("c").add()
        assert 0 < cluster.session_remaining() <= 4.5


async def test_validity_counts_from_the_request_after_a_wait(api):
    first = await acquire(api, "POST locks/l/acquire?ttl=0.5")
    second = await acquire(api, "POST locks/l/acquire?ttl=0.2&wait=10")
    assert first["deadline"] <= time.monotonic()
    assert second["deadline"] > first["deadline"]
    async with api.cluster.lock("l") as held:
        assert time.monotonic() >= second["deadline"]
        assert first["token"] < second["token"] < held.token
    assert problem(await api.do(f"POST grants/{second['id']}/renew")) == LOST


@pytest.mark.slow
async def test_renewal_never_shortens_a_validity(api):
    grant = await api.ok("POST locks/l/acquire?ttl=1&label=me")
    await api.ok(f"POST grants/{grant['id']}/renew?ttl=20")
    await api.ok(f"POST grants/{grant['id']}/renew?ttl=0.1")
    assert problem(await api.do("POST locks/l/acquire?wait=1.1")) == BUSY
    assert (await api.ok("GET locks/l"))["holder"]["label"] == "me"


async def test_broken_lock_fails_renewals_and_fenced_writes(api):
    grant = await api.ok("POST locks/l/acquire")
    await api.cluster.lock("l").break_lock()
    assert problem(await api.do(f"POST grants/{grant['id']}/renew")) == LOST
    for line, body in [
        ("PUT maps/m/keys/k", 1),
        ("DELETE maps/m/keys/k", ...),
        ("PUT values/v", 1),
        ("DELETE values/v", ...),
        ("PUT counters/c", 1),
        ("POST counters/c/add", ...),
        ("POST topics/t/messages", 1),
        ("POST queues/q/items", 1),
        ("POST transactions", [{"op": "counter.add", "name": "c"}]),
    ]:
        assert problem(await api.do(f"{line}?fence={grant['fence']}", body)) == (
            409,
            "fenced",
            "no",
        )
    assert problem(await api.do(f"DELETE grants/{grant['id']}")) == LOST


async def test_renewal_detects_a_break_before_its_event_arrives(api, monkeypatch):
    grant = await api.ok("POST locks/l/acquire")
    monkeypatch.setattr(api.cluster.client, "_publish", lambda event: None)
    await api.cluster.lock("l").break_lock()
    assert problem(await api.do(f"POST grants/{grant['id']}/renew")) == LOST


@pytest.mark.slow
async def test_unconfirmed_acknowledgement_has_an_unknown_outcome(monkeypatch):
    async with running(max_ttl_s=3, timeout_s=0.2) as api:
        await api.ok("POST queues/q/items", "job")
        task = await api.ok("POST queues/q/take")
        with monkeypatch.context() as patch:
            patch.setattr(type(api.cluster.client._connections), "send", lambda *_: None)
            assert problem(await api.do(f"POST grants/{task['id']}/renew"))[::2] == (503, "unknown")
            assert problem(await api.do(f"POST grants/{task['id']}/ack"))[::2] == (504, "unknown")
            await until(lambda: api.session.is_idle)


async def test_transfer_waits_for_the_leader(api):
    election = api.cluster.election("e")
    term = await api.ok("POST elections/e/campaign?ttl=20", "a")
    assert (await api.ok("GET elections/e"))["leader"]["value"] == "a"
    successor = asyncio.create_task(api.ok("POST elections/e/campaign?wait=20&priority=9"))
    await until(election.candidates)
    await election.transfer_to((await election.candidates())[0])
    assert problem(await api.do(f"POST grants/{term['id']}/renew")) == LOST
    await anyio.sleep(0.1)
    assert (await election.leader()).token == term["token"]
    await api.ok(f"DELETE grants/{term['id']}")
    assert (await successor)["waited"] < 15


async def test_disconnected_waiter_is_withdrawn(api):
    await api.ok("POST locks/l/acquire")
    async with api.raw("POST /v1/locks/l/acquire?wait=100 HTTP/1.1\nHost: localhost\n\n"):
        await until_waiting(api, "locks/l", 1)
    await until(lambda: not api.session.waiters.used)
    await api.cluster.counter("barrier").add()
    assert (await api.ok("GET locks/l"))["waiting"] == 0
    assert len(await api.cluster.leases()) == 1


async def test_item_granted_during_a_disconnect_is_put_back(api, monkeypatch):
    granted, gone = anyio.Event(), anyio.Event()

    async def refresh_late(*args):
        granted.set()
        await gone.wait()

    monkeypatch.setattr(leases, "_STALE_SHARE", 0)
    monkeypatch.setattr(leases.Acquisition, "_refresh", refresh_late)
    await api.ok("POST queues/q/items", "job")
    async with api.raw("POST /v1/queues/q/take?ttl=30 HTTP/1.1\nHost: localhost\n\n"):
        await granted.wait()
    assert (await api.ok("GET queues/q"))["delivered"] == 1
    gone.set()
    assert (await api.ok("POST queues/q/take?wait=5"))["attempt"] == 1


async def test_semaphore(api):
    line = "POST semaphores/s/acquire?permits=3&count=2"
    grant = await api.ok(line)
    assert problem(await api.do(line)) == BUSY
    assert (await api.ok("GET semaphores/s")).items() >= {"permits": 3, "held": 2}.items()
    await api.ok(f"DELETE grants/{grant['id']}")
    await api.ok(line)


async def test_only_an_acknowledgement_removes_an_item(api):
    await api.ok("POST queues/q/items", "job")
    await api.ok("POST queues/q/take?ttl=0.1")
    for attempt, ending in [
        (2, "DELETE grants/{}"),
        (2, "POST grants/{}/fail?delay=0"),
        (3, "POST grants/{}/ack"),
    ]:
        task = await api.ok("POST queues/q/take?wait=10")
        assert (task["value"], task["attempt"]) == ("job", attempt)
        await api.ok(ending.format(task["id"]))
        assert problem(await api.do(f"POST grants/{task['id']}/ack")) == LOST
    assert problem(await api.do("POST queues/q/take")) == BUSY
    assert not any((await api.ok("GET queues/q")).values())


async def test_registration(api):
    path = "registries/r/services/api"
    async with api.events(f"{path}/events") as read:
        assert (await read())[1]["instances"] == []
        await api.ok(f"POST {path}?ttl=0.1", {"address": "expires"})
        assert [(await read())[0], (await read())[0]] == ["set", "deleted"]
    grant = await api.ok(f"POST {path}", {"address": "a:1", "metadata": {"zone": 1}})
    assert await api.cluster.registry("r").pick("api") == folkmoot.Instance("a:1", {"zone": 1})
    await api.ok(f"POST grants/{grant['id']}/renew")
    await api.ok(f"PUT grants/{grant['id']}/healthy", False)
    assert await api.ok(f"GET {path}") == {"instances": []}
    assert await api.ok("GET registries/r") == {"services": ["api"]}
    await api.ok(f"DELETE grants/{grant['id']}")
    assert await api.ok(f"GET {path}?unhealthy=true") == {"instances": []}


@pytest.mark.heavy
@pytest.mark.parametrize("ending", ["return", "raise", "cancel"])
async def test_every_shutdown_ends_waits_but_no_grant(ending, node, caplog):
    caplog.set_level(logging.DEBUG, "uvicorn")
    caplog.set_level(logging.DEBUG, "folkmoot")
    url, stop = f"folkmoot://{node.client_address}", anyio.Event()

    async def run(task_status):
        with suppress(ZeroDivisionError), anyio.CancelScope() as scope:
            async with serve(Settings(url=url, listen="127.0.0.1:0", max_ttl_s=30)) as gateway:
                task_status.started(gateway)
                await stop.wait()
                if ending == "raise":
                    raise ZeroDivisionError
                if ending == "cancel":
                    scope.cancel()
                    await anyio.sleep_forever()

    async with anyio.create_task_group() as tasks, Api(await tasks.start(run)) as api:
        grant = await acquire(api, "POST locks/l/acquire?ttl=20")
        waiter = asyncio.create_task(api.do("POST locks/l/acquire?wait=20"))
        await until_waiting(api, "locks/l", 1)
        async with api.events("counters/c/events") as read:
            await read()
            stop.set()
            assert (await read())[1]["code"] == "draining"
        assert problem(await waiter) == DRAINING
    assert time.monotonic() < grant["deadline"], "it does not wait for the grant"
    async with running(url) as api:
        assert (await api.ok("GET locks/l"))["waiting"] == 0
        assert len(await api.cluster.leases()) == 1
        await api.ok(f"POST grants/{grant['id']}/renew")
        await api.ok(f"DELETE grants/{grant['id']}")
    assert grant["id"] not in caplog.text
