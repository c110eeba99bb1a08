"""A request that has passed the checks in `admission.py`, as its handler sees it."""

import asyncio
from collections.abc import Iterator

import attrs

import folkmoot
from folkmoot.api.idempotency import Key
from folkmoot.gateway.clients import Client
from folkmoot.gateway.problems import Problem, draining
from folkmoot.gateway.schemas import Applied
from folkmoot.gateway.state import Gateway
from folkmoot.gateway.values import NUMBER_FORMS, ToJson
from folkmoot.runtime.system.context_managers import acyclic_contextmanager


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
    """The value of the response's ETag header, if the handler sets one."""
    to_json: ToJson = NUMBER_FORMS["tagged"]
    """Returns a value's JSON form, with numbers as the caller wants them."""
    key: Key | None = None
    """The request's idempotency key, if it has one and the operation records it."""
    lease: folkmoot.Lease | None = None
    """The lease that was just created or renewed for this request, which needs no look-up."""
    is_replayed: bool = False
    """Whether the response is that of an earlier copy of the request."""

    @property
    def cluster(self) -> folkmoot.Cluster:
        """The cluster, with the caller's rights."""
        return self.client.cluster

    @acyclic_contextmanager
    def interruptible(self, applied: Applied = "no", *, withdraws: bool = False) -> Iterator[None]:
        """Cancel the block and raise Problem if the caller disconnects or the gateway stops.

        `applied` tells the caller whether an operation that was cancelled midway has taken effect.
        If the block `withdraws` its operation, that is unknown while the cluster is unreachable.
        """
        if self.disconnected.done() or self.gateway.interruptions.is_stopping:
            raise self.interruption()
        with self.gateway.interruptions.scope(self.disconnected) as scope:
            yield
        if scope.cancelled_caught:
            is_cut_off = self.cluster.state is not folkmoot.ConnectionState.CONNECTED
            raise self.interruption("unknown" if withdraws and is_cut_off else applied)

    def interruption(self, applied: Applied = "no") -> Problem:
        """Return the problem for a request that was interrupted."""
        if self.gateway.interruptions.is_stopping:
            return draining(applied)
        detail = "half-closing cancels a grant, wait or stream: keep the connection open both ways"
        return Problem(400, "half_closed", detail, applied=applied)
