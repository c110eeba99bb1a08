"""Questions to the server of this process, on behalf of somebody who has come over HTTP.

They take the way of a client's frames. So tokens, rules, the audit trail and the wait for the
newest rules after a start are those of the clients' port, and exist only once.
"""

from __future__ import annotations

from typing import Any

import anyio
import attrs

from folkmoot.core.client_frames import DIRECTORY, FrameType, decode, encode, hello_frame
from folkmoot.core.errors import Unavailable, from_wire
from folkmoot.core.replica.connection import ClientConnection
from folkmoot.core.server.server import Server
from folkmoot.core.state.policy import LOCAL
from folkmoot.transport.frame import FrameReader

TIMEOUT_S = 0.8
"""Kubernetes gives a probe one second, and should be told the reason."""
_FRAME_BYTES_MAX = 16 << 20
_ANSWERS = FrameType.ADMIN_RESULT, FrameType.READ_RESULTS, FrameType.REFUSED


@attrs.frozen
class Caller:
    """Who asks."""

    identity: str
    origin: str = ""
    token: str | None = attrs.field(default=None, repr=False)
    """What has to prove its identity; None: nothing has to."""


async def ask(server: Server, caller: Caller, operation: str) -> Any:
    """Return the answer to an operator's question. Raises what the server answers with."""
    _, code, result = await _exchange(server, caller, encode(FrameType.ADMIN, 1, operation, []))
    if code is not None:
        raise from_wire(code, str(result))
    return result


async def confirm(server: Server) -> None:
    """Raise FolkmootError unless a linearizable read succeeds here."""
    read = encode(FrameType.READ, 1, "linearizable", 0, 0, [[DIRECTORY, "count", []]])
    *_, errors = await _exchange(server, Caller(LOCAL), read)
    if errors:
        _, code, text, *_ = errors[0]
        raise from_wire(code, text)


async def _exchange(server: Server, caller: Caller, question: bytes) -> list[Any]:
    clients, link = server.replica.clients, _Link()
    connection = ClientConnection(link, clients.answers.unflushed, caller.origin, caller.identity)
    connection.needs_token = caller.token is not None
    frames = hello_frame(b"", "admin port", caller.token or "") + question
    server.replica.add_connection(connection)
    try:
        clients.backlog.add(connection, FrameReader(_FRAME_BYTES_MAX).feed(frames))
        server.wakeup.set()
        with anyio.move_on_after(TIMEOUT_S):
            await link.ended.wait()
    finally:
        clients.closed(connection)
    if link.answer is None:
        raise Unavailable("this server has no leader, or has not caught up with it")
    fields = decode(*link.answer)
    if link.answer[0] == FrameType.REFUSED:
        raise from_wire(*fields)
    return fields


class _Link:
    """A `ClientLink` that keeps the first answer."""

    frame_bytes_max = _FRAME_BYTES_MAX
    is_full = False
    unsent_bytes = 0

    def __init__(self) -> None:
        self.answer: tuple[int, bytes] | None = None
        self.ended = anyio.Event()
        self._reader = FrameReader(_FRAME_BYTES_MAX)

    def send(self, data: bytes) -> None:
        for frame_type, _, body in self._reader.feed(data):
            if frame_type in _ANSWERS and self.answer is None:
                self.answer = frame_type, body
                self.ended.set()

    def pause_reading(self) -> None:
        pass  # there is nothing behind the one question

    def resume_reading(self) -> None:
        pass

    def close(self, reason: str = "") -> None:
        self.ended.set()

    abort = close
