"""What one service tells another along with a request: its fencing token, and what it has written.

    with cluster.lock("invoice/7") as held:                     # the one that asks
        invoices.set("7", "approved")
        httpx.post(url, headers=headers(fence=held, revision=invoices.revision))

    app = asgi(app)                                             # the one that is asked
    invoices.get("7", at_least=received().revision)             # sees what the other has written
    payments.set("7", "done", fence=received().grant)           # refused once its lock is lost

Where nothing was sent along, `received().grant` is None, which fences nothing. The headers are
believed: accept them from services of your own only.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable, Iterator
from contextvars import Context, ContextVar, copy_context
from typing import Any

import attrs

from folkmoot.core.client.resource import Fence
from folkmoot.core.errors import UsageError

FENCE = "Folkmoot-Fence"
REVISION = "Folkmoot-Revision"


@attrs.frozen
class CallersGrant:
    """A lock or leadership that the caller holds: for `fence=`."""

    fence: tuple[int, int]
    """(resource id, token)."""

    @property
    def token(self) -> int:
        """The fencing token: for writes to other systems."""
        return self.fence[1]


@attrs.frozen
class Received:
    """What came along with the present request."""

    grant: CallersGrant | None = None
    revision: int = 0
    """Up to where the caller has seen the cluster: for `at_least=`."""


_RECEIVED: ContextVar[Received] = ContextVar("folkmoot_received")


def received() -> Received:
    """Return what came along with the request that is being answered.

    Raises UsageError outside of one: no grant would mean that nothing is fenced.
    """
    found = _RECEIVED.get(None)
    if found is None:
        raise UsageError(
            "received() knows of no request here: wrap the application with wsgi() or asgi(), "
            "and call received() before work is passed to another thread"
        )
    return found


def headers(*, fence: Fence | None = None, revision: int = 0) -> dict[str, str]:
    """Return the headers that tell another service what is held here, and was written."""
    found = {}
    if fence is not None:
        resource_id, token = fence.fence
        found[FENCE] = f"{resource_id}:{token}"
    if revision:
        found[REVISION] = str(revision)
    return found


def asgi(app: Callable[..., Awaitable[None]]) -> Callable[..., Awaitable[None]]:
    """Wrap an ASGI application, so that `received()` answers in it."""

    async def wrapped(scope: dict[str, Any], receive: Any, send: Any) -> None:
        given = {name.lower(): value.decode("latin-1") for name, value in scope.get("headers", ())}
        fence, revision = (given.get(name.lower().encode()) for name in (FENCE, REVISION))
        token = _RECEIVED.set(_read(fence, revision))
        try:
            await app(scope, receive, send)
        finally:
            _RECEIVED.reset(token)

    return wrapped


def wsgi(app: Callable[..., Iterable[bytes]]) -> Callable[..., Iterable[bytes]]:
    """Wrap a WSGI application, so that `received()` answers in it, also while it yields."""

    def wrapped(environ: dict[str, Any], start_response: Any) -> Iterable[bytes]:
        fence, revision = (
            environ.get(f"HTTP_{name.upper().replace('-', '_')}") for name in (FENCE, REVISION)
        )
        context = copy_context()
        context.run(_RECEIVED.set, _read(fence, revision))
        return _Body(context, context.run(app, environ, start_response))

    return wrapped


class _Body:
    """What a WSGI application answers, each part of it made in the context of its request."""

    def __init__(self, context: Context, parts: Iterable[bytes]) -> None:
        self._context = context
        self._parts = parts
        self._iterator: Iterator[bytes] = context.run(iter, parts)

    def __iter__(self) -> Iterator[bytes]:
        return self

    def __next__(self) -> bytes:
        return self._context.run(next, self._iterator)

    def close(self) -> None:
        """End the answer, as servers do."""
        close = getattr(self._parts, "close", None)
        if close is not None:
            self._context.run(close)


def _read(fence: str | None, revision: str | None) -> Received:
    """Read the headers. A fence that cannot be read is one that nobody holds: (0, 0)."""
    grant = None
    if fence is not None:
        parts = fence.split(":")
        is_whole = len(parts) == 2 and all(map(_is_number, parts))
        grant = CallersGrant((int(parts[0]), int(parts[1])) if is_whole else (0, 0))
    return Received(grant, int(revision) if revision and _is_number(revision) else 0)


def _is_number(text: str) -> bool:
    """Whether it is one that an entry can have: `int` raises for thousands of digits."""
    return text.isdecimal() and len(text) <= 18
