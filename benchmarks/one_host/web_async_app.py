"""`web_async_app.py FOLDER CHECKOUT DESCRIPTOR`: one FastAPI worker, for `web_requests.py`."""

from __future__ import annotations

import os
import socket
import sys
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager

import fastapi
import uvicorn

from benchmarks.one_host.async_calls import Payment, payment
from benchmarks.one_host.calls import new_names


def create(folder: str, checkout: str) -> fastapi.FastAPI:
    """Build the application, which prints its process ID once it has connected."""
    payments, new_name = dict[str, Payment](), new_names()

    @asynccontextmanager
    async def lifespan(_: fastapi.FastAPI) -> AsyncIterator[None]:
        async with AsyncExitStack() as stack:
            for system in checkout, "redis":
                payments[system] = await stack.enter_async_context(payment(system, folder))
            print(os.getpid(), flush=True)
            yield

    app = fastapi.FastAPI(lifespan=lifespan)

    @app.get("/{system}/web-async")
    async def serve(system: str) -> str:
        await payments[system](new_name())
        return "ok"

    return app


def main(folder: str, checkout: str, descriptor: str) -> None:
    server = uvicorn.Server(uvicorn.Config(create(folder, checkout), log_level="error"))
    server.run([socket.socket(fileno=int(descriptor))])


if __name__ == "__main__":
    main(*sys.argv[1:])
