"""A small HTTP/1.1 server for an ASGI application, on h11: one request for each connection.

The server shares its event loop with consensus, and anyone may connect. It therefore limits the
number, rate, duration and size of connections. A flood can make this port unusable, but does not
disturb the cluster.
"""

from __future__ import annotations

import ipaddress
import math
import re
from collections.abc import Awaitable, Callable, MutableMapping
from contextlib import suppress
from http import HTTPStatus
from typing import Any
from urllib.parse import unquote, urlsplit

import anyio
import attrs
import h11
from anyio.abc import ByteStream, SocketAttribute, SocketStream, TaskGroup, TaskStatus

from folkmoot.core.errors import ConfigError, TooLarge, UsageError
from folkmoot.core.protocol.address import cause_of, format_address, parse_address
from folkmoot.runtime import loggers
from folkmoot.runtime.cancellation.shelter import protect_task
from folkmoot.runtime.system.descriptors import is_one_of_the_last
from folkmoot.runtime.system.event_loop import accept_stream
from folkmoot.runtime.system.local_users import LocalUsers
from folkmoot.transport.credentials import Credentials
from folkmoot.transport.secure_stream import SecureStream
from folkmoot.transport.tls import RECORD_BYTES, Tls

log = loggers.server

Message = MutableMapping[str, Any]
Receive = Callable[[], Awaitable[Message]]
Send = Callable[[Message], Awaitable[None]]
Application = Callable[[Message, Receive, Send], Awaitable[None]]

IDENTITY = "folkmoot.identity"
"""The key in a request's scope for the subject of the client's certificate."""
CERTIFICATE_ENDS_AT = "folkmoot.certificate_ends_at"
"""The key in a request's scope for the expiry of the client's certificate, in Unix seconds."""
CONNECTIONS_MAX = 64
"""The maximum number of open connections. At the limit, a new connection evicts the oldest."""
ACCEPTS_PER_S = 50
TIMEOUT_S = 10.0
"""The time limit for a whole connection, including its handshake, request and response."""
HEAD_BYTES_MAX = 8 << 10
HEAD_LINES_MAX = 64
BODY_BYTES_MAX = 1 << 20
_READ_BYTES = 1 << 10
_HEAD_END = re.compile(rb"\n\r?\n")
_BLANKS_MAX = 16
_UNUSUAL = re.compile(rb"[ \t]{%d}|[\x00-\x08\x0b\x0c\x0e-\x1f]" % _BLANKS_MAX)
"""Matches input that is rejected before h11 parses it. h11 takes seconds to reject a header with
many blanks followed by a control character.
"""
_PAUSE_S = 0.005
"""The pause for each piece of a request that is read, which limits the load on the event loop.
While reading headers, connections pause under a shared lock, so the rate limit applies to all of
them together.
"""
_LINGER_S = 1.0
_FORBIDDEN = "default-src 'none'; frame-ancestors 'none'; base-uri 'none'; form-action 'none'; "
_MONITORING_PATHS = "/metrics", "/health/"
"""Paths that skip the Host check, unless the port is on loopback. Monitoring tools reach them under
arbitrary host names, and by default they reveal no resource or client names.
"""
FOREIGN_HOST = (
    "without TLS this port answers to its address only: use that, or localhost, or add the host "
    "name to admin.allowed_hosts"
)
_GONE = OSError, anyio.BrokenResourceError, anyio.EndOfStream, anyio.TypedAttributeLookupError


@attrs.frozen
class Response:
    """A complete HTTP response."""

    text: str
    status: int = HTTPStatus.OK
    content_type: str = "text/plain; charset=utf-8"
    allowed: str = ""
    """Content-Security-Policy directives that relax the default policy, which forbids
    everything.
    """
    methods: str = ""
    """The value of the Allow header, for a 405 response."""

    async def send(self, send: Send) -> None:
        """Send this response through an ASGI `send` callable."""
        body = self.text.removesuffix("\n").encode() + b"\n"
        headers = [
            (b"content-type", self.content_type.encode()),
            (b"content-length", b"%d" % len(body)),
            (b"content-security-policy", (_FORBIDDEN + self.allowed).strip().encode()),
            (b"referrer-policy", b"no-referrer"),
            (b"cache-control", b"no-store"),
            (b"x-content-type-options", b"nosniff"),
        ]
        headers += [(b"allow", self.methods.encode())] if self.methods else []
        await send({"type": "http.response.start", "status": int(self.status), "headers": headers})
        await send({"type": "http.response.body", "body": body})


