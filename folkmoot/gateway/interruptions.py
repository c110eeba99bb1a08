"""Cancels waits and streams when their caller disconnects, or when the gateway stops.

Cancelling a wait or stream costs about as much as serving a request. A reverse proxy that restarts
drops thousands of connections at once, so those are cancelled a few at a time, and lease renewals
are served in between.
"""

import asyncio
from collections import deque
from collections.abc import Iterator

import anyio

from folkmoot.runtime.system.context_managers import acyclic_contextmanager

_BATCH = 16
_PAUSE_S = 0.002


class Interruptions:
    """Tracks the gateway's running waits and streams, so that it can cancel them."""

    def __init__(self) -> None:
        self.is_stopping = False
        self._running: set[anyio.CancelScope] = set()
        self._abandoned: deque[anyio.CancelScope] = deque()
        self._timer: asyncio.TimerHandle | None = None

    @acyclic_contextmanager
    def scope(self, disconnected: asyncio.Future[None]) -> Iterator[anyio.CancelScope]:
        """Run a block that is cancelled when the caller disconnects or the gateway stops.

        Before calling this, check that neither has happened already.
        """

        def abandon(_: object) -> None:
            self._abandoned.append(scope)
            if self._timer is None:
                self._cancel_some()

        with anyio.CancelScope() as scope:
            self._running.add(scope)
            disconnected.add_done_callback(abandon)
            try:
                yield scope
            finally:
                disconnected.remove_done_callback(abandon)
                self._running.remove(scope)

    def stop(self) -> None:
        """Mark the gateway as stopping, and cancel all running waits and streams."""
        self.is_stopping = True
        for scope in self._running:
            scope.cancel()

    def _cancel_some(self) -> None:
        self._timer = None
        if self._abandoned:
            for _ in range(min(_BATCH, len(self._abandoned))):
                self._abandoned.popleft().cancel()
            self._timer = asyncio.get_running_loop().call_later(_PAUSE_S, self._cancel_some)
