"""Graceful shutdown under ASGI servers that skip Python's exit handlers, such as uvicorn.

```python
application = with_shutdown(get_asgi_application())
```
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, MutableMapping
from typing import Any

import anyio
import anyio.to_thread

from folkmoot.api.surroundings import REDIRECTION
from folkmoot.core.errors import UsageError
from folkmoot.runtime import loggers
from folkmoot.sync import shutdown, uvicorn_check

__all__ = ["with_shutdown"]

_Message = MutableMapping[str, Any]
_Receive = Callable[[], Awaitable[_Message]]
_Send = Callable[[_Message], Awaitable[None]]
_Application = Callable[[Any, Any, Any], Awaitable[None]]

_LAST_MESSAGES = {
    "lifespan.startup.failed",
    "lifespan.shutdown.complete",
    "lifespan.shutdown.failed",
}
"""The server may exit as soon as it receives one of these."""


def with_shutdown(app: _Application) -> _Application:
    """Close this process's `folkmoot.sync` clusters when the server shuts down.

    The application's own lifespan, if it has one, ends first and can still use the clusters.
    Running jobs then get their grace, campaigns resign, and grants are released. Async clusters
    are not affected. If jobs need something that your lifespan closes, such as a database pool,
    close their worker there first. The server must not run with `--lifespan off`.

    Under Folkmoot's test isolation the clusters stay open, because a test client ends a lifespan
    in each test.

    Args:
        app: An ASGI 3 application. It need not support the lifespan protocol; Django does not.

    Returns:
        The application to pass to the server.

    Raises:
        UsageError: `app` is not callable.
    """
    if not callable(app):
        raise UsageError(f"with_shutdown({app!r}): pass the ASGI application object")

    async def application(scope: _Message, receive: _Receive, send: _Send) -> None:
        if scope["type"] == "lifespan":
            uvicorn_check.silence()
            await _Lifespan(receive, send).run(app, scope)
        else:
            await app(scope, receive, send)

    return application


class _Lifespan:
    """Relays the lifespan protocol, and performs the steps that the application leaves out."""

    def __init__(self, receive: _Receive, send: _Send) -> None:
        self._from_server, self._to_server = receive, send
        self._seen: set[str] = set()
        """The types of the messages so far, in both directions."""
        self._has_ended = False

    async def run(self, app: _Application, scope: _Message) -> None:
        try:
            await app(scope, self._receive, self._send)
        except Exception as error:
            if self._has_ended:
                raise
            # ASGI lets an application decline the protocol by raising, and the server continues.
            # One that has read a message probably meant to take part.
            if self._seen:
                loggers.general.error("the application's lifespan has failed", exc_info=error)
            if "lifespan.shutdown" in self._seen:
                await self._send({"type": "lifespan.shutdown.failed", "message": repr(error)})
        while not self._has_ended:
            if phase := self._unanswered():
                await self._send({"type": f"{phase}.complete"})
            else:
                await self._receive()

    def _unanswered(self) -> str | None:
        asked = self._seen & {"lifespan.startup", "lifespan.shutdown"}
        return next((phase for phase in asked if f"{phase}.complete" not in self._seen), None)

    async def _receive(self) -> _Message:
        message = await self._from_server()
        self._seen.add(message["type"])
        return message

    async def _send(self, message: _Message) -> None:
        self._seen.add(message["type"])
        if message["type"] in _LAST_MESSAGES:
            self._has_ended = True
            await _close_clusters()
        await self._to_server(message)


async def _close_clusters() -> None:
    if not REDIRECTION.is_active:
        # Jobs may need this event loop, and stuck requests may occupy the default limiter.
        await anyio.to_thread.run_sync(shutdown.close_clusters, limiter=anyio.CapacityLimiter(1))
