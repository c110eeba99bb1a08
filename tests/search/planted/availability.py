"""Planted bugs that cost only availability, and only while a fault lasts."""

from __future__ import annotations

import math

from folkmoot.client.session.liveness import Doubt
from folkmoot.server.link_monitor import LinkMonitor
from tests.search.planted.registry import plants

_heard = LinkMonitor.on_received
_ask = Doubt.ask


@plants(LinkMonitor, "on_received")
def links_never_probed(self: LinkMonitor, now: float) -> None:
    """A member trusts a link until it closes."""
    _heard(self, now)
    self.due_at = math.inf


@plants(Doubt, "ask")
def client_stays_with_a_silent_server(self: Doubt, now: float) -> bool:
    """A client keeps asking its server whether it serves, and never tries another."""
    self.is_test_sent = False
    return _ask(self, now)
