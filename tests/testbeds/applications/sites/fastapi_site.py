"""The shop in FastAPI, with the async API."""

from contextlib import asynccontextmanager

import anyio
from fastapi import APIRouter

from examples.fastapi_app import Cluster, app
from tests.testbeds.applications.journal import proving, record
from tests.testbeds.applications.sites import TIMEOUT_S, WORK_S


@asynccontextmanager
async def background_work(app):
    cluster = app.state.cluster
    async with (
        cluster.election("job").campaign(on_elected=job),
        cluster.map("settings").cached() as app.state.settings,
        cluster.topic("sales").on_message(on_sale),
    ):
        yield


router = APIRouter(lifespan=background_work)


@router.post("/orders/{order}")
async def sell(order: str, cluster: Cluster):
    price, invoices = app.state.settings.get("price"), cluster.map("invoices")
    async with cluster.lock("till").hold(timeout=TIMEOUT_S) as held:
        record("granted", name="till", token=held.token)
        number = await invoices.get("last", 0, timeout=TIMEOUT_S) + 1
        await anyio.sleep(WORK_S)
        with proving("till", held):
            entries = {"last": number, str(number): order}
            await invoices.set_many(entries, fence=held, timeout=TIMEOUT_S)
        record("sold", number=number, order=order)
    record("published", revision=await cluster.topic("sales").publish(order, timeout=TIMEOUT_S))
    return {"number": number, "price": price}


async def job(term):
    record("granted", name="job", token=term.token)
    while True:
        await anyio.sleep(WORK_S)
        with proving("job", term):
            term.check()
        await anyio.sleep(WORK_S)
        with proving("job", term):
            await app.state.cluster.counter("rounds").add(1, fence=term)
        record("worked")


async def on_sale(message):
    record("received", revision=message.revision)
    record("viewed", price=app.state.settings.get("price"))


app.include_router(router)
