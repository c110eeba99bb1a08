"""FastAPI: an API whose tenants have plans, which can change while it runs.

export FOLKMOOT_URL=shared://./data
uvicorn --workers 3 examples.api_gateway:app
curl -i -X POST 'localhost:8000/tenants/acme/summaries?text=hello'
curl -X PUT localhost:8000/tenants/acme/plan/pro
curl localhost:8000/tenants/acme/usage
"""

import asyncio
import hashlib
from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager
from dataclasses import dataclass
from typing import Literal

from fastapi import FastAPI, Request, Response
from fastapi.responses import JSONResponse

import folkmoot


@dataclass
class Plan:
    """What a tenant may use."""

    requests_per_minute: int
    tokens_per_day: int
    concurrent: int


PLANS = {"free": Plan(5, 20_000, 1), "pro": Plan(600, 1_000_000, 8)}
TOKENS_MAX = 4000


@asynccontextmanager
async def lifespan(app: FastAPI) -> AsyncGenerator[None]:
    """Keep one connection to the cluster in each worker."""
    async with folkmoot.open() as app.state.cluster:
        yield


app = FastAPI(lifespan=lifespan)


@app.exception_handler(folkmoot.RateLimited)
async def too_many(request: Request, error: folkmoot.RateLimited) -> Response:
    """Tell the caller which limit it has reached, and when to try again."""
    return JSONResponse({"limit": error.allowance.name}, 429, error.headers)


@app.put("/tenants/{tenant}/plan/{plan}")
async def change_plan(tenant: str, plan: Literal["free", "pro"]) -> None:
    """Change a plan. It binds the tenant's next request, in every worker."""
    await app.state.cluster.map("plans", str).set(tenant, plan)


@app.post("/tenants/{tenant}/summaries")
async def summarize(tenant: str, text: str, response: Response) -> dict[str, str]:
    """Reserve the most tokens that a summary can use, and refund the rest."""
    cluster: folkmoot.Cluster = app.state.cluster
    plan = PLANS[await cluster.map("plans", str).get(tenant, "free")]
    requests = cluster.rate_limiter(f"requests/{tenant}", rate=plan.requests_per_minute, per=60)
    tokens = cluster.rate_limiter(f"tokens/{tenant}", rate=plan.tokens_per_day, window="day")
    async with cluster.transaction() as both:
        request = both.do(requests.acquire_nowait)
        reserved = both.do(tokens.acquire_nowait, TOKENS_MAX)
    response.headers.update(request.value.headers)
    used = 0

    async def ask_model() -> str:
        nonlocal used
        async with cluster.semaphore(f"running/{tenant}", permits=plan.concurrent):
            await asyncio.sleep(0.1)  # stands for a slow service
        used = min(len(text), TOKENS_MAX)
        return text[:20]

    try:
        key = hashlib.sha256(text.encode()).hexdigest()
        summaries = cluster.map(f"summaries/{tenant}", str)
        return {"summary": await summaries.get_or_compute(key, ask_model, ttl=3600)}
    finally:
        await tokens.refund(reserved.value, TOKENS_MAX - used)


@app.get("/tenants/{tenant}/usage")
async def usage(tenant: str) -> dict[str, float]:
    """Show what remains of today's tokens."""
    cluster: folkmoot.Cluster = app.state.cluster
    plan = PLANS[await cluster.map("plans", str).get(tenant, "free")]
    tokens = cluster.rate_limiter(f"tokens/{tenant}", rate=plan.tokens_per_day, window="day")
    allowance = await tokens.allowance()
    return {"remaining": allowance.remaining, "reset_after": allowance.reset_after}
