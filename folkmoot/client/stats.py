"""The client statistics that `cluster.stats()` returns."""

from __future__ import annotations

from typing import TYPE_CHECKING

from folkmoot.core import lazy_attrs
from folkmoot.core.public_names import publish
from folkmoot.core.types import ConnectionState

if TYPE_CHECKING:
    from folkmoot.client.client import Client


@lazy_attrs.frozen
class ClientStats:
    """A client's current activity, and its totals since it was created."""

    state: ConnectionState
    session: int
    """The session ID, or 0 if there is no session."""
    server: str
    """The address that the client is connected or connecting to, or an empty string."""
    commands: int
    """Number of commands issued."""
    waiting: int
    """Number of operations not yet sent. A large value means that no server is accepting them."""
    in_flight: int
    """Number of operations sent and awaiting a response."""
    resources: int
    """Number of open resources."""
    held: int
    """Number of grants held."""
    sessions_lost: int
    """Number of sessions that ended without the client closing them."""
    connection_attempts: int


def stats_of(client: Client) -> ClientStats:
    """Return a client's current statistics."""
    core = client.core
    return ClientStats(
        state=client.state,
        session=client.session_id,
        server=core.connector.address,
        commands=core.pipeline.issued,
        waiting=len(core.pipeline.outbox),
        in_flight=len(core.pipeline.in_flight),
        resources=client.resource_count,
        held=client.guard_count,
        sessions_lost=client.sessions_lost,
        connection_attempts=core.connector.attempts,
    )


publish(globals())
