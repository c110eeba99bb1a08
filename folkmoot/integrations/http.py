"""Pass a fencing token and a revision between services in HTTP headers.

    with cluster.lock("invoice/7") as held:                     # the caller
        invoices.set("7", "approved")
        httpx.post(url, headers=headers(fence=held, revision=invoices.revision))

    app = asgi(app)                                             # the service
    invoices.get("7", at_least=received().revision)             # sees the caller's write
    payments.set("7", "done", fence=received().grant)           # fails once the lock is lost

Without the header, `received().grant` is `None` and the write is not fenced. The headers are not
authenticated, so accept them only from your own services.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable, Iterator
from contextvars import Context, ContextVar, copy_context
from typing import Any

import attrs

from folkmoot import UsageError
from folkmoot.client.resource import Fence
from folkmoot.core.protocol.joint_fence import JointFence, grants_in, is_fence
from folkmoot.integrations._django_caches import create_caches

FENCE = "Folkmoot-Fence"
REVISION = "Folkmoot-Revision"


@attrs.frozen
class CallersGrant:
    """The caller's lock or term. Pass it as `fence=`."""

    fence: tuple[int, int]
    """The resource ID and the fencing token."""

    @property
    def token(self) -> int:
        """The fencing token, for writes to other systems."""
        return self.fence.token if isinstance(self.fence, JointFence) else self.fence[1]


@attrs.frozen
class Received:
    """The grant and revision sent with a request."""

    grant: CallersGrant | None = None
    revision: int = 0
    """The latest revision that the caller has seen. Pass it as `at_least=`."""


@attrs.define
class _Request:
    """The headers of one request. Tasks that the request starts inherit this object, and may
    outlive the request to work for other callers.
    """

    received: Received | None

    def end(self) -> None:
        """End the request, so that `received()` also raises in the tasks that it started."""
        self.received = None


_REQUEST: ContextVar[_Request] = ContextVar("folkmoot_request")


def received() -> Received:
    """Return the grant and revision sent with the current request.

    Call it in the request handler, and pass the grant to any background work. It raises in a thread
    that you start, and in a task that outlives its request. A task always sees the request that
    started it, even when it works for another.

    Raises:
        UsageError: No request is being handled through `asgi()` or `wsgi()`.
    """
    request = _REQUEST.get(None)
    found = request.received if request else None
    if found is None:
        raise UsageError(
            "received() knows of no request here: wrap the application with wsgi() or asgi(), "
            "and call received() before work is passed to another thread or task"
        )
    return found


def headers(*, fence: Fence | None = None, revision: int = 0) -> dict[str, str]:
    """Build the headers for a request to another service.

    Args:
        fence: The grant that should fence the service's writes.
        revision: The minimum revision that the service should read.

    Returns:
        One header for each argument given.
    """
    found = {}
    if fence is not None:
        found[FENCE] = _fence_header(fence.fence)
    if revision:
        found[REVISION] = str(revision)
    return found


def asgi(app: Callable[..., Awaitable[None]]) -> Callable[..., Awaitable[None]]:
    """Make `received()` available in an ASGI application.

    Args:
        app: The application.

    Returns:
        The wrapped application.
    """

    async def wrapped(scope: dict[str, Any], receive: Any, send: Any) -> None:
        # A lifespan is not a request, so its tasks must not inherit one.
        if scope.get("type") == "lifespan":
            return await app(scope, receive, send)
        request = _Request(_read(_header(scope, FENCE), _header(scope, REVISION)))
        token = _REQUEST.set(request)
        try:
            return await app(scope, receive, send)
        finally:
            request.end()
            _REQUEST.reset(token)

    return wrapped


def _header(scope: dict[str, Any], name: str) -> str | None:
    """Return a header of an ASGI request. Repeated headers are joined with commas, as in WSGI."""
    wanted = name.lower().encode()
    values = [value for key, value in scope.get("headers", ()) if key.lower() == wanted]
    return b",".join(values).decode("latin-1") if values else None


def wsgi(app: Callable[..., Iterable[bytes]]) -> Callable[..., Iterable[bytes]]:
    """Make `received()` available in a WSGI application, including its streamed responses.

    Each request runs in a copy of the thread's context.

    Args:
        app: The application.

    Returns:
        The wrapped application.
    """

    def wrapped(environ: dict[str, Any], start_response: Any) -> Iterable[bytes]:
        fence, revision = (
            environ.get(f"HTTP_{name.upper().replace('-', '_')}") for name in (FENCE, REVISION)
        )
        create_caches()
        context, request = copy_context(), _Request(_read(fence, revision))
        context.run(_REQUEST.set, request)
        try:
            return _Body(context, context.run(app, environ, start_response))
        except BaseException:
            request.end()
            raise

    return wrapped


class _Body:
    """A WSGI response body that produces each chunk within its request's context."""

    def __init__(self, context: Context, parts: Iterable[bytes]) -> None:
        self._context = context
        self._parts = parts
        self._iterator: Iterator[bytes] = context.run(iter, parts)

    def __iter__(self) -> Iterator[bytes]:
        return self

    def __next__(self) -> bytes:
        return self._context.run(next, self._iterator)

    def close(self) -> None:
        """Close the wrapped body and end the request. The WSGI server calls this."""
        try:
            if hasattr(self._parts, "close"):
                self._context.run(self._parts.close)
        finally:
            self._context[_REQUEST].end()


def _read(fence: str | None, revision: str | None) -> Received:
    """Parse the headers. A malformed fence becomes (0, 0), so that fenced writes fail."""
    grant = None if fence is None else CallersGrant(_fence_in(fence))
    # Repeated headers arrive joined with commas.
    revisions = (one.strip(" ") for one in (revision or "").split(","))
    return Received(grant, max(map(int, filter(_is_number, revisions)), default=0))


def _fence_header(fence: tuple[int, int]) -> str:
    """Return `ID:TOKEN`, or for a pool's grant `ID:TOKEN:ID:TOKEN.../TOKEN`."""
    fields = ":".join(map(str, fence))
    return f"{fields}/{fence.token}" if isinstance(fence, JointFence) else fields


def _fence_in(header: str) -> tuple[int, int]:
    text, is_joint, token = header.partition("/")
    parts = text.split(":")
    fields = [*map(int, parts)] if all(map(_is_number, parts)) else []
    if is_joint and is_fence(fields) and _is_number(token):
        return JointFence.of(grants_in(fields), int(token))
    return (fields[0], fields[1]) if len(fields) == 2 and not is_joint else (0, 0)


def _is_number(text: str) -> bool:
    """Whether the text is a decimal number that is short enough to be a log index.

    The length check also protects `int`, which raises for thousands of digits.
    """
    return text.isdecimal() and len(text) <= 18
