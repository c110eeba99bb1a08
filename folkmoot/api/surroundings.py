"""Hooks through which tests replace a cluster's network and randomness, or its servers."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import AbstractAsyncContextManager
from contextvars import ContextVar
from random import Random
from typing import Any
from weakref import WeakSet

import attrs

from folkmoot.client.client import Client
from folkmoot.core import lazy_attrs
from folkmoot.core.protocol.link import Transport


@lazy_attrs.frozen
class Surroundings:
    """The network and random number generator for clusters that are opened in a simulation."""

    transport: Callable[[], AbstractAsyncContextManager[Transport]]
    random: Random
    clients: list[Client] = attrs.field(factory=list)
    """The clients that were created with these surroundings."""
    run_id: bytes = b""
    """Distinguishes runs in a recorded history, since runs with one seed have one cluster ID."""


SURROUNDINGS: ContextVar[Surroundings | None] = ContextVar("folkmoot_surroundings", default=None)
"""The surroundings that a simulation (`folkmoot.testing`) has set, or None outside a simulation."""


@lazy_attrs.define
class Redirection:
    """Sends every cluster that starts in this process to a test's server, whatever its URL."""

    address: str | None = None
    """The server's plain TCP address while the `folkmoot_app_cluster` fixture is active."""
    started: WeakSet[Any] = attrs.field(factory=WeakSet)
    """Every `Cluster` that has started, whether or not it was redirected."""
    stand_in: Callable[[Any], Awaitable[str | None]] | None = None
    """With `folkmoot_isolate`, the function that picks a test server while `address` is None.

    It takes a `Cluster`, and returns an address, or None if the cluster may use its own URL.
    """
    test_stores: set[str] = attrs.field(factory=set)
    """The addresses and directories of test servers, which `folkmoot_isolate` does not replace."""
    received: dict[tuple[str, ...], str | None] = attrs.field(factory=dict)
    """The redirections that arrived with clusters pickled by an isolated test process.

    Maps a cluster's configured addresses to the result that `address_for` must return.
    """

    @property
    def is_active(self) -> bool:
        """Whether clusters that start in this process are redirected to test servers."""
        return self.address is not None or self.stand_in is not None

    async def address_for(self, cluster: Any) -> str | None:
        """Return where a starting `Cluster` must connect, or None to use its own URL.

        A cluster that gets a test's server stops expecting its configured cluster name.
        """
        addresses = tuple(cluster._addresses or ())  # noqa: SLF001 - deliberately not public
        address = self.received.get(addresses, self.address)
        if address is None and self.stand_in is not None and addresses not in self.received:
            address = await self.stand_in(cluster)
        if address is not None or (self.stand_in is not None and cluster.is_embedded):
            cluster.client.core.connector.addresses.cluster.accept_any_name()
        return address


REDIRECTION = Redirection()
"""The process-wide redirection.

It is not a context variable, because web test clients run the application in their own threads.
"""
