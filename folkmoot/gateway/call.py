"""An admitted request, as handlers see it."""

import asyncio
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from typing import Any, TypeVar

import anyio
import attrs

import folkmoot
from folkmoot.gateway.clients import Client
from folkmoot.gateway.problems import Problem, draining
from folkmoot.gateway.schemas import Applied, Granted
from folkmoot.gateway.state import Gateway

G = TypeVar("G", bound=folkmoot.Grant)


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
        """Cancel a block if the caller disconnects or the gateway drains."""
        causes = (self.disconnected, self.gateway.draining)
        if any(cause.done() for cause in causes):
            raise draining()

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
            raise draining(applied)

    async def acquire(
        self, request: Callable[..., Awaitable[G]], wait_s: float, ttl_s: float | None, refusal: str
    ) -> tuple[G, Granted]:
        """Wait for `request(timeout=wait_s)`, and lease the grant to the caller.

        `refusal` describes the resource if the wait times out.
        """
        client = self.client
        try:
            # Reserving the place first means that `add` cannot refuse a grant that is held.
            with client.grants.hold(), client.waiters.hold(wait_s > 0), self.interruptible():
                grant = await request(timeout=wait_s)
        except folkmoot.OperationTimeout:
            if self.cluster.state is not folkmoot.ConnectionState.CONNECTED:
                raise
            detail = f"{refusal} (wait={wait_s:g}): retry, or pass a longer `wait`"
            raise Problem(409, "not_granted", detail) from None
        lease, validity = await self.gateway.leases.add(client, grant, ttl_s, self.received_at)
        if self.disconnected.done():  # it will never learn the ID
            await grant.put_back()
            await self.gateway.leases.end(lease)
        fence = ".".join(map(str, grant.fence))
        return grant, {"id": lease.id, "token": grant.token, "fence": fence, **validity}
