"""Delays commands on a leader whose log would otherwise fill a disk that the majority needs.

Pure: no I/O, no clock, no randomness. `DiskBudget` sets the rate, and `routing.py` drives it.

Deletes are accepted on a low disk, but each takes log space until the next compaction, even if it
frees nothing. Rejecting them would not help: the rejection is a log entry too, and releases must
succeed. So they wait here. The queue is bounded by what servers let their clients have outstanding.
"""

from __future__ import annotations

import math
from collections import OrderedDict
from collections.abc import Iterable

from folkmoot.core.protocol.batch import BATCH_HEADER, COMMANDS_HEADER, Group, Kind

BURST_S = 1.0
"""The capacity of the throttle's token bucket, in seconds of the permitted byte rate."""
SMALL_BYTES = 256
SMALL_SHARE = 0.5
"""While the throttle's token bucket is overdrawn, frames of up to SMALL_BYTES, such as lock
releases, may still pass at this fraction of the permitted rate.
"""


class CommandThrottle:
    """A token bucket that serves sessions round-robin, and preserves each session's order."""

    def __init__(self) -> None:
        self.waiting: dict[int, OrderedDict[tuple[int, int], Group]] = {}
        """The delayed groups of commands, by session ID and then by (first sequence number, count).
        A resent group has the same key, so it is not queued twice.
        """
        self._allowance = 0.0
        """The token bucket's balance in bytes. While it is positive, a frame of any size may pass
        and make it negative, so even the largest frame passes eventually.
        """
        self._small_allowance = 0.0
        self._refilled_at = -math.inf

    def admit(self, groups: Iterable[Group], bytes_per_s: float, now: float) -> list[Group]:
        """Queue `groups`, and return what may be proposed now. Only commands ever wait."""
        if bytes_per_s == math.inf:
            waiting, self.waiting, self._refilled_at = self.waiting, {}, -math.inf
            return [*(group for queue in waiting.values() for group in queue.values()), *groups]
        earned = (now - self._refilled_at) * bytes_per_s
        self._allowance = min(self._allowance + earned, BURST_S * bytes_per_s)
        small = self._small_allowance + SMALL_SHARE * earned
        self._small_allowance = min(small, SMALL_SHARE * BURST_S * bytes_per_s)
        self._refilled_at = now
        admitted, others = [], []
        for group in groups:
            if group.kind == Kind.COMMANDS:
                session_id, first, _, _ = COMMANDS_HEADER.unpack_from(group.payload)
                self.waiting.setdefault(session_id, OrderedDict())[first, group.count] = group
            else:
                others.append(group)
        while (session_id := self._next_session()) is not None:
            queue = self.waiting.pop(session_id)
            admitted.append(queue.popitem(last=False)[1])
            cost = BATCH_HEADER.size + len(admitted[-1].payload)
            if self._allowance <= 0:
                self._small_allowance -= cost
            self._allowance -= cost
            if queue:
                self.waiting[session_id] = queue
        return admitted + others

    def _next_session(self) -> int | None:
        """Return the first session whose next frame may pass."""
        if self._allowance > 0 or self._small_allowance > 0:
            for session_id, queue in self.waiting.items():
                if self._allowance > 0 or len(next(iter(queue.values())).payload) <= SMALL_BYTES:
                    return session_id
        return None
