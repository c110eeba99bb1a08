"""Logging of refused connections, rate-limited because anyone on the network can cause one."""

from __future__ import annotations

import logging
import math
from collections import Counter

LINES_S, LINES_MAX, LINES_PER_REASON_MAX = 60.0, 30, 3
"""The window in seconds, and its line limits in total and per reason. The excess is counted."""
REASON_CHARACTERS_MAX = 1000
"""Reasons are truncated to this length, because they may quote the peer's input."""


class RefusalLog:
    """The rate-limited refusal log of one listener."""

    def __init__(self, logger: logging.Logger) -> None:
        self._logger = logger
        self._lines: Counter[str] = Counter()
        self._since = -math.inf
        self._unlogged = 0

    def add(self, what: str, reason: str, now: float, level: int = logging.WARNING) -> None:
        """Log a refusal and its reason, or only count it if a rate limit is reached."""
        reason = reason[:REASON_CHARACTERS_MAX]
        if now >= self._since + LINES_S:
            self._lines.clear()
            self._since = now
        if self._lines[reason] >= LINES_PER_REASON_MAX or self._lines.total() >= LINES_MAX:
            self._unlogged += 1
            return
        self._lines[reason] += 1
        more = f" ({self._unlogged} earlier refusals were not logged)" if self._unlogged else ""
        self._unlogged = 0
        self._logger.log(level, "%s: %s%s", what, reason, more)
