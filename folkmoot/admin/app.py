"""The paths of the admin port, as an ASGI application."""

from __future__ import annotations

import base64
import hashlib
import json
import re
from collections.abc import Awaitable, Callable
from functools import cache, partial
from http import HTTPStatus
from importlib.resources import files
from typing import TYPE_CHECKING

from folkmoot.admin import metrics
from folkmoot.admin.actions import ACTIONS
from folkmoot.admin.http import IDENTITY, Message, Receive, Response, Send
from folkmoot.admin.page_data import VIEWS, Members, Parameters
from folkmoot.admin.questions import Caller, Conversation
from folkmoot.core.client_frames import DIRECTORY
from folkmoot.core.errors import (
    CommandError,
    FolkmootError,
    Overloaded,
    PermissionDenied,
    Unavailable,
    UsageError,
)
from folkmoot.core.state.policy import LOCAL
from folkmoot.transport.address import format_address, origin_of

if TYPE_CHECKING:
    from folkmoot.core.server.server import Server
    from folkmoot.node import Node

REQUESTS_MAX = 32
"""That wait for the server at one time."""
PAGE_TIMEOUT_S = 2.0
"""For each question of the page: longer than an election takes."""
_TOKEN_MAX = 256
_STATUSES = {
    PermissionDenied: HTTPStatus.FORBIDDEN,
    UsageError: HTTPStatus.BAD_REQUEST,
    CommandError: HTTPStatus.CONFLICT,
    FolkmootError: HTTPStatus.SERVICE_UNAVAILABLE,
}
_NO_ACTIONS = "this server has no certificates, so its page only shows: see admin.anonymous_actions"

Handler = Callable[[Message], Awaitable[Response]]
Work = Callable[[Conversation, Parameters], Awaitable[object]]


class AdminApp:
    """An ASGI application that serves a node's web console, metrics, health and status.

    Mount it in FastAPI or Starlette with `app.mount("/folkmoot", AdminApp(node))`.

    Args:
        node: The server. The application must run in the same event loop.
    """

    def __init__(self, node: Node) -> None:
        self._node = node
        self._requests = 0
        self._members = Members()
        self._paths: dict[str, Handler] = {
            "/": self._index,
            "/health/live": self._live,
            "/health/ready": self._ready,
            "/metrics": self._metrics,
            "/status.json": self._status,
            "/page/cluster": partial(self._view, self._cluster),
            **{f"/page/{one.__name__}": partial(self._view, one) for one in VIEWS},
            **{f"/do/{one.__name__}": partial(self._act, one) for one in ACTIONS},
        }

    async def __call__(self, scope: Message, receive: Receive, send: Send) -> None:
        """Answer one request."""
        if scope["type"] == "http":
            response = await self._respond(scope)
            await response.send(send)

    async def _respond(self, scope: Message) -> Response:
        path = scope["path"].removeprefix(scope.get("root_path", "")) or "/"
        handler = self._paths.get(path)
        if handler is None:
            return Response("no such path: try /, /metrics or /health/ready", HTTPStatus.NOT_FOUND)
        methods = ("POST",) if path.startswith("/do/") else ("GET", "HEAD")
        if scope["method"] not in methods:
            return Response(
                f"use {methods[0]}", HTTPStatus.METHOD_NOT_ALLOWED, methods=", ".join(methods)
            )
        self._requests += 1
        try:
            return await handler(scope)
        except FolkmootError as error:
            status = next(code for kind, code in _STATUSES.items() if isinstance(error, kind))
            return Response(str(error), status)
        finally:
            self._requests -= 1

    async def _index(self, scope: Message) -> Response:
        return _page()

    async def _live(self, scope: Message) -> Response:
        if self._node.failed is not None:
            raise Unavailable("this server has failed: see its log")
        return Response("live")

    async def _ready(self, scope: Message) -> Response:
        server = self._server()
        if server.replica.is_drained:
            raise Unavailable("this server is drained")
        with Conversation(server, Caller(LOCAL)) as talk:
            await talk.read(DIRECTORY, "count", consistency="linearizable")
        return Response("ready")

    async def _metrics(self, scope: Message) -> Response:
        with Conversation(self._server(), self._caller(scope)) as talk:
            found = await talk.ask("metrics")
        return Response(metrics.render(found), content_type=metrics.CONTENT_TYPE)

    async def _status(self, scope: Message) -> Response:
        return await self._view(lambda talk, given: talk.ask("status"), scope)

    async def _view(self, work: Work, scope: Message) -> Response:
        with Conversation(self._server(), self._caller(scope), PAGE_TIMEOUT_S) as talk:
            found = await work(talk, Parameters(scope["query_string"]))
        return Response(json.dumps(found), content_type="application/json")

    async def _cluster(self, talk: Conversation, given: Parameters) -> object:
        return await self._members.look(talk) | {
            "no_actions": self._why_no_actions,
            "you": talk.identity,
            "may_operate": talk.may("admin"),
        }

    async def _act(self, work: Work, scope: Message) -> Response:
        # A browser shows its certificate for any site's request. But no other site can add a
        # header, unless the application around this one allows that to all.
        headers = dict(scope["headers"])
        is_foreign = headers.get(b"sec-fetch-site", b"same-origin") != b"same-origin"
        if is_foreign or b"x-folkmoot-action" not in headers:
            raise PermissionDenied("actions are taken only from this server's own page")
        if self._why_no_actions:
            raise PermissionDenied(self._why_no_actions)
        return await self._view(work, scope)

    @property
    def _why_no_actions(self) -> str:
        node = self._node
        return "" if node.transport.identity or node.config.admin.anonymous_actions else _NO_ACTIONS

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
        if scheme.lower() != "bearer" or not token.strip():  # that takes no leader to know
            raise PermissionDenied("show a certificate, or a token of `folkmoot token issue NAME`")
        return Caller("", origin, token.strip())


@cache
def _page() -> Response:
    """Return the page, which may run its own script and style and nothing else."""
    text = files("folkmoot.admin").joinpath("page.html").read_text(encoding="utf-8")
    allowed = "connect-src 'self'; img-src data:"
    for tag, content in re.findall(r"<(script|style)>(.*?)</\1>", text, re.DOTALL):
        digest = base64.b64encode(hashlib.sha256(content.encode()).digest()).decode()
        allowed += f"; {tag}-src 'sha256-{digest}'"
    return Response(text, content_type="text/html; charset=utf-8", allowed=allowed)
