"""Each way to have Folkmoot run code, or wait for it. A form calls `app.handle` for each item."""

import json
from contextlib import suppress
from functools import partial
from types import SimpleNamespace

import anyio

import folkmoot
from tests.contracts.grants.runtimes import result

PERIOD_S = 0.25
CROWD = 100
"""This many waiters would use up a limiter for longer than any cell waits."""
SHARD = "s"
SHARD_SUFFIX = f"/shards/{SHARD}"
"""With this ending, a cell's election is that of a group's only shard."""


def resource_of(cluster, kind, name):
    method, options = {
        "schedule": ("schedule", {"every": PERIOD_S}),
        "cursor": ("topic", {}),
        "limiter": ("rate_limiter", {"rate": 2}),
        "barrier": ("barrier", {"parties": 2}),
        "double_barrier": ("double_barrier", {"parties": 2}),
    }.get(kind, (kind, {}))
    return getattr(cluster, method)(name, **options)


async def worker(app):
    grace = 0.1 if app.cell.has(fault="cancelled finishes swallows resists") else 15
    await app.runtime.within(app.resource.worker(app.function, grace=grace), app.stay)


async def run(app):
    await result(app.resource.run(app.function))


async def take(app):
    while True:
        await app.runtime.within(app.resource.take(), app.handle)


async def cursor(app):
    async def read(messages):
        while True:
            await app.handle(await anext(messages) if app.is_async else next(messages))

    await app.runtime.within(app.resource.cursor("c", since=app.since), read)


async def callback(method, app):
    handle = getattr(app.resource, method)(app.function, since=app.since)
    await app.runtime.within(handle, app.stay)


async def on_elected(app):
    async def lead(term):
        await app.handle(term)
        await result(term.release())
        await app.runtime.sleep(PERIOD_S)

    await app.runtime.within(app.resource.campaign(on_elected=app.runtime.function(lead)), app.stay)


async def own(app):
    async def serve(_, term):
        await app.handle(term)
        await result(term.release())
        await app.runtime.sleep(PERIOD_S)

    async def as_member(me):
        await app.runtime.within(me.own([SHARD], app.runtime.function(serve)), app.stay)

    group = app.cluster.group(app.name.removesuffix(SHARD_SUFFIX))
    await app.runtime.within(group.join(None), as_member)


async def on_deposed(app):
    async def resign(_):
        await app.runtime.sleep(0.05)
        await result(campaign.resign())

    campaign = app.resource.campaign(on_elected=app.runtime.function(resign), on_lost=app.function)
    await app.runtime.within(campaign, app.stay)


async def hold(app):
    await app.runtime.within(app.resource.hold(), app.handle)


async def on_lost(app):
    grant = app.resource.acquire()
    grant.on_lost(partial(app.function, None))
    app.resource.evict(grant.token)
    await app.stay()


async def limiter(app):
    async def wait():
        with suppress(folkmoot.FolkmootError):
            await result(app.resource.acquire())

    async def work(start, count):
        for _ in range(count):
            start(wait)
        await app.runtime.sleep(PERIOD_S)
        await app.handle(None)

    await result(app.resource.acquire())
    if app.is_async and app.cell.has(fault="raises cancelled"):  # the waiters end with the code
        async with anyio.create_task_group() as tasks:
            await work(tasks.start_soon, CROWD)
    else:
        await work(app.runtime.start, CROWD if app.cell.has(fault="killed finishes resists") else 0)


async def barrier(app):
    await result(app.resource.wait())
    await app.handle(None)
    with suppress(folkmoot.BarrierBroken):
        await result(app.resource.wait())


async def double_barrier(app):
    await app.runtime.within(app.resource, app.handle)


async def http_take(app):
    query = {"wait": 20, "ttl": app.timeout_s}
    while True:
        job = app.http.post(f"/v1/queues/{app.name}/take", params=query).raise_for_status().json()
        await app.handle(SimpleNamespace(value=job["value"]))
        app.http.post(f"/v1/grants/{job['id']}/ack").raise_for_status()


async def http_events(app):
    headers = {"Last-Event-ID": str(app.since)}
    with app.http.stream("GET", f"/v1/topics/{app.name}/events", headers=headers) as response:
        for line in response.iter_lines():
            if line == "event: resync":
                await app.handle(folkmoot.Resync(None, 0))
            elif line.startswith("data: ") and "value" in (data := json.loads(line[6:])):
                await app.handle(SimpleNamespace(value=data["value"]))


FORMS = {
    "worker": worker,
    "run": run,
    "take": take,
    "schedule": run,
    "cursor": cursor,
    "on_message": partial(callback, "on_message"),
    "on_change": partial(callback, "on_change"),
    "on_elected": on_elected,
    "own": own,
    "campaign.on_lost": on_deposed,
    "election.run": run,
    "semaphore": hold,
    "grant.on_lost": on_lost,
    "limiter": limiter,
    "barrier": barrier,
    "double_barrier": double_barrier,
    "http.take": http_take,
    "http.events": http_events,
}
COMMANDS = {
    "cli.work": "queue work --codec msgpack {}",
    "cli.cron": "cron {} '* * * * * *'",
    "cli.elect": "elect {}",
    "cli.semaphore": "semaphore {}",
    "cli.lock": "lock {}",
}
RIVALS = {
    "queue": take,
    "topic": FORMS["on_message"],
    "map": FORMS["on_change"],
    "election": run,
    "lock": hold,
}
"""The form of the well-behaved client, for kinds that have no form of the same name."""
