"""One function for each name in `hosts.USES`."""

import asyncio
import multiprocessing
from concurrent import futures

from asgiref import sync
from django.apps import apps

from folkmoot.integrations.django import cluster

_threads = futures.ThreadPoolExecutor(2)


def orm(alias="default"):
    # Not in atomic(), which discards a broken connection when its rollback fails.
    apps.get_model("hosted.Receipt").objects.using(alias).create()


def pooled_orm():
    orm("pooled")


def async_to_sync():
    sync.async_to_sync(asyncio.to_thread)(_count)


def thread_pool():
    _threads.submit(_count).result()


def process_pool():
    with futures.ProcessPoolExecutor(1, multiprocessing.get_context("fork")) as pool:
        pool.submit(_count).result()


def _count():
    return cluster().counter("calls").add(1)
