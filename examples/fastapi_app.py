"""FastAPI: one cluster per worker, opened with the application.

FOLKMOOT_URL=shared://./data uvicorn --workers 3 examples.fastapi_app:app
curl -X POST localhost:8000/visits
"""

from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager
from typing import Annotated

from fastapi import Depends, FastAPI, Request
from fastapi.responses import JSONResponse

import folkmoot


@asynccontextmanager
async def lifespan(app: FastAPI) -> AsyncGenerator[None]:
    async with folkmoot.open(require_url=True) as app.state.cluster:
        yield


app = FastAPI(lifespan=lifespan)


def opened(request: Request) -> folkmoot.Cluster:
    cluster: folkmoot.Cluster = request.app.state.cluster
    return cluster


Cluster = Annotated[folkmoot.Cluster, Depends(opened)]


@app.post("/visits")
async def visit(cluster: Cluster) -> dict[str, int]:
    """Count a visit across all workers. The timeout limits the wait during an outage."""
    return {"visits": await cluster.counter("visits").add(1, timeout=5)}


@app.exception_handler(folkmoot.FolkmootError)
async def unavailable(request: Request, error: folkmoot.FolkmootError) -> JSONResponse:
    return JSONResponse({"error": str(error), "applied": error.applied}, status_code=503)
