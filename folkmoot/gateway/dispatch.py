"""Calls the handler of a request under /v1.

FastAPI declares and documents these routes, but its middleware is bypassed. It costs about as
much as the rest of a write, and its tracing would record grant IDs.
"""

from collections.abc import Iterable
from contextlib import suppress

from starlette.responses import Response
from starlette.routing import BaseRoute, Route
from starlette.types import Scope

import folkmoot
from folkmoot.gateway import idempotency
from folkmoot.gateway.binding import Parameters
from folkmoot.gateway.call import Call
from folkmoot.gateway.problems import Problem, no_route, problem_of
from folkmoot.gateway.streams import EventStream
from folkmoot.gateway.values import dumps
from folkmoot.runtime import loggers

logger = loggers.gateway


class Dispatcher:
    """Routes requests to handlers, which return JSON data, a `Response`, or None for status 204."""

    def __init__(self, routes: Iterable[BaseRoute]) -> None:
        self._routes: dict[str, list[tuple[Route, list[str], Parameters]]] = {}
        for one in routes:
            if isinstance(one, Route):
                entry = one, _methods(one), Parameters(one.endpoint)
                self._routes.setdefault(_collection(one.path), []).append(entry)

    async def respond(self, call: Call, scope: Scope) -> Response:
        """Return the response. Raises Problem or FolkmootError."""
        # Matching the encoded path keeps %2F inside a name.
        route, parameters, segments = self._find(scope["method"], scope["raw_path"].decode())
        try:
            arguments = parameters.bind(call, segments, scope["query_string"])
            if idempotency.HEADER in call.headers and idempotency.takes_key(
                scope["method"], route.name
            ):
                result = await idempotency.once(call, scope, route.endpoint, arguments)
            else:
                result = await route.endpoint(call, **arguments)
            response = _response_of(result)
        except (Problem, folkmoot.FolkmootError):
            raise
        except Exception as error:
            logger.exception("%s failed", route.name)
            raise problem_of(error) from None
        if call.etag:
            response.raw_headers.append((b"etag", call.etag.encode()))
        if call.is_replayed:
            response.raw_headers.append((b"idempotent-replayed", b"true"))
        return response

    def is_stream(self, scope: Scope) -> bool:
        """Whether a request asks for a stream."""
        with suppress(Problem):
            return _is_stream(self._find(scope["method"], scope["raw_path"].decode())[0])
        return False

    def _find(self, method: str, path: str) -> tuple[Route, Parameters, dict[str, str]]:
        allowed: list[str] = []
        for route, methods, parameters in self._routes.get(_collection(path), ()):
            if match := route.path_regex.match(path):
                allowed += methods
                if method in allowed:
                    return route, parameters, match.groupdict()
        raise no_route(", ".join(allowed))


def _collection(path: str) -> str:
    return path.removeprefix("/v1/").partition("/")[0]


def _is_stream(route: Route) -> bool:
    return getattr(route, "response_class", None) is EventStream


def _methods(route: Route) -> list[str]:
    """Return a route's methods, adding HEAD to a non-streaming GET. uvicorn omits the body."""
    methods = list(route.methods or ())
    if "GET" in methods and not _is_stream(route):
        methods.append("HEAD")
    return methods


def _response_of(result: object) -> Response:
    if result is None:
        return Response(status_code=204)
    if isinstance(result, Response):
        return result
    return Response(dumps(result), media_type="application/json")
