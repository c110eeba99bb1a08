"""A FastAPI request takes a lock, and a Celery task releases it.

    export FOLKMOOT_URL=shared://./data
    uvicorn examples.lock_for_task:app
    celery -A examples.lock_for_task:celery worker
    curl -X POST localhost:8000/reports/17       202, then 409 until the task has finished

A lease owns the lock, so the lock survives a restart of the web server. If the task is lost, the
lease expires. The broker is a directory, so that there is nothing else to install.
"""

import os
import tempfile

from celery import Celery
from fastapi import FastAPI, HTTPException

import folkmoot
import folkmoot.sync

FOLDER = os.environ.get("BROKER_FOLDER", os.path.join(tempfile.gettempdir(), "folkmoot-reports"))
os.makedirs(FOLDER, exist_ok=True)

app = FastAPI()
celery = Celery("reports", broker="filesystem://")
celery.conf.broker_transport_options = dict.fromkeys(
    ["data_folder_in", "data_folder_out", "control_folder"], FOLDER
)
cluster = folkmoot.sync.open()


@app.post("/reports/{number}", status_code=202)
def request_report(number: int) -> dict[str, int]:
    """Queue a report, unless it is queued or being built already."""
    # The TTL covers the task's wait in the queue.
    lease = cluster.lease(600, label=f"report {number}", timeout=5)
    try:
        grant = cluster.lock(f"report/{number}").acquire_nowait(lease=lease)
        # The ID is a secret: `argsrepr` keeps it out of Celery's logs and events.
        build_report.apply_async((number, lease.id), argsrepr=f"({number}, ...)")
    except BaseException as error:
        lease.revoke(timeout=5)
        if isinstance(error, folkmoot.WouldBlock):
            raise HTTPException(409, f"report {number} is in progress") from None
        raise
    return {"token": grant.token}


@celery.task
def build_report(number: int, lease_id: str) -> None:
    """Build a report under the request's lock. Raises LeaseLost if the task starts too late."""
    # The block renews the lease, and revokes it on exit, which releases the lock.
    with cluster.find_lease(lease_id) as lease:
        # The lease already holds the lock, so this returns its grant without waiting.
        grant = cluster.lock(f"report/{number}").acquire(lease=lease)
        report = f"report {number}, built with token {grant.token}"
        cluster.map("reports").set(str(number), report, fence=grant)
