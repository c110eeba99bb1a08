"""Estimates whether this server's load is delaying commands, rather than a disk or the network.

Pure: no I/O, no clock, no randomness. It answers the latency probes that
`client/session/congestion.py` describes.
"""

from __future__ import annotations

import math

from folkmoot.core.replica.outstanding_commands import OutstandingCommands
from folkmoot.core.replica.routing import Counts
from folkmoot.core.replica.serving.backlog import WorkMeter

BUSY_SHARE = 0.75
"""A server counts as saturated if its main loop is busy for more than this fraction of the time.
The fraction is below 1 because I/O takes time too, which is not counted as busy.
"""
SAMPLE_MIN_S, SAMPLE_MAX_S = 0.25, 3.0
"""The load is measured between clients' latency probes. A new sample needs an interval of at least
SAMPLE_MIN_S. After more than SAMPLE_MAX_S, the load is unknown, and is assumed to be high.
"""
DEFERRED_S = 1.0
"""How long the server counts as backlogged after a turn has left client frames waiting."""


class LoadGauge:
    """Samples the server's load when asked, so it costs nothing while no client probes."""

    def __init__(self, counts: Counts, outstanding: OutstandingCommands, meter: WorkMeter) -> None:
        self._counts = counts
        self._outstanding = outstanding
        self._meter = meter
        self._sampled_at = -math.inf
        self._busy_s = 0.0
        self._may_be_saturated = True

    def may_have_backlog(self, now: float) -> bool:
        """Return whether requests may be queueing on this server.

        True if the server is saturated or has no recent sample of its load, if commands are waiting
        to be routed, or if client frames were recently left waiting.
        """
        elapsed_s = now - self._sampled_at
        if elapsed_s >= SAMPLE_MIN_S:
            share = (self._counts.busy_s - self._busy_s) / elapsed_s
            self._may_be_saturated = elapsed_s > SAMPLE_MAX_S or share > BUSY_SHARE
            self._sampled_at, self._busy_s = now, self._counts.busy_s
        return (
            self._may_be_saturated
            or self._outstanding.has_backlog
            or now < self._meter.deferred_at + DEFERRED_S
        )
