"""The paths of the admin port, as an ASGI application."""

from __future__ import annotations

import json
from http import HTTPStatus
from typing import TYPE_CHECKING

from folkmoot.admin import metrics
from folkmoot.admin.http import IDENTITY, Message, Receive, Response, Send
from folkmoot.admin.questions import Caller, ask, confirm
from folkmoot.core.errors import FolkmootError, Overloaded, PermissionDenied, Unavailable
from folkmoot.core.state.policy import LOCAL
from folkmoot.transport.address import format_address, origin_of

if TYPE_CHECKING:
    from folkmoot.core.server.server import Server
    from folkmoot.node import Node

REQUESTS_MAX = 32
"""That wait for the server at one time."""
_TOKEN_MAX = 256


class AdminApp:
    """Metrics, health and status of a node. It must run in the event loop of that node.

    `app.mount("/folkmoot", AdminApp(node))` puts it into FastAPI or Starlette.
    """

    def __init__(self, node: Node) -> None:
        self._node = node
        self._requests = 0
        self._paths = {
            "/": self._index,
            "/health/live": self._live,
            "/health/ready": self._ready,
            "/metrics": self._metrics,
            "/status.json": self._status,
        }

    async def __call__(self, scope: Message, receive: Receive, send: Send) -> None:
        """Answer one request."""
        if scope["type"] == "http":
            response = await self._respond(scope)
            await response.send(send)

    async def _respond(self, scope: Message) -> Response:
        handler = self._paths.get(scope["path"].removeprefix(scope.get("root_path", "")) or "/")
        if handler is None:
            return Response(f"no such path: try {', '.join(self._paths)}", HTTPStatus.NOT_FOUND)
        if scope["method"] not in ("GET", "HEAD"):
            return Response("use GET", HTTPStatus.METHOD_NOT_ALLOWED)
        self._requests += 1
        try:
            return await handler(scope)
        except PermissionDenied as error:
            return Response(str(error), HTTPStatus.FORBIDDEN)
        except FolkmootError as error:
            return Response(str(error), HTTPStatus.SERVICE_UNAVAILABLE)
        finally:
            self._requests -= 1

    async def _index(self, scope: Message) -> Response:
        return Response("\n".join(["A Folkmoot server.", *list(self._paths)[1:]]))

    async def _live(self, scope: Message) -> Response:
        if self._node.failed is not None:
            raise Unavailable("this server has failed: see its log")
        return Response("live")

    async def _ready(self, scope: Message) -> Response:
        server = self._server()
        if server.replica.is_drained:
            raise Unavailable("this server is drained")
        await confirm(server)
        return Response("ready")

    async def _metrics(self, scope: Message) -> Response:
        found = await ask(self._server(), self._caller(scope), "metrics")
        return Response(metrics.render(found), content_type=metrics.CONTENT_TYPE)

    async def _status(self, scope: Message) -> Response:
        found = await ask(self._server(), self._caller(scope), "status")
        return Response(json.dumps(found), content_type="application/json")

    def _server(self) -> Server:
        if not self._node.is_serving:
            raise Unavailable("this server is starting or stopping")
        if self._requests > REQUESTS_MAX:
            raise Overloaded(f"{REQUESTS_MAX} requests are waiting: try again")
        return self._node.server

    def _caller(self, scope: Message) -> Caller:
        origin = origin_of(format_address(*scope["client"])) if scope.get("client") else ""
        if not self._node.transport.identity:  # no TLS: nobody proves anything
            return Caller(LOCAL if self._node.config.is_embedded else "", origin)
        if identity := scope.get(IDENTITY):
            return Caller(identity, origin)
        said = dict(scope["headers"]).get(b"authorization", b"")[:_TOKEN_MAX].decode("latin-1")
        scheme, _, token = said.partition(" ")
        return Caller("", origin, token.strip() if scheme.lower() == "bearer" else "")
