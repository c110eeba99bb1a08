"""The Celery tasks of the Django shop. The broker is SQLite, which survives killed processes."""

import kombu.transport.sqlalchemy  # noqa: F401 - or the first task counts as memory growth
from celery import Celery
from celery.signals import after_task_publish

import folkmoot
from examples.django_site import cluster
from tests.testbeds.applications.journal import record
from tests.testbeds.applications.sites.shop import Shop

app = Celery("shop", broker="sqla+sqlite:///broker.db")
app.conf.worker_prefetch_multiplier = 0
app.conf.beat_schedule = {"report": {"task": f"{__name__}.report", "schedule": 1.0}}
shop = Shop(cluster())


@app.task(throws=(folkmoot.FolkmootError,))
def sell_later(order):
    shop.sell(order)
    record("task", name="sell_later")


@app.task
def report():
    record("task", name="report")


@after_task_publish.connect(sender=f"{__name__}.report")
def on_beat(**details):
    record("task", name="beat")
