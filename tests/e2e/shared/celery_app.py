"""A Celery worker that sends itself twelve increments, or one `hold`, through a memory broker."""

import os

from celery import Celery, signals

from tests.e2e.shared import apps

app = Celery(broker="memory://")
app.conf.update(worker_prefetch_multiplier=0, broker_transport_options={"polling_interval": 0.05})


@app.task
def increment():
    apps.increment()


@app.task
def hold():
    apps.hold()


@signals.worker_ready.connect
def send_tasks(**_):
    if "HOLD" in os.environ:
        hold.delay()
        return
    for _ in range(12):
        increment.delay()
