"""Admin requests to one server, on one connection and without a session.

The command line, the admin port and a joining server each open the connection in their own way.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from typing import Any

import anyio

from folkmoot.core.diagnostics.obstacles import with_obstacle
from folkmoot.core.errors import ConnectionLost, FolkmootError, from_wire
from folkmoot.core.protocol.client_frames import FrameType, decode, encode
from folkmoot.core.protocol.frame import Frame
from folkmoot.core.protocol.link import Link
from folkmoot.transport.tls_hint import why_closed


class Dropped(ConnectionLost):
    """The server accepted the connection, and then closed it."""


class Conversation:
    """The receiver of a link that carries admin requests, whose responses arrive in request order.

    Methods raise any error that the server sends, Dropped if the link closes, and TimeoutError if
    a response is late.
    """

    write: Callable[[bytes], None]
    """Sends frames to the server. The owner sets it once the link exists."""

    def __init__(self, timeout_s: float) -> None:
        self.welcome: list[Any] | None = None
        """The fields of the server's WELCOME frame, once it has arrived."""
        self._timeout_s = timeout_s
        self._frames: deque[Frame] = deque()
        self._has_reply = False
        self._ending: FolkmootError | None = None
        self._changed = anyio.Event()

    async def ask(self, operation: str, *arguments: object) -> Any:
        """Send one request and return its result. No earlier request may be outstanding."""
        self.send(operation, *arguments)
        return await self.answer()

    def send(self, operation: str, *arguments: object) -> None:
        """Send a request without waiting. Call `answer` to get its result."""
        self.write(encode(FrameType.ADMIN, 1, operation, list(arguments)))

    async def answer(self, timeout_s: float | None = None) -> object:
        """Wait for and return the result of the oldest outstanding request."""
        _, (_, code, result) = await self._next(FrameType.ADMIN_RESULT, timeout_s=timeout_s)
        if code is not None:
            raise from_wire(code, str(result))
        return result

    def on_frames(self, link: object, frames: list[Frame]) -> None:
        """Keep the server's frames until they are awaited."""
        self._has_reply = True
        self._frames += frames
        self._changed.set()

    def on_closed(self, link: Link, reason: str) -> None:
        """Fail the requests that have no response."""
        reason, obstacle = why_closed(link, reason, has_reply=self._has_reply)
        self.end(with_obstacle(Dropped(reason), obstacle))

    def end(self, error: FolkmootError) -> None:
        """Raise `error` once the received frames are used up, unless it has already ended."""
        self._ending = self._ending or error
        self._changed.set()

    async def _read(self, operation: list[Any], consistency: str) -> list[Any]:
        """Run one query, and return the fields of its READ_RESULTS frame."""
        self.write(encode(FrameType.READ, 1, consistency, 0, 0, [operation]))
        _, fields = await self._next(FrameType.READ_RESULTS)
        return fields

    async def _next(self, *wanted: int, timeout_s: float | None = None) -> tuple[int, list[Any]]:
        """Return the next frame of a wanted type. Others, such as news of a leader, are skipped."""
        with anyio.fail_after(timeout_s or self._timeout_s):
            while True:
                while not self._frames:
                    if self._ending is not None:
                        raise self._ending
                    self._changed = anyio.Event()
                    await self._changed.wait()
                frame_type, _, body = self._frames.popleft()
                if frame_type == FrameType.REFUSED:
                    raise from_wire(*decode(frame_type, body))
                if frame_type == FrameType.WELCOME:
                    self.welcome = decode(frame_type, body)
                if frame_type in wanted:
                    return frame_type, decode(frame_type, body)