def has_foreign_host(scope: Message, allowed_hosts: str) -> bool:
    """Return whether the request's Host header is malformed or is a name that is not allowed.

    IP addresses, `localhost`, `allowed_hosts` and a missing header are accepted. Any other name may
    belong to a web page that has pointed its own name at this machine (DNS rebinding).
    """
    try:
        host = _host_name(dict(scope["headers"]).get(b"host", b"").decode())
        if host and host != "localhost" and host not in map(_host_name, allowed_hosts.split(",")):
            ipaddress.ip_address(host)
    except ValueError:
        return True
    return False


def _host_name(address: str) -> str | None:
    return urlsplit("//" + address.strip()).hostname


async def read_body(receive: Receive) -> bytes:
    """Return the body of a request, within limits on its size and duration."""
    body = bytearray()
    with anyio.move_on_after(TIMEOUT_S):
        while (message := await receive())["type"] == "http.request":
            body += message.get("body", b"")
            if len(body) > BODY_BYTES_MAX:
                raise TooLarge(f"the request exceeds {BODY_BYTES_MAX} bytes: use the command line")
            if not message.get("more_body"):
                return bytes(body)
    raise UsageError("the request body is incomplete: send it again")


class HttpServer:
    """A small HTTP/1.1 server for an ASGI application.

    Args:
        app: The application.
        address: The `host:port` to listen on.
        credentials: TLS credentials, or `None` for plain HTTP.
        allowed_hosts: Comma-separated host names to accept over plain HTTP, in addition to IP
            addresses, `localhost` and the host in `address`.
        users: The local users to serve, or `None` for anyone. Anyone may read the health checks
            and the metrics.
    """

    def __init__(
        self,
        app: Application,
        address: str,
        credentials: Credentials | None,
        *,
        allowed_hosts: str = "",
        users: LocalUsers | None = None,
    ) -> None:
        self._app = app
        self._users = users
        self._allowed_hosts = f"{address},{allowed_hosts}"
        self._host, self._port = parse_address(address)
        self._credentials = credentials
        self._connections: dict[anyio.CancelScope, None] = {}
        self._turn = anyio.Lock()
        self._is_for_this_machine = False
        """Whether the port is plain HTTP on loopback, and so protected only by being local."""

    async def run(self, *, task_status: TaskStatus[str]) -> None:
        """Serve until cancelled. Start it with `url = await task_group.start(server.run)`.

        Args:
            task_status: Supplied by the task group. Receives the URL once the server is listening.

        Raises:
            ConfigError: The server cannot listen on the address.
        """
        try:
            bound = await anyio.create_tcp_listener(
                local_host=self._host, local_port=self._port, backlog=CONNECTIONS_MAX
            )
        except (OSError, UnicodeError) as error:
            address = format_address(self._host, self._port)
            raise ConfigError(
                f"cannot listen on {address}: {cause_of(error)}; set another admin.listen"
            ) from error
        async with bound, anyio.create_task_group() as tasks:
            host, port = bound.extra_attributes[SocketAttribute.local_address]()
            is_plain = self._credentials is None
            self._is_for_this_machine = is_plain and ipaddress.ip_address(host).is_loopback
            for listener in bound.listeners:
                tasks.start_soon(self._accept, listener, tasks)
            task_status.started(f"{'http' if is_plain else 'https'}://{format_address(host, port)}")

    async def _accept(self, listener: Any, tasks: TaskGroup) -> None:
        protect_task()
        raw = listener.extra_attributes[SocketAttribute.raw_socket]()
        while True:
            with suppress(*_GONE):  # out of file descriptors, or the client has already left
                tasks.start_soon(self._serve, await accept_stream(raw))
            await anyio.sleep(1 / ACCEPTS_PER_S)

    async def _serve(self, stream: SocketStream) -> None:
        protect_task()
        if len(self._connections) >= CONNECTIONS_MAX:
            next(iter(self._connections)).cancel()
        with anyio.move_on_after(TIMEOUT_S) as scope:
            self._connections[scope] = None
            try:
                await self._converse(stream)
                await stream.aclose()
            except _GONE as error:
                log.debug("admin port: %s", cause_of(error))
            except Exception:  # no request may stop the server
                log.exception("admin port: a request has failed")
            finally:
                del self._connections[scope]
                await anyio.aclose_forcefully(stream)

    async def _converse(self, socket: SocketStream) -> None:
        raw = socket.extra_attributes[SocketAttribute.raw_socket]()
        if is_one_of_the_last(raw.fileno()):
            return  # the last file descriptors are reserved for the Raft log
        scope: Message = {"client": raw.getpeername()[:2], "scheme": "http"}
        refusal = "" if self._users is None else self._users.refusal(raw)
        stream: ByteStream = socket
        tls = None
        if self._credentials is not None:
            tls = Tls(self._credentials, accepts=True, anonymous=True)
            tls.anonymous_bytes_max += RECORD_BYTES  # the head's last record can start the body
            stream = secured = SecureStream(socket, tls)
            await secured.shake_hands()
            assert tls.proof is not None
            scope.update({"scheme": "https", IDENTITY: tls.proof.subject})
            scope[CERTIFICATE_ENDS_AT] = tls.proof.ends_at
        exchange = _Exchange(stream, tls)
        try:
            scope.update(await exchange.read_head(self._turn))
        except h11.RemoteProtocolError as error:
            await Response("invalid HTTP or oversized headers", error.error_status_hint).send(
                exchange.send
            )
            await exchange.discard_body()
            return
        is_unguarded = self._credentials is None and not scope["path"].startswith(_MONITORING_PATHS)
        if (self._is_for_this_machine or is_unguarded) and self._is_by_foreign_name(scope):
            await Response(FOREIGN_HOST, HTTPStatus.MISDIRECTED_REQUEST).send(exchange.send)
        elif is_unguarded and refusal:
            await Response(refusal, HTTPStatus.FORBIDDEN).send(exchange.send)
        else:
            await self._app(scope, exchange.receive, exchange.send)
        await exchange.discard_body()

    def _is_by_foreign_name(self, scope: Message) -> bool:
        return has_foreign_host(scope, self._allowed_hosts)


