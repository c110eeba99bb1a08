"""The paths of the admin port, as an ASGI application."""

from __future__ import annotations

import base64
import hashlib
import json
import math
import re
from collections.abc import Awaitable, Callable
from functools import cache, partial
from http import HTTPStatus
from importlib.resources import files
from typing import TYPE_CHECKING, Any, Protocol

from folkmoot.client.url import SCHEME, SECURE_SCHEME
from folkmoot.core.diagnostics.printable import shell_word
from folkmoot.core.errors import (
    CommandError,
    FolkmootError,
    Overloaded,
    PermissionDenied,
    TooLarge,
    Unavailable,
    UsageError,
)
from folkmoot.core.protocol.address import format_address, origin_of
from folkmoot.core.protocol.client_frames import DIRECTORY
from folkmoot.core.state.access.policy import LOCAL
from folkmoot.core.types import STALL_S
from folkmoot.server.admin import metrics
from folkmoot.server.admin.actions import ACTIONS
from folkmoot.server.admin.findings import JobSurvey, as_row
from folkmoot.server.admin.http import (
    CERTIFICATE_ENDS_AT,
    FOREIGN_HOST,
    IDENTITY,
    Message,
    Receive,
    Response,
    Send,
    has_foreign_host,
    read_body,
)
from folkmoot.server.admin.page_data import VIEWS, Members, Parameters
from folkmoot.server.admin.questions import Caller, Conversation
from folkmoot.server.reports.queues import queue_summary

if TYPE_CHECKING:
    from folkmoot.core.config import AdminConfig, NodeConfig
    from folkmoot.core.protocol.link import Transport
    from folkmoot.server.server import Server

REQUESTS_MAX = 32
"""The maximum number of HTTP requests that may wait for the server at once."""
PAGE_TIMEOUT_S = 2.0
"""The timeout of each request that the console makes to the server. It is longer than a typical
Raft election.
"""
_TOKEN_MAX = 256
_STATUSES = {
    PermissionDenied: HTTPStatus.FORBIDDEN,
    TooLarge: HTTPStatus.REQUEST_ENTITY_TOO_LARGE,
    UsageError: HTTPStatus.BAD_REQUEST,
    CommandError: HTTPStatus.CONFLICT,
    FolkmootError: HTTPStatus.SERVICE_UNAVAILABLE,
}
_NO_ACTIONS = "this server has no certificates, so its page only shows: see admin.anonymous_actions"
_DATA_PATHS = (
    "/data/entries",
    "/data/entry",
    "/do/set_entry",
    "/do/delete_entry",
    "/do/retry_dead",
    "/do/discard_dead",
)
_METHODS = {"do": ("POST",), "data": ("GET", "HEAD", "POST")}
"""The allowed HTTP methods, by first path segment. Data reads also accept POST, because a key can
be too long for a URL.
"""
_RECEIVE = "folkmoot.receive"

Handler = Callable[[Message], Awaitable[Response]]
Work = Callable[[Conversation, Parameters], Awaitable[object]]


class AdminNode(Protocol):
    """The members of `Node` that the admin application uses."""

    config: NodeConfig
    failed: BaseException | None
    server: Server
    transport: Transport

    @property
    def is_serving(self) -> bool:
        """Whether the server has started and is not stopping."""


