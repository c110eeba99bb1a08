"""Streaming responses."""

import math
import re
from collections.abc import AsyncGenerator, Hashable
from contextlib import aclosing

import anyio
from starlette.responses import Response
from starlette.types import Receive, Scope, Send

import folkmoot
from folkmoot.gateway.call import Call
from folkmoot.gateway.events import HEARTBEAT, Position, encode_problem
from folkmoot.gateway.feeds import Followable
from folkmoot.gateway.problems import Problem, problem_of

_HEADERS = (
    (b"content-type", b"text/event-stream"),
    (b"x-accel-buffering", b"no"),
)
_HEARTBEAT_PREFERENCE = re.compile(rb"(?:^|,) *heartbeat=([1-9]\d{0,3}) *(?:,|$)")


class EventStream(Response):
    """A response of Server-Sent Events.

    An error before the first chunk is raised. A later error is sent as the stream's last event.
    """

    media_type = "text/event-stream"

    def __init__(
        self, call: Call, chunks: AsyncGenerator[bytes, None], status_code: int = 200
    ) -> None:
        super().__init__(status_code=status_code)
        self._call = call
        self._chunks = chunks
        self._has_started = False

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Stream until the caller disconnects, the gateway stops or the source fails."""
        last = b""
        try:
            with self._call.client.streams.hold(), self._call.interruptible():
                async with aclosing(self._chunks):
                    await self._stream(send)
        except (Problem, folkmoot.FolkmootError) as error:
            if not self._has_started:
                raise
            last = encode_problem(problem_of(error))
        await send({"type": "http.response.body", "body": last})

    async def _stream(self, send: Send) -> None:
        chunk = None
        with anyio.move_on_after(self._call.gateway.settings.timeout_s or None):
            chunk = await anext(self._chunks)
        if chunk is None:
            raise _unreachable()
        headers = list(_HEADERS)
        if seconds := _preferred_heartbeat_s(self._call):
            headers.append((b"preference-applied", b"heartbeat=%d" % seconds))
        await send({"type": "http.response.start", "status": 200, "headers": headers})
        self._has_started = True
        while chunk is not None:
            await send({"type": "http.response.body", "body": chunk, "more_body": True})
            chunk = await anext(self._chunks, None)
            if chunk is HEARTBEAT and not self._call.cluster.session_remaining():
                raise _unreachable()


def watch_stream(
    call: Call, key: Hashable, source: Followable, last_event_id: str | None
) -> EventStream:
    """Return a response that streams the events of `source` after `last_event_id`.

    Streams share one watch if they have the same client, number format and `key`.
    """
    position = Position.parse(last_event_id) if last_event_id else None
    feed = call.client, call.to_json, key
    heartbeat_s = _preferred_heartbeat_s(call) or math.inf
    return EventStream(call, call.gateway.feeds.read(feed, source, position, heartbeat_s))


def _preferred_heartbeat_s(call: Call) -> int | None:
    """Return the seconds in the request's `Prefer: heartbeat=N`, if it has that (RFC 7240)."""
    match = _HEARTBEAT_PREFERENCE.search(call.headers.get(b"prefer", b""))
    return int(match[1]) if match else None


def failed_stream(problem: Problem) -> Response:
    """Return a 200 response whose only event is the problem.

    A browser's `EventSource` never reconnects after an error status.
    """
    response = Response(encode_problem(problem))
    response.raw_headers += _HEADERS
    return response


def _unreachable() -> folkmoot.Unavailable:
    return folkmoot.Unavailable("the cluster is not responding: retry, or use another gateway")
