"""Checks that a secured cluster is reachable, for a gateway that has no token to ask with."""

import asyncio
import time
from collections.abc import Callable, Iterable
from contextlib import suppress

import anyio

from folkmoot.transport.credentials import Credentials

_TIMEOUT_S = 0.8
"""Shorter than the default timeout of a Kubernetes probe."""
_CACHE_S = 2.0


class Reachability:
    """Tries a TLS handshake with every server. Callers share one recent result."""

    def __init__(
        self, addresses: Callable[[], Iterable[tuple[str, int]]], credentials: Credentials
    ) -> None:
        self._addresses = addresses
        self._credentials = credentials
        self._checking = asyncio.Lock()
        self._is_reachable = False
        self._expires_at = 0.0

    async def check(self) -> bool:
        """Return whether any server presents a trusted certificate in time."""
        async with self._checking:
            if time.monotonic() >= self._expires_at:
                self._is_reachable = False
                # Let every handshake finish: a server logs each handshake that is cut short.
                await asyncio.gather(*(self._connect(*one) for one in self._addresses()))
                self._expires_at = time.monotonic() + _CACHE_S
            return self._is_reachable

    async def _connect(self, host: str, port: int) -> None:
        with anyio.move_on_after(_TIMEOUT_S), suppress(OSError, UnicodeError):
            context = self._credentials.current().client
            _, writer = await asyncio.open_connection(host, port, ssl=context)
            self._is_reachable = True
            writer.transport.abort()