class AdminApp:
    """An ASGI application that serves a node's web console, metrics, health and status.

    Mount it in FastAPI or Starlette with `app.mount("/folkmoot", AdminApp(node))`.

    Your application must then provide HTTPS. A node with certificates requires an access token. One
    without shows resource and client names to anyone who can reach the path, and also data if
    `admin.browse_data` is on. Data requests are subject to a host check, so add your site's name to
    `admin.allowed_hosts`.

    Fields of `/status.json` and `Cluster.status()`, and when to investigate:

    * `storage.compaction_index`, `compacting`: The index falls far behind `applied_index`, or
      compaction never stops.
    * `storage.snapshot_bytes`, `live_bytes`: The snapshot is well over twice the live data.
    * `storage.size_bytes`, `first_index`: The log stays near `log_keep_bytes_max`, which means that
      a member lags.
    * `storage.free_bytes`, `reserve_bytes`: Free space nears the reserve. The reserve grows with
      what the next compaction must write.
    * `storage.memory_free_bytes`, `memory_reserve_bytes`: Free memory nears the reserve. Null means
      unknown, or no reserve.
    * `storage.sync_ms`, `sync_ewma_ms`, `slowest_sync_ms`: The fsync time rises. These are the
      median of the last 15, a moving average, and the recent maximum.
    * `storage.stalled_s`: It reaches 3. It is the age of the disk operation in progress.
    * `recent_elections`, `recent_sessions_lost`: They are not 0. Each event is counted by one
      server, so add up all members.
    * `loop.turn_ms_p99`, `turn_ms_p999`, `longest_turn_ms`: Event loop iterations approach
      `raft.heartbeat_s`, for example because of a large custom state machine.
    * `loop.stalls`: It rises. It counts event loop delays of over half an election timeout while
      this server leads.
    * `limits`, `limits_refusing`: The `state` of a limit is `near` or `reached`. Only
      administrators see `limits`.
    * `backlogs`, `backlogs_full`: A topic's cursor is far behind, or so far that `publish()` is
      refused. Only administrators see `backlogs`.
    * `differing_resources`, `broken_resources`: A resource has diverged or is broken.
    * `silent_holders`: A stalled process on `shared://` keeps something that others wait for.
    * `members[].last_contact_s`, `stalled_s`, `round_trip_ms`, `state`, `snapshot`: On the leader:
      one of the times rises, or `state` stays `prefix`, which means that the member needs a
      snapshot.
    * `receiving`: A snapshot transfer makes no progress.

    Args:
        node: The `Node`. The application must run in the same event loop.
    """

    def __init__(self, node: AdminNode) -> None:
        self._node = node
        self._requests = 0
        self._members = Members()
        self._jobs = JobSurvey()
        self._paths: dict[str, Handler] = {
            "/": self._index,
            "/health/live": self._live,
            "/health/ready": self._ready,
            "/metrics": self._metrics,
            "/status.json": self._status,
            "/page/cluster": partial(self._view, self._cluster),
            **{f"/page/{one.__name__}": partial(self._view, one) for one in VIEWS},
            **{f"/do/{one.__name__}": partial(self._act, one) for one in ACTIONS},
            **{path: partial(self._data, path) for path in _DATA_PATHS},
        }

    async def __call__(self, scope: Message, receive: Receive, send: Send) -> None:
        """Answer one request."""
        if scope["type"] == "http":
            response = await self._respond({**scope, _RECEIVE: receive})
            await response.send(send)

    async def _respond(self, scope: Message) -> Response:
        path = scope["path"].removeprefix(scope.get("root_path", "")) or "/"
        handler = self._paths.get(path)
        if handler is None:
            return Response("no such path: try /, /metrics or /health/ready", HTTPStatus.NOT_FOUND)
        methods = _METHODS.get(path.split("/")[1], ("GET", "HEAD"))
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
        return _page(self._settings.browse_data)

    async def _live(self, scope: Message) -> Response:
        if self._node.failed is not None:
            raise Unavailable("this server has failed: see its log")
        return Response("live")

    async def _ready(self, scope: Message) -> Response:
        server = self._server()
        if server.replica.is_drained:
            raise Unavailable("this server is drained")
        if (stalled_s := server.disk.stalled_s) >= STALL_S:
            raise Unavailable(f"this server's disk has not responded for {stalled_s:.0f} s")
        with Conversation(server, Caller(LOCAL)) as connection:
            await connection.read(DIRECTORY, "count", consistency="linearizable")
        return Response("ready")

    async def _metrics(self, scope: Message) -> Response:
        with Conversation(self._server(), self._caller(scope)) as connection:
            found = await connection.ask("metrics") | {
                "queues": await queue_summary(connection.ask)
            }
        return Response(metrics.render(found), content_type=metrics.CONTENT_TYPE)

    async def _status(self, scope: Message) -> Response:
        return await self._view(lambda connection, given: connection.ask("status"), scope)

    async def _view(self, work: Work, scope: Message) -> Response:
        with Conversation(self._server(), self._caller(scope), PAGE_TIMEOUT_S) as connection:
            found = await work(connection, Parameters(scope["query_string"]))
        return Response(json.dumps(found), content_type="application/json")

    async def _cluster(self, connection: Conversation, given: Parameters) -> object:
        found = await self._members.look(connection)
        return found | {
            "findings": [as_row(one) for one in await self._jobs.look(connection)],
            "program": f"folkmoot --url {shell_word(self._url(found['members']), 'URL')}",
            "no_actions": self._why_no_actions,
            "you": connection.identity,
            "may_operate": connection.may("admin"),
        }

    def _url(self, members: list[dict[str, Any]]) -> str:
        """Return the URL with which a command reaches this cluster."""
        scheme = SECURE_SCHEME if self._node.transport.identity else SCHEME
        return scheme + ",".join(one["client_address"] for one in members)

    async def _act(self, work: Work, scope: Message) -> Response:
        _check_same_origin(scope)
        self._check_actions_allowed()
        return await self._view(work, scope)

    async def _data(self, path: str, scope: Message) -> Response:
        """Serve a request that reads or edits stored data."""
        admin = self._settings
        if not admin.browse_data:
            raise PermissionDenied("data browsing is off on this server: set admin.browse_data")
        _check_same_origin(scope)
        _check_origin_header(scope)
        # Raise if the node is not serving: its transport, used below, may not exist yet.
        self._server()
        # A mounted application has no `HttpServer` in front of it to check the host.
        hosts = f"{admin.listen},{admin.allowed_hosts}"
        if not self._node.transport.identity and has_foreign_host(scope, hosts):
            return Response(FOREIGN_HOST, HTTPStatus.MISDIRECTED_REQUEST)
        if path.startswith("/do/"):
            self._check_actions_allowed()
        caller = self._data_caller(scope)

        from folkmoot.server.admin.data_edits import EDITS
        from folkmoot.server.admin.data_views import READS

        work: Work = {one.__name__: one for one in (*READS, *EDITS)}[path.rpartition("/")[2]]
        with Conversation(self._server(), caller, PAGE_TIMEOUT_S) as connection:
            await connection.read(DIRECTORY, "count")  # authenticate before reading the body
            body = await read_body(scope[_RECEIVE]) if scope["method"] == "POST" else b""
            found = await work(connection, Parameters(scope["query_string"], body))
        return Response(json.dumps(found), content_type="application/json")

    def _check_actions_allowed(self) -> None:
        if self._why_no_actions:
            raise PermissionDenied(self._why_no_actions)

    @property
    def _settings(self) -> AdminConfig:
        return self._node.config.admin

    @property
    def _why_no_actions(self) -> str:
        is_allowed = self._node.transport.identity or self._settings.anonymous_actions
        return "" if is_allowed else _NO_ACTIONS

    def _server(self) -> Server:
        if not self._node.is_serving:
            raise Unavailable("this server is starting or stopping")
        if self._requests > REQUESTS_MAX:
            raise Overloaded(f"{REQUESTS_MAX} requests are waiting: try again")
        return self._node.server

    def _caller(self, scope: Message) -> Caller:
        origin = origin_of(format_address(*scope["client"])) if scope.get("client") else ""
        if not self._node.transport.identity:  # without TLS, callers are not authenticated
            return Caller(LOCAL if self._node.config.is_embedded else "", origin)
        if identity := scope.get(IDENTITY):
            ends_at = scope.get(CERTIFICATE_ENDS_AT, math.inf)
            return Caller(identity, origin, certificate_ends_at=ends_at)
        header = dict(scope["headers"]).get(b"authorization", b"")[:_TOKEN_MAX].decode("latin-1")
        scheme, _, token = header.partition(" ")
        # Reject a missing token here, so that the error does not depend on having a leader.
        if scheme.lower() != "bearer" or not token.strip():
            raise PermissionDenied("show a certificate, or a token of `folkmoot token issue NAME`")
        return Caller("", origin, token.strip())

    def _data_caller(self, scope: Message) -> Caller:
        """Return the caller for a request that reads or edits stored data.

        On an embedded node without TLS, other requests run as `LOCAL`, which has full permissions.
        Data requests run as an anonymous caller instead.
        """
        caller = self._caller(scope)
        return Caller("", caller.origin) if caller.identity == LOCAL else caller


