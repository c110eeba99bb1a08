"""Extends uvicorn's HTTP connections with limits and with support for unusual clients.

The limits cover the number of connections, header size, slow senders, stalled readers and
pipelining. Clients may half-close, or use HTTP/1.0.
"""

import asyncio
import time
from typing import Any, cast

import httptools
from uvicorn.protocols.http.httptools_impl import STATUS_LINE, HttpToolsProtocol

from folkmoot.gateway.problems import Problem, invalid, overloaded
from folkmoot.gateway.settings import Limits
from folkmoot.runtime.system.local_users import LocalUsers

DISCONNECTED = "folkmoot.disconnected"
"""In a request's `state`: a future that is done once the caller has closed or half-closed."""
IS_EXCESS = "folkmoot.is_excess"
"""In a request's `state`: whether its connection was opened beyond the connection limit."""
REFUSAL = "folkmoot.refusal"
"""In a request's `state`: why the local user who sent it is refused, or ""."""
_PIPELINE_MAX = 16
_EXCESS_MAX = 128
_EXCESS_S = 1.0
"""How long a connection beyond the gateway's connection limit stays open. It may send one request,
so that /healthz still succeeds on a full gateway.
"""


class Connection(HttpToolsProtocol):
    """One HTTP connection.

    A periodic check times out slow senders and stalled readers, which is cheaper than setting
    timers for each request.
    """

    def __init__(
        self,
        limits: Limits,
        excess: "dict[Connection, None]",
        users: LocalUsers | None,
        **options: Any,
    ) -> None:
        """All connections share `excess`, which holds those over the limit, oldest first.

        `users` are the local users to serve, or None for anyone.
        """
        super().__init__(**options)
        self._limits = limits
        self._excess = excess
        self._users = users
        self._disconnected: asyncio.Future[None] = self.loop.create_future()
        self.app_state = {DISCONNECTED: self._disconnected, IS_EXCESS: False, REFUSAL: ""}
        self._receiving_since: float | None = time.monotonic()
        self._stalled_since: float | None = None
        self._header_bytes = 0
        self._unanswered = 0
        """The number of fully received requests, minus the number of finished responses. It is
        negative if a response was sent before its request's body had arrived.
        """

    def connection_made(self, transport: asyncio.Transport) -> None:  # type: ignore[override]
        """Start this connection's periodic check for timeouts.

        If the gateway is over its connection limit, close the connection after `_EXCESS_S` instead.
        If more than `_EXCESS_MAX` such connections are open, close the oldest at once.
        """
        super().connection_made(transport)
        if self._users is not None:
            self.app_state[REFUSAL] = self._users.refusal(transport.get_extra_info("socket"))
        if len(self.connections) - len(self._excess) <= self._limits.connections:
            self._check()
            return
        self.app_state[IS_EXCESS] = True
        self._excess[self] = None
        self._timer = self.loop.call_later(_EXCESS_S, self.dismiss)
        if len(self._excess) > _EXCESS_MAX:
            next(iter(self._excess)).dismiss()

    def connection_lost(self, exc: Exception | None) -> None:
        """Interrupt the connection's waits and streams."""
        super().connection_lost(exc)
        self._timer.cancel()
        self._excess.pop(self, None)
        if not self._disconnected.done():
            self._disconnected.set_result(None)

    def eof_received(self) -> bool:  # type: ignore[override]
        """Handle a half-close: end any waits, since the caller may be gone altogether.

        Returns True to keep a plain HTTP connection open for a pending response.
        """
        self._disconnected.set_result(None)
        is_complete = self._receiving_since is None
        return self._unanswered > 0 and is_complete and self.scheme == "http"

    def data_received(self, data: bytes | memoryview) -> None:
        """Parse the data, and enforce the limits on header size and pipelined requests.

        The parser would buffer a header of any length, so it gets pieces that fit the limit.
        """
        self._receiving_since = self._receiving_since or time.monotonic()
        super().data_received(b"")  # stops the idle timer
        limit = self._limits.header_bytes
        while data and not self.transport.is_closing():
            room = limit - self._header_bytes
            piece, data = data[:room], data[room:]
            self._header_bytes += len(piece)
            self._parse(piece)
            if self._header_bytes >= limit:
                detail = f"the URL and headers exceed {limit} bytes: shorten them"
                self._refuse(Problem(431, "too_large", detail))
            elif self._unanswered > _PIPELINE_MAX:
                self.transport.abort()

    def _parse(self, data: bytes | memoryview) -> None:
        """Feed data to the parser, ignoring Upgrade headers, which Java's client sends by default.

        The parser would drop the body of such a request, so the request is parsed again without the
        header. Invalid HTTP and CONNECT requests are refused.
        """
        while True:
            try:
                self.parser.feed_data(data)
                return
            except httptools.HttpParserError:
                break
            except httptools.HttpParserUpgrade as upgrade:
                method, version = self.parser.get_method(), self.parser.get_http_version()
                headers = [b"%s: %s" % one for one in self.headers if one[0] != b"upgrade"]
                if len(headers) == len(self.headers):  # CONNECT
                    break
                line = b"%s %s HTTP/%s" % (method, self.url, version.encode())
                data = b"\r\n".join([line, *headers, b"", data[upgrade.args[0] :]])
                self.parser = httptools.HttpRequestParser(self)
        hints = "is the URL percent-encoded? Is there exactly one Host header?"
        self._refuse(invalid(f"the request is not valid HTTP/1.1: {hints}"))

    def on_headers_complete(self) -> None:
        """Start handling the request, unless it asks for an upgrade, which `_parse` deals with."""
        if not self.parser.should_upgrade():
            super().on_headers_complete()
            if self.app_state[IS_EXCESS]:
                self.cycle.keep_alive = False
            if self.scope["http_version"] == "1.0":
                _send_unchunked(self.cycle)
            if self.scope["method"] != "HEAD" and not self.expect_100_continue:
                self.cycle.transport = cast("asyncio.Transport", _HeadWithBody(self.transport))

    def on_body(self, body: bytes) -> None:
        """Exempt the body from the header limit."""
        self._header_bytes = 0
        super().on_body(body)

    def on_message_complete(self) -> None:
        """Count a fully received request, and stop the timeout for receiving it."""
        if self.parser.should_upgrade():
            return
        self._receiving_since, self._header_bytes = None, 0
        self._unanswered += 1
        super().on_message_complete()
        # The response was sent before the body arrived, and reading the body stopped uvicorn's idle
        # timer. Let `_check` time out the connection instead.
        if self._unanswered == 0:
            self._receiving_since = time.monotonic()

    def on_response_complete(self) -> None:
        """Count the response. If the caller has half-closed, close after the last pending one."""
        self._unanswered -= 1
        if self._disconnected.done() and self._unanswered <= 0:
            self.transport.close()
        super().on_response_complete()

    def resume_writing(self) -> None:
        """Record that the caller is reading."""
        self._stalled_since = None
        super().resume_writing()

    def _check(self) -> None:
        now, limit_s = time.monotonic(), self._limits.transfer_s
        self._timer = self.loop.call_later(limit_s / 4, self._check)
        if self.flow.write_paused or self.transport.is_closing():
            self._stalled_since = self._stalled_since or now
            if now - self._stalled_since >= limit_s:
                self.transport.abort()
        elif self._receiving_since and now - self._receiving_since >= limit_s:
            detail = f"the request did not arrive within {limit_s:g} s: send it again"
            self._refuse(Problem(408, "request_timeout", detail))

    def dismiss(self) -> None:
        """Refuse and abort this connection, which exceeds the gateway's connection limit."""
        self._excess.pop(self, None)
        self._refuse(overloaded("connections", self._limits.connections))
        self.transport.abort()

    def _refuse(self, problem: Problem) -> None:
        # Send the error only if no response is pending. Otherwise the caller could take its "not
        # applied" for the response to an earlier request.
        if self._unanswered == 0 and not self.transport.is_closing():
            response = problem.response()
            pairs = *self.server_state.default_headers, *response.raw_headers
            headers = b"".join(b"%s: %s\r\n" % header for header in pairs)
            head = STATUS_LINE[problem.status] + headers + b"connection: close\r\n\r\n"
            self.transport.write(head + response.body)
        self.transport.close()


class _HeadWithBody:
    """One response's transport, which joins the first two writes. uvicorn writes the head and the
    body separately, even an empty one, which costs a system call and a packet each.
    """

    def __init__(self, transport: asyncio.Transport) -> None:
        self._transport = transport
        self._head: bytes | None = None

    def write(self, data: bytes) -> None:
        if self._head is None:
            self._head = data
        else:
            self._transport.write(self._head + data)
            self._head = b""

    def __getattr__(self, name: str) -> Any:
        return getattr(self._transport, name)


def _send_unchunked(cycle: Any) -> None:
    """Make uvicorn end a response by closing the connection: HTTP/1.0 has no chunks."""
    send = cycle.send

    async def send_unchunked(message: Any) -> None:
        cycle.chunked_encoding = False
        cycle.expected_content_length = len(message.get("body", b""))
        await send(message)

    cycle.send = send_unchunked
