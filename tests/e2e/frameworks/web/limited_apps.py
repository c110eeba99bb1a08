"""Applications that admit LIMIT requests to each path, and respond with their process ID."""

import os

import folkmoot.integrations.limits  # noqa: F401

LIMIT = 40


def _options():
    return {
        "storage_uri": os.environ["FOLKMOOT_URL"].replace("shared:", "folkmoot+shared:"),
        "storage_options": {"timeout": 60},
        "strategy": os.environ["STRATEGY"],
    }


def flask_app(**options):
    from flask import Flask, request
    from flask_limiter import Limiter

    app = Flask(__name__)
    options = _options() | options
    limiter = Limiter(lambda: request.path, app=app, default_limits=[f"{LIMIT}/year"], **options)
    limiter.storage.check()  # with --preload, the workers inherit a connection
    app.get("/<key>")(lambda key: str(os.getpid()))
    return app


def fastapi_app():
    from fastapi import FastAPI, Request
    from slowapi import Limiter

    app, limiter = FastAPI(), Limiter(lambda request: request.url.path, **_options())

    @app.get("/{key}")
    @limiter.limit(f"{LIMIT}/year")
    async def pid(request: Request):
        return os.getpid()

    return app
