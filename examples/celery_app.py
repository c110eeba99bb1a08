"""Celery: beat on every machine, and a lock that keeps duplicate tasks from overlapping.

    folkmoot up
    export FOLKMOOT_URL=folkmoot://127.0.0.1:7400
    celery -A examples.celery_app worker                     on as many machines as you like
    celery -A examples.celery_app beat --scheduler folkmoot.integrations.celery:Scheduler

The beats elect a leader, which sends the tasks. If it stops, another takes over. The workers fork,
and each process has a separate session. The broker is a directory, so that there is nothing to
install; use your own in production.

A worker can crash between a charge and its receipt, and the next task then charges again. Pass the
invoice to the payment service as an idempotency key, so that it ignores the repeat.
"""

import os
import tempfile

from celery import Celery

import folkmoot.sync

FOLDER = os.environ.get("BROKER_FOLDER", os.path.join(tempfile.gettempdir(), "folkmoot-celery"))
os.makedirs(FOLDER, exist_ok=True)

app = Celery("example", broker="filesystem://")
app.conf.broker_transport_options = {
    "data_folder_in": FOLDER,
    "data_folder_out": FOLDER,
    "control_folder": FOLDER,
}
app.conf.beat_schedule = {
    "reminders": {"task": "examples.celery_app.send_reminders", "schedule": 1.0},
}
cluster = folkmoot.sync.open()


@app.task
def send_reminders() -> None:
    """Runs once per second, however many beat processes there are."""
    number = cluster.counter("reminders").add(1)
    print(f"reminder {number}", flush=True)
    charge.delay(f"invoice-{number}")
    charge.delay(f"invoice-{number}")  # a duplicate task, which must not charge again


@app.task
def charge(invoice: str) -> None:
    """Charge an invoice, unless it already has a receipt."""
    receipts = cluster.map("receipts")
    with cluster.lock(f"charge/{invoice}").hold(timeout=30) as held:
        if not receipts.contains(invoice):
            print(f"charged {invoice} with token {held.token}", flush=True)
            receipts.set(invoice, held.token, fence=held)
