"""Checks a request's user, Host, Origin, token and size before any handler runs."""

import functools
import ipaddress
import re
import time

from starlette.responses import Response
from starlette.types import ASGIApp, Receive, Scope, Send

import folkmoot
from folkmoot.gateway import stream_cookie
from folkmoot.gateway.call import Call
from folkmoot.gateway.connection import DISCONNECTED, IS_EXCESS, REFUSAL
from folkmoot.gateway.dispatch import Dispatcher
from folkmoot.gateway.problems import Problem, invalid, overloaded, problem_of
from folkmoot.gateway.state import Gateway
from folkmoot.gateway.streams import failed_stream

_PROBES = ("/healthz", "/readyz", "/metrics")
_FAIL_FAST_S = 0.5
"""How long a request with `Prefer: fail-fast` waits for a connection to the cluster."""
_LISTS = {
    b"accept": b",",
    b"cookie": b";",
    b"if-match": b",",
    b"if-none-match": b",",
    b"prefer": b",",
}
_HOST = re.compile(r"(?:\[([0-9a-f:.]+)\]|([\w.-]+?)\.?)(?::[0-9]+)?", re.ASCII)


class Admission:
    """ASGI middleware that dispatches requests under /v1, and passes others to `app`."""

    def __init__(self, app: ASGIApp, dispatcher: Dispatcher, gateway: Gateway) -> None:
        self._dispatcher = dispatcher
        self._app = app
        self._gateway = gateway
        self._hosts = frozenset({"localhost", *map(str.lower, gateway.settings.allowed_hosts)})

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Check the request and pass it to its handler. Send a refusal as a problem response."""
        path = scope["path"]
        headers = _combined(scope["headers"])
        try:
            if scope["state"][IS_EXCESS] and path != "/healthz":
                raise overloaded("connections", self._gateway.settings.limits.connections)
            if path not in _PROBES:
                if refusal := scope["state"][REFUSAL]:
                    raise Problem(403, "permission_denied", refusal)
                self._check_site(headers)
            if path.startswith("/v1/"):
                await self._admit(headers, scope, receive, send)
            else:
                await self._app(scope, receive, send)
        except (Problem, folkmoot.FolkmootError) as error:
            await self._refusal(problem_of(error), headers, scope)(scope, receive, send)

    def _refusal(self, problem: Problem, headers: dict[bytes, bytes], scope: Scope) -> Response:
        is_event_source = b"text/event-stream" in headers.get(b"accept", b"").lower()
        if problem.is_temporary and is_event_source and self._dispatcher.is_stream(scope):
            return failed_stream(problem)
        return problem.response()

    async def _admit(
        self, headers: dict[bytes, bytes], scope: Scope, receive: Receive, send: Send
    ) -> None:
        gateway, now = self._gateway, time.monotonic()
        authorization = headers.get(b"authorization", b"").decode("latin-1")
        if not authorization and b"cookie" in headers and self._dispatcher.is_stream(scope):
            authorization = stream_cookie.authorization_in(headers[b"cookie"])
        patience_s = _FAIL_FAST_S if b"fail-fast" in headers.get(b"prefer", b"") else None
        client = await gateway.clients.client_for(authorization, patience_s)
        call = Call(gateway, client, headers, bytearray(), now, scope["state"][DISCONNECTED])
        client.requests += 1
        client.used_at = now
        try:
            await self._read_body(call, receive)
            if patience_s is not None:
                await client.wait_connected(patience_s)
            response = await self._dispatcher.respond(call, scope)
            await response(scope, receive, send)
        finally:
            client.requests -= 1
            client.body_bytes.give(len(call.body))

    def _check_site(self, headers: dict[bytes, bytes]) -> None:
        """Raise Problem if the request's Host or Origin is not allowed.

        This keeps out foreign web pages, which can reach even a loopback port, either directly or
        by DNS rebinding.
        """
        host = headers.get(b"host", b"").decode("latin-1")
        if not _is_allowed_host(host, self._hosts):
            detail = f"Host {host!r:.100} is not allowed: start the gateway with --allow-host"
            raise Problem(421, "host_not_allowed", detail)
        if b"origin" in headers or headers.get(b"sec-fetch-site") in (b"cross-site", b"same-site"):
            origin = headers.get(b"origin", b"null").decode("latin-1")
            if origin not in self._gateway.settings.allowed_origins:
                detail = f"Origin {origin!r:.100} is not allowed: add it with --allow-origin"
                raise Problem(403, "origin_not_allowed", detail)

    async def _read_body(self, call: Call, receive: Receive) -> None:
        limit = self._gateway.settings.limits.body_bytes
        declared = int(call.headers.get(b"content-length", 0))
        has_more = declared > 0 or b"transfer-encoding" in call.headers
        while has_more and max(declared, len(call.body)) <= limit:
            message = await receive()
            if message["type"] != "http.request":
                raise invalid("the connection closed before the end of the body")
            call.client.body_bytes.take(len(message["body"]))
            call.body += message["body"]
            has_more = message["more_body"]
        if max(declared, len(call.body)) > limit:
            raise Problem(413, "too_large", f"the body exceeds {limit} bytes: send less at once")


def _combined(pairs: list[tuple[bytes, bytes]]) -> dict[bytes, bytes]:
    """Return the headers by name.

    If a header in `_LISTS` is repeated, its values are joined. For any other, the last value wins.
    """
    headers = dict(pairs)
    if len(headers) < len(pairs):
        for name, separator in _LISTS.items():
            if name in headers:
                headers[name] = separator.join(value for key, value in pairs if key == name)
    return headers


@functools.lru_cache(maxsize=64)
def _is_allowed_host(header: str, names: frozenset[str]) -> bool:
    """Whether a Host header is one of `names`, or an IP address, which DNS rebinding cannot use."""
    if not (match := _HOST.fullmatch(header.lower())):
        return False
    try:
        ipaddress.ip_address(match[1] or match[2])
    except ValueError:
        return match[2] in names
    return True
