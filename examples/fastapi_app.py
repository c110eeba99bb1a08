"""FastAPI: a billing service with a lock, a queue worker, a leader and an event stream.

export FOLKMOOT_URL=shared://./data
uvicorn --workers 3 --timeout-graceful-shutdown 5 examples.fastapi_app:app
curl -N localhost:8000/sent
curl -X POST localhost:8000/invoices/4711/charge
curl -X POST localhost:8000/visits
"""

import asyncio
from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager
from functools import partial
from typing import Annotated

from fastapi import Depends, FastAPI, Request
from fastapi.responses import JSONResponse, StreamingResponse

import folkmoot


async def send_receipt(cluster: folkmoot.Cluster, job: folkmoot.Task[str]) -> None:
    """Run in any process, at least once for each job."""
    print(f"sending the receipt for {job.value}", flush=True)
    await cluster.counter("sent").add(1, fence=job)


async def report(cluster: folkmoot.Cluster, term: folkmoot.Term[None]) -> None:
    """Run in one process at a time, until it is cancelled at the end of the term."""
    while True:
        print(f"receipts sent: {await cluster.counter('sent').get()}", flush=True)
        await asyncio.sleep(60)


@asynccontextmanager
async def lifespan(app: FastAPI) -> AsyncGenerator[None]:
    """At shutdown, resign, let the running jobs finish, and then close the cluster."""
    async with (
        folkmoot.open() as cluster,
        cluster.queue("emails", str).worker(partial(send_receipt, cluster), ttl=60),
        cluster.election("reporter").campaign(on_elected=partial(report, cluster)),
    ):
        app.state.cluster = cluster
        yield


app = FastAPI(lifespan=lifespan)


def opened(request: Request) -> folkmoot.Cluster:
    cluster: folkmoot.Cluster = request.app.state.cluster
    return cluster


Cluster = Annotated[folkmoot.Cluster, Depends(opened)]


@app.post("/invoices/{invoice}/charge")
async def charge(invoice: str, cluster: Cluster) -> dict[str, bool]:
    """Charge an invoice once, whichever processes receive the requests."""
    receipts = cluster.map("receipts")
    async with cluster.lock(f"invoice/{invoice}").hold(timeout=5) as held:
        if await receipts.contains(invoice, timeout=5):
            return {"charged": False}
        # Call the payment service here, with `invoice` as the idempotency key.
        async with cluster.transaction(timeout=5) as transaction:
            transaction.do(receipts.set, invoice, "paid", fence=held)
            transaction.do(cluster.queue("emails", str).put, invoice)
    return {"charged": True}


@app.get("/sent")
async def sent(cluster: Cluster) -> StreamingResponse:
    """Stream the number of sent receipts as server-sent events."""

    async def events() -> AsyncGenerator[str]:
        async with cluster.counter("sent").watch(initial=True) as changes:
            async for change in changes:
                count = change.snapshot if isinstance(change, folkmoot.Resync) else change.value
                yield f"data: {count}\n\n"

    return StreamingResponse(events(), media_type="text/event-stream")


@app.post("/visits")
async def visit(cluster: Cluster) -> dict[str, int]:
    """Count a visit across all workers. The timeout limits the wait during an outage."""
    return {"visits": await cluster.counter("visits").add(1, timeout=5)}


@app.exception_handler(folkmoot.FolkmootError)
async def unavailable(request: Request, error: folkmoot.FolkmootError) -> JSONResponse:
    return JSONResponse({"error": str(error), "applied": error.applied}, status_code=503)
