r"""FastAPI: a control plane with an elected controller, sharded workers and a status stream.

    FOLKMOOT_URL=shared://./data uvicorn --workers 3 --timeout-graceful-shutdown 5 \
        examples.control_plane:app

    curl -N localhost:8000/status
    curl -X PUT 'localhost:8000/services/web?replicas=5'

Users say how many replicas each service should have. The controller places the replicas in zones,
and each zone's worker runs those that are placed there. Kill a process to see its work move.
`test_control_plane.py` tests this program on a simulated cluster.
"""

import json
import os
import socket
from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager
from functools import partial
from typing import Annotated

import attrs
from fastapi import FastAPI, Query
from fastapi.responses import StreamingResponse

import folkmoot

ZONES = ["east", "north", "south", "west"]


async def place_replicas(cluster: folkmoot.Cluster, term: folkmoot.Term[str]) -> None:
    """Keep the placed replicas in line with the desired numbers. Runs in one process at a time."""
    desired, placed = cluster.map("desired", int), cluster.map("placed", str)
    async with cluster.cached(desired, placed) as live:
        async for desired_now, placed_now in live.snapshots():
            wanted = {
                f"{ZONES[number % len(ZONES)]}/{service}-{number}": service
                for service, count in desired_now.items()
                for number in range(count)
            }
            for replica, service in wanted.items():
                if replica not in placed_now:
                    await placed.set(replica, service, fence=term)
            for replica in placed_now:
                if replica not in wanted:
                    await placed.delete(replica, fence=term)


async def run_zone(
    cluster: folkmoot.Cluster, worker: str, zone: str, term: folkmoot.Term[str]
) -> None:
    """Run the replicas of a zone. Each zone has one worker at a time."""
    placed, running = cluster.map("placed", str), cluster.map("running", str)
    prefix = f"{zone}/"
    async with cluster.cached(placed.cached(prefix=prefix), running.cached(prefix=prefix)) as live:
        async for placed_now, running_now in live.snapshots():
            for replica in placed_now:
                if running_now.get(replica) != worker:
                    # Start the replica here, or adopt it from the zone's previous worker.
                    await running.set(replica, worker, fence=term)
            for replica in running_now:
                if replica not in placed_now:
                    # Stop the replica here.
                    await running.delete(replica, fence=term)


@asynccontextmanager
async def control_plane(name: str) -> AsyncGenerator[folkmoot.Cluster]:
    """Campaign to be the controller, and work on a share of the zones."""
    async with (
        folkmoot.open() as cluster,
        cluster.election("controller", str).campaign(
            on_elected=partial(place_replicas, cluster), value=name
        ),
        cluster.group("workers").join(None, name=name) as me,
        me.own(ZONES, partial(run_zone, cluster, name)),
    ):
        yield cluster


@asynccontextmanager
async def lifespan(app: FastAPI) -> AsyncGenerator[None]:
    async with control_plane(f"{socket.gethostname()}-{os.getpid()}") as app.state.cluster:
        yield


app = FastAPI(lifespan=lifespan)


@app.put("/services/{service}")
async def scale(service: str, replicas: Annotated[int, Query(ge=0, le=100)]) -> dict[str, int]:
    """Set the desired number of a service's replicas."""
    cluster: folkmoot.Cluster = app.state.cluster
    await cluster.map("desired", int).set(service, replicas, timeout=5)
    return {service: replicas}


@app.get("/status")
async def status() -> StreamingResponse:
    """Stream the whole state as server-sent events. Each event shows a single revision."""
    cluster: folkmoot.Cluster = app.state.cluster

    async def events() -> AsyncGenerator[str]:
        async with cluster.cached(
            cluster.map("desired", int),
            cluster.map("running", str),
            cluster.group("workers"),
            cluster.election("controller", str),
        ) as live:
            async for desired, running, workers, controller in live.snapshots():
                state = {
                    "desired": dict(desired),
                    "running": dict(running),
                    "workers": sorted(workers),
                    "controller": attrs.asdict(controller) if controller else None,
                }
                yield f"data: {json.dumps(state)}\n\n"

    return StreamingResponse(events(), media_type="text/event-stream")
