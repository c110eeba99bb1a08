"""A Celery worker that sends itself twelve increments through an in-memory broker."""

from celery import Celery, signals

from tests.e2e.shared import apps

app = Celery(broker="memory://")
app.conf.update(worker_prefetch_multiplier=0, broker_transport_options={"polling_interval": 0.05})


@app.task
def increment():
    apps.increment()


@signals.worker_ready.connect
def send_tasks(**_):
    for _ in range(12):
        increment.delay()
