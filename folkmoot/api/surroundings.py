"""The simulated network and randomness that a test can substitute for the real ones."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import AbstractAsyncContextManager
from contextvars import ContextVar
from random import Random

import attrs

from folkmoot.core.client.client import Client
from folkmoot.transport.link import Transport


@attrs.frozen
class Surroundings:
    """What a cluster that is opened there uses instead of the real network and real chance."""

    transport: Callable[[], AbstractAsyncContextManager[Transport]]
    random: Random
    clients: list[Client] = attrs.field(factory=list)
    """Those that were opened there."""
    run_id: bytes = b""
    """Tells two runs of one seed apart in a history: their clusters have the same id."""


SURROUNDINGS: ContextVar[Surroundings | None] = ContextVar("folkmoot_surroundings", default=None)
"""Those of a simulation (`folkmoot.testing`)."""