def _check_same_origin(scope: Message) -> None:
    # Prevent cross-site request forgery. A browser presents its client certificate whichever site
    # makes the request. Another site cannot add our custom header unless the enclosing application
    # allows that through CORS, and Sec-Fetch-Site covers that case.
    headers = dict(scope["headers"])
    is_foreign = headers.get(b"sec-fetch-site", b"same-origin") != b"same-origin"
    if is_foreign or b"x-folkmoot-action" not in headers:
        raise PermissionDenied("this request is accepted only from this server's own page")


def _check_origin_header(scope: Message) -> None:
    """Raise PermissionDenied if Origin differs from Host, unless Sec-Fetch-Site is present.

    Browsers send Sec-Fetch-Site only to HTTPS and loopback URLs. This check detects cross-site
    requests to other URLs.
    """
    headers = dict(scope["headers"])
    origin = None if b"sec-fetch-site" in headers else headers.get(b"origin")
    if origin is not None and origin.partition(b"://")[2] != headers.get(b"host"):
        raise PermissionDenied(
            "the Origin and Host headers differ: use this server's own page, and configure any "
            "proxy to preserve Host"
        )


def load_pages() -> None:
    """Read the console's files now, instead of at its first request."""
    for browse_data in False, True:
        _page(browse_data)


@cache
def _page(browse_data: bool) -> Response:
    """Return the console's HTML, with a security policy that allows only its own scripts and
    styles.
    """
    text = files("folkmoot.server.admin").joinpath("page.html").read_text(encoding="utf-8")
    if browse_data:
        browser = files("folkmoot.server.admin").joinpath("data.html").read_text(encoding="utf-8")
        text = text.replace("</html>", f"{browser}</html>")
    allowed = "connect-src 'self'; img-src data:"
    for tag in "style", "script":
        allowed += f"; {tag}-src"
        for content in re.findall(rf"<{tag}>(.*?)</{tag}>", text, re.DOTALL):
            digest = base64.b64encode(hashlib.sha256(content.encode()).digest()).decode()
            allowed += f" 'sha256-{digest}'"
    return Response(text, content_type="text/html; charset=utf-8", allowed=allowed)
