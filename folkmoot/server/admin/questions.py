"""Sends requests to this process's server on behalf of an HTTP caller.

The requests are ordinary client frames on an in-memory connection. They thus share the client
port's code for tokens, access rules and auditing, and for awaiting the latest rules after a start.
"""

from __future__ import annotations

import math
from contextlib import suppress
from secrets import token_bytes
from typing import Any, Self

import anyio
import attrs

from folkmoot.core.diagnostics.server_texts import with_safe_rule, with_true_reserve
from folkmoot.core.errors import FolkmootError, OutcomeUnknown, Unavailable, from_wire
from folkmoot.core.protocol.client_frames import (
    DIRECTORY,
    SECRET_BYTES,
    FrameType,
    encode,
    encode_commands,
    hello_frame,
)
from folkmoot.core.protocol.frame import FrameReader, encode_frame
from folkmoot.core.protocol.releases import FINISHING
from folkmoot.core.replica.serving.connection import ClientConnection
from folkmoot.core.state.access.policy import EVERYTHING, NODE
from folkmoot.core.types import OPERATOR_SUFFIX
from folkmoot.server import conversation
from folkmoot.server.server import Server

TIMEOUT_S = 0.8
"""The default timeout of a request to the server. It is shorter than a Kubernetes probe's default
timeout of one second, so that the probe receives the error.
"""
_FRAME_BYTES_MAX = 1 << 32
"""Large enough for any frame, because an exception in `_Link.send` would stop the server."""
_SESSION_MS = 10_000
_RESEND_S = 0.05
_NO_ANSWER = "this server has no leader, or has not caught up with it"


@attrs.frozen
class Caller:
    """The identity, network origin and credentials of an HTTP caller."""

    identity: str
    origin: str = ""
    token: str | None = attrs.field(default=None, repr=False)
    """The access token to authenticate with, or None if the caller needs no token."""
    certificate_ends_at: float = math.inf


class Conversation(conversation.Conversation):
    """An in-memory client connection for one HTTP caller.

    A request raises the error that the server returns, or `Unavailable` if it times out.
    """

    def __init__(self, server: Server, caller: Caller, timeout_s: float = TIMEOUT_S) -> None:
        super().__init__(timeout_s)
        self.server, self.write = server, self._write
        link = _Link(self, caller.certificate_ends_at)
        self._clients = clients = server.replica.clients
        self._connection = ClientConnection(
            link, clients.answers.unflushed, caller.origin, caller.identity
        )
        self._connection.needs_token = caller.token is not None
        self._hello = hello_frame(b"", "admin port", caller.token or "")

    def __enter__(self) -> Self:
        self.server.replica.add_connection(self._connection)
        return self

    def __exit__(self, *_: object) -> None:
        self._clients.table.closed(self._connection)

    @property
    def identity(self) -> str:
        """The caller's identity. With a token, it is known only after the first response."""
        return self._connection.identity

    def may(self, action: str, name: str = EVERYTHING) -> bool:
        """Return whether the rules allow an action. While they may be outdated, they allow none."""
        access = self.server.replica.access_control
        if access.must_catch_up(self._connection) or self.identity.startswith(NODE):
            return False
        return access.policy.allows(self.identity, action, name)

    async def read(
        self, resource: int, name: str, *arguments: object, consistency: str = "sequential"
    ) -> Any:
        """Run a query. With the default consistency it needs no leader, but may return stale
        data.
        """
        return _value(await self._read([resource, name, [*arguments]], consistency))

    async def command(self, resource: int | list[Any], name: str, *arguments: object) -> Any:
        """Run a command in a temporary session. Raises OutcomeUnknown if no response arrives."""
        # This read authenticates the connection, whose identity goes into the session's name.
        await self.read(DIRECTORY, "count", consistency="linearizable")
        who = f"{self._connection.identity or 'the console'}{OPERATOR_SUFFIX}"
        self.write(encode(FrameType.OPEN_SESSION, token_bytes(SECRET_BYTES), _SESSION_MS, who))
        _, (session, *_) = await self._next(FrameType.SESSION)
        body = encode_commands(session, 1, 0, 0, [[resource, name, [*arguments]]])
        try:
            answer = await self._submit(encode_frame(FrameType.COMMANDS, body))
        except Unavailable as error:
            raise OutcomeUnknown(f"{error}: check whether it was applied") from None
        with suppress(FolkmootError):  # if closing fails, the session expires by itself
            self.write(encode(FrameType.CLOSE_SESSION, session))
            await self._next(FrameType.SESSION_ENDED)
        result = _value(answer)
        # A command that addresses its resource by name returns [resource ID, result].
        return result if isinstance(resource, int) else result[1]

    def audit(self, operation: str, name: str, outcome: str) -> None:
        """Record that the caller edited a resource."""
        self.server.replica.access_control.audit(
            "admin", self._connection, operation=operation, name=name, outcome=outcome
        )

    async def _submit(self, frame: bytes) -> list[Any]:
        """Send a command, and resend it while the server is raising the feature level for it.

        Raises Unavailable if the server has not answered by the timeout.
        """
        with anyio.move_on_after(self._timeout_s):
            while True:
                self.write(frame)
                kind, fields = await self._next(FrameType.RESULTS, FrameType.REFUSED_COMMANDS)
                if kind == FrameType.RESULTS:
                    return fields
                if fields[-2] != FINISHING:
                    raise from_wire(fields[-2], with_true_reserve(fields[-1]))
                await anyio.sleep(_RESEND_S)
        raise Unavailable(_NO_ANSWER)

    def _write(self, frame: bytes) -> None:
        self._frames.clear()  # of a request that timed out
        frames, self._hello = self._hello + frame, b""
        if self._connection in self._clients.table.connections:
            self._clients.backlog.add(self._connection, FrameReader(_FRAME_BYTES_MAX).feed(frames))
            self.server.wakeup.set()
        else:
            self.end(Unavailable(_NO_ANSWER))

    async def _next(self, *wanted: int, timeout_s: float | None = None) -> tuple[int, list[Any]]:
        try:
            return await super()._next(*wanted, timeout_s=timeout_s)
        except TimeoutError:
            raise Unavailable(_NO_ANSWER) from None


def _value(results: list[Any]) -> Any:
    *_, values, errors = results
    if errors:
        _, code, text, *_ = errors[0]
        raise from_wire(code, with_true_reserve(with_safe_rule(text)))
    return values[0]


class _Link:
    """An in-memory `ClientLink`, which passes the server's frames to a conversation."""

    frame_bytes_max = _FRAME_BYTES_MAX
    is_full = False
    unsent_bytes = 0

    def __init__(self, receiver: Conversation, certificate_ends_at: float) -> None:
        self.certificate_ends_at = certificate_ends_at
        self._receiver = receiver
        self._reader = FrameReader(_FRAME_BYTES_MAX)

    def send(self, data: bytes) -> None:
        self._receiver.on_frames(self, self._reader.feed(data))

    def pause_reading(self) -> None:
        pass  # only one request is in flight, so there is nothing to pause

    def resume_reading(self) -> None:
        pass

    def close(self, reason: str = "") -> None:
        self._receiver.end(Unavailable(_NO_ANSWER))

    abort = close
