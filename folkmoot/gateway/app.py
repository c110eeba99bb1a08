"""Assembles the routes, probes and middleware."""

import math
from typing import Any

from fastapi import FastAPI, Request, Response
from fastapi.middleware.cors import CORSMiddleware
from fastapi.responses import JSONResponse
from starlette.exceptions import HTTPException
from starlette.types import ASGIApp

import folkmoot
from folkmoot.gateway import openapi
from folkmoot.gateway.admission import Admission
from folkmoot.gateway.dispatch import Dispatcher
from folkmoot.gateway.problems import Problem, draining, problem_of
from folkmoot.gateway.reachability import Reachability
from folkmoot.gateway.routes import (
    cookies,
    counters,
    elections,
    grants,
    leases,
    limiters,
    locks,
    maps,
    queues,
    registries,
    topics,
    transactions,
)
from folkmoot.gateway.state import Gateway

_ROUTERS = (
    maps.maps,
    maps.values,
    counters.router,
    grants.router,
    leases.router,
    locks.locks,
    locks.semaphores,
    limiters.router,
    queues.router,
    topics.router,
    elections.router,
    registries.router,
    transactions.router,
    cookies.router,
)
_ROUTES = tuple(route for router in _ROUTERS for route in router.routes)
_DISPATCHER = Dispatcher(_ROUTES)
_METRICS = """\
# HELP folkmoot_gateway_info Always 1. The alerts use it to tell a gateway from a server.
# TYPE folkmoot_gateway_info gauge
folkmoot_gateway_info 1
# HELP folkmoot_certificate_reload_failed 1 while the certificate files are unusable.
# TYPE folkmoot_certificate_reload_failed gauge
folkmoot_certificate_reload_failed {}
"""
_EXPIRY_METRIC = """\
# HELP folkmoot_certificate_expiry_timestamp_seconds Earliest expiry of the HTTPS chain or a CA.
# TYPE folkmoot_certificate_expiry_timestamp_seconds gauge
folkmoot_certificate_expiry_timestamp_seconds {:.0f}
"""


class _Api(FastAPI):
    def openapi(self) -> dict[str, Any]:
        if self.openapi_schema:
            return self.openapi_schema
        document = super().openapi()
        openapi.complete(document)
        return document


def create_app(gateway: Gateway, reachability: Reachability | None) -> ASGIApp:
    """Return the ASGI application. It must be served through `connection.Connection`."""
    api = _Api(
        title="Folkmoot",
        summary="Locks, elections, maps, queues and more over HTTP.",
        version=folkmoot.__version__,
        openapi_url=None,  # also disables FastAPI's own pages, which load scripts from a CDN
        redirect_slashes=False,
        routes=list(_ROUTES),
        exception_handlers=dict.fromkeys((Problem, HTTPException, Exception), _report),
    )

    @api.get("/openapi.json", include_in_schema=False)
    async def read_openapi() -> Response:
        return JSONResponse(api.openapi())

    @api.get("/healthz", tags=["probes"], operation_id="check_health")
    async def check_health() -> dict[str, str]:
        """Fails only if the gateway needs a restart."""
        if gateway.clients.has_failed:
            raise Problem(503, "closed", "the gateway's client has stopped: restart the gateway")
        return {"status": "ok"}

    @api.get("/readyz", tags=["probes"], operation_id="check_readiness")
    async def check_readiness() -> dict[str, str]:
        """Fails while the gateway is stopping, or cannot reach the cluster."""
        if gateway.interruptions.is_stopping:
            raise draining()
        if reachability and not gateway.clients.has_sessions:
            if not await reachability.check():
                detail = "no server completes a TLS handshake: check the cluster, --url and ca.crt"
                raise Problem(503, "unavailable", detail)
        elif not gateway.clients.is_connected:
            raise Problem(503, "unavailable", "the gateway is not connected: check the cluster")
        return {"status": "ok"}

    @api.get("/metrics", include_in_schema=False)
    async def read_metrics() -> Response:
        for one in gateway.certificates:
            # Reload changed certificate files now, so that the metrics are current.
            one.current()
        has_failed = any(one.has_reload_failed for one in gateway.certificates)
        text = _METRICS.format(int(has_failed))
        if ends := [one.ends_at for one in gateway.certificates if math.isfinite(one.ends_at)]:
            text += _EXPIRY_METRIC.format(min(ends))
        return Response(text, media_type="text/plain; version=0.0.4")

    app = Admission(api, _DISPATCHER, gateway)
    if origins := gateway.settings.allowed_origins:
        exposed = ["ETag", "Retry-After", "Preference-Applied", "Idempotent-Replayed"]
        return CORSMiddleware(
            app, origins, ["*"], ["*"], allow_credentials=True, expose_headers=exposed
        )
    return app


async def _report(request: Request, error: Exception) -> Response:
    return problem_of(error).response()
