"""An admitted request, as handlers see it."""

import asyncio
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import anyio
import attrs

import folkmoot
from folkmoot.gateway.clients import Client
from folkmoot.gateway.problems import Problem, draining
from folkmoot.gateway.schemas import Applied
from folkmoot.gateway.state import Gateway


@attrs.define
class Call:
    """The caller's session, request and connection."""

    gateway: Gateway
    client: Client
    headers: dict[bytes, bytes]
    body: bytearray
    received_at: float
    disconnected: asyncio.Future[None]
    etag: str | None = None
    """Set by a handler, for the response."""

    @property
    def cluster(self) -> folkmoot.Cluster:
        """The cluster, with the caller's rights."""
        return self.client.cluster

    @contextmanager
    def interruptible(self, applied: Applied = "no") -> Iterator[None]:
        """Cancel a block if the caller disconnects or the gateway stops."""
        causes = (self.disconnected, self.gateway.draining)
        if any(cause.done() for cause in causes):
            raise self.interruption()

        def cancel(_: Any) -> None:
            scope.cancel()

        with anyio.CancelScope() as scope:
            for cause in causes:
                cause.add_done_callback(cancel)
            try:
                yield
            finally:
                for cause in causes:
                    cause.remove_done_callback(cancel)
        if scope.cancelled_caught:
            raise self.interruption(applied)

    def interruption(self, applied: Applied = "no") -> Problem:
        """Return the problem for a request that was interrupted."""
        return draining(applied)
