"""The Flask application that `web_requests.py` serves, with each handler on Folkmoot and Redis."""

from __future__ import annotations

import itertools
import os
from collections.abc import Callable
from functools import partial

import flask

import folkmoot.sync
from benchmarks.harness import redis_server

Handlers = dict[str, Callable[[str], object]]
"""The handler of each row. Its argument is an invoice number that no other request has."""


def folkmoot_handlers(directory: str) -> Handlers:
    cluster = folkmoot.sync.open(f"shared://{directory}")
    receipts, flags = cluster.map("receipts"), cluster.map("flags")
    flags.set("beta", 1)
    view = flags.cached()

    def charge(invoice: str, lock_name: str = "") -> None:
        with cluster.lock(lock_name or invoice).hold(timeout=5) as held:
            if not receipts.contains(invoice, timeout=5):
                receipts.set(invoice, "paid", fence=held, timeout=5)

    def charge_under_mutex(invoice: str) -> None:
        with cluster.mutex(invoice):
            if not receipts.contains(invoice):
                receipts.set(invoice, "paid")

    return {
        "web-lock": charge,
        "web-threads": charge,
        "web-mutex": charge_under_mutex,
        "web-contended": partial(charge, lock_name="contended"),
        "web-flag": lambda _: flags.get("beta"),
        "web-view": lambda _: view["beta"],
    }


def redis_handlers(folder: str, poll_s: float) -> Handlers:
    locks = redis_server.connect(folder, redis_server.UNSYNCED)
    data = redis_server.connect(folder, redis_server.SYNCED)
    data.set("beta", 1)

    def charge(invoice: str, lock_name: str = "") -> None:
        with locks.lock(lock_name or invoice, timeout=30, sleep=poll_s):
            if not data.exists(invoice):
                data.set(invoice, "paid")

    return {
        "web-lock": charge,
        "web-threads": charge,
        "web-mutex": charge,
        "web-contended": partial(charge, lock_name="contended"),
        "web-flag": lambda _: data.get("beta"),
        "web-view": lambda _: data.get("beta"),
    }


def create(folder: str, checkout: str) -> flask.Flask:
    """Build one worker's application, and print its process ID once it has connected."""
    app, invoices = flask.Flask(__name__), itertools.count(os.getpid() << 32)
    handlers = {
        checkout: folkmoot_handlers(f"{folder}/{checkout}"),
        "redis": redis_handlers(folder, poll_s=0.1),  # redis-py's default
        "redis-polling": redis_handlers(folder, poll_s=0.001),
    }

    @app.get("/<system>/<row>")
    def serve(system: str, row: str) -> str:
        handlers[system][row](str(next(invoices)))
        return "ok"

    os.write(1, b"%d\n" % os.getpid())  # in one piece, as the workers share the pipe
    return app
