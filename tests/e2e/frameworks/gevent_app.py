"""A WSGI and Celery application whose jobs finish only if four of them can wait at once."""

import os
import time

from celery import Celery
from celery.signals import worker_ready

import folkmoot.sync

NAME = os.environ["JOB_NAME"]
cluster = folkmoot.sync.open()
cluster.counter(f"{NAME}/imports").add(1)  # with --preload: before the fork and the patch
celery = Celery(broker="memory://")


@celery.task
def job():
    arrived, done = cluster.counter(f"{NAME}/arrived"), cluster.counter(f"{NAME}/done")
    number = arrived.add(1)
    arrived.wait_for(at_least=4)
    if number == 1:
        cluster.lock(f"{NAME}/kept").acquire()  # until the worker exits
    with cluster.lock(NAME):
        seen = done.get()
        time.sleep(0.01)
        done.set(seen + 1)


@worker_ready.connect
def send_jobs(**_):
    for _number in range(4):
        job.delay()


def wsgi(_environ, start_response):
    job()
    start_response("200 OK", [])
    return [b"done"]