class _Exchange:
    """Translates one request and its response between h11 events and ASGI messages."""

    def __init__(self, stream: ByteStream, tls: Tls | None) -> None:
        self._stream = stream
        self._tls = tls
        self._http = h11.Connection(h11.SERVER, HEAD_BYTES_MAX)
        self._wants_body = True
        self._buffered = b""
        self._unread_bytes = 0
        self._discard_bytes_max: float = BODY_BYTES_MAX

    async def read_head(self, turn: anyio.Lock) -> Message:
        head = b""
        while not _HEAD_END.search(head):
            checked = len(head)
            head += await self._stream.receive(_READ_BYTES)
            if end := _HEAD_END.search(head):
                head, self._buffered = head[: end.end()], head[end.end() :]
            if len(head) > HEAD_BYTES_MAX or head.count(b"\n") > HEAD_LINES_MAX:
                self._unread_bytes = BODY_BYTES_MAX  # the length of the rest is unknown
                raise h11.RemoteProtocolError("", HTTPStatus.REQUEST_HEADER_FIELDS_TOO_LARGE)
            if _UNUSUAL.search(head, checked - _BLANKS_MAX):
                raise h11.RemoteProtocolError("")
            async with turn:
                await anyio.sleep(_PAUSE_S)
        self._http.receive_data(head)
        request = self._http.next_event()
        assert isinstance(request, h11.Request), "h11 ends a head where _HEAD_END does"
        self._wants_body = request.method != b"HEAD"
        self._unread_bytes = int(dict(request.headers).get(b"content-length", 0))
        path, _, query = request.target.partition(b"?")
        return {
            "type": "http",
            "asgi": {"version": "3.0"},
            "http_version": request.http_version.decode(),
            "method": request.method.decode(),
            "path": unquote(path),
            "query_string": query,
            "headers": list(request.headers),
        }

    async def receive(self) -> Message:
        """Give the application the next part of the body.

        It asks only after authenticating the sender, so the limits for anonymous peers end here.
        """
        if self._tls is not None:
            self._tls.admit()
        self._discard_bytes_max = math.inf
        return await self._read_body()

    async def _read_body(self) -> Message:
        """Return the next part of the body. Chunked bodies are costly to parse, and ignored."""
        if self._unread_bytes and not self._buffered:
            await anyio.sleep(_PAUSE_S)
            self._buffered = await self._stream.receive()
        body, self._buffered = self._buffered[: self._unread_bytes], b""
        self._unread_bytes -= len(body)
        return {"type": "http.request", "body": body, "more_body": self._unread_bytes > 0}

    async def discard_body(self) -> None:
        """Drain the request body for up to `_LINGER_S`.

        Closing a socket with unread data resets the connection, which can lose the response. That
        is accepted if over `BODY_BYTES_MAX` remain of a body that the application did not ask for.
        """
        with anyio.move_on_after(_LINGER_S):
            while 0 < self._unread_bytes <= self._discard_bytes_max:
                await self._read_body()

    async def send(self, message: Message) -> None:
        if message["type"] == "http.response.start":
            status = HTTPStatus(message["status"])
            headers = [*message["headers"], (b"connection", b"close")]
            head = h11.Response(status_code=status, headers=headers, reason=status.phrase)
            await self._stream.send(self._http.send(head))
        elif self._wants_body:
            await self._stream.send(self._http.send(h11.Data(message["body"])))
