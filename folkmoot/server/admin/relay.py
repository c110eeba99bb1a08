"""The relay between a browser and a shared directory's console socket.

Every local user can reach a loopback port, so each request must carry a secret. It is part of the
path because a browser would send a cookie to all ports of the host, including other users' servers.
"""

from __future__ import annotations

import secrets
from collections.abc import Awaitable, Callable
from http import HTTPStatus
from urllib.parse import quote

import anyio
import h11
from anyio.abc import ByteStream

from folkmoot.core.errors import FolkmootError, TooLarge
from folkmoot.server.admin.http import Message, Receive, Response, Send, read_body

_FORWARDED_HEADERS = b"origin", b"sec-fetch-site", b"x-folkmoot-action"
_WRONG_ADDRESS = "open the full address that `folkmoot console` printed, including the last slash"
_NO_ANSWER = "the server stopped before it answered: check whether your last change was applied"


class Relay:
    """An ASGI application that forwards only the requests under its secret URL prefix, `path`.

    Args:
        connect: Returns a new connection to the console, or raises `FolkmootError`.
        check_change: Raises `FolkmootError` to refuse a request that would change the cluster.
    """

    def __init__(
        self,
        connect: Callable[[], Awaitable[ByteStream]],
        check_change: Callable[[], Awaitable[None]],
    ) -> None:
        self._connect, self._check_change = connect, check_change
        self.path = f"/{secrets.token_hex(16)}/"

    async def __call__(self, scope: Message, receive: Receive, send: Send) -> None:
        """Answer one request."""
        prefix, rest = scope["path"][: len(self.path)], scope["path"][len(self.path) :]
        if not secrets.compare_digest(prefix.encode(), self.path.encode()):
            await Response(_WRONG_ADDRESS, HTTPStatus.NOT_FOUND).send(send)
            return
        try:
            head, body = await self._forward(scope, f"/{rest}", await read_body(receive))
        except TooLarge as error:
            await Response(str(error), HTTPStatus.REQUEST_ENTITY_TOO_LARGE).send(send)
        except FolkmootError as error:
            await Response(str(error), HTTPStatus.SERVICE_UNAVAILABLE).send(send)
        except (anyio.BrokenResourceError, anyio.EndOfStream):
            await Response(_NO_ANSWER, HTTPStatus.BAD_GATEWAY).send(send)
        else:
            headers = [(name, value) for name, value in head.headers if name != b"connection"]
            status = head.status_code
            await send({"type": "http.response.start", "status": status, "headers": headers})
            await send({"type": "http.response.body", "body": body})

    async def _forward(self, scope: Message, path: str, body: bytes) -> tuple[h11.Response, bytes]:
        if path.startswith("/do/"):
            await self._check_change()
        given = dict(scope["headers"])
        headers = [(name, given[name]) for name in _FORWARDED_HEADERS if name in given]
        headers += [(b"host", given.get(b"host", b"")), (b"content-length", b"%d" % len(body))]
        target = quote(path).encode() + b"?" + scope["query_string"]
        request = h11.Request(method=scope["method"], target=target, headers=headers)
        http = h11.Connection(h11.CLIENT)
        async with await self._connect() as stream:
            await stream.send(http.send(request) + http.send(h11.Data(body)))
            return await _read_response(http, stream)


async def _read_response(http: h11.Connection, stream: ByteStream) -> tuple[h11.Response, bytes]:
    head, body = None, bytearray()
    while not isinstance(event := http.next_event(), h11.EndOfMessage):
        if isinstance(event, h11.Response):
            head = event
        elif isinstance(event, h11.Data):
            body += event.data
        else:
            http.receive_data(await stream.receive())
    assert head is not None, "a response ended before it began"
    return head, bytes(body)
