"""Leases: sessions without a connection, and the clock on which they expire.

Pure: no I/O, no clock, no randomness. Part of the session table (`sessions/table.py`).

State machines see a lease as a session, and it ends as one (`session_end.py`). It differs in three
ways:

- Sessions send its commands (`commands.py`) and receive its events, as its *followers*.
- Only a renewal extends it. An election does not, so it expires while a batch is applied, like a
  state machine's deadline, and needs no entry from the leader.
- It expires on the *lease clock*: log time, with exactly the downtime that a sole member proved.

The lease clock never runs faster than real time. A client that is told that N ms remain may
therefore rely on the lease for N ms, counted from when it sent its request.
"""

from __future__ import annotations

import heapq
import struct
from collections import deque
from collections.abc import Iterator
from typing import Any, ClassVar

from folkmoot.core import lazy_attrs
from folkmoot.core.state.apply_results import Results
from folkmoot.core.state.resources.resource import Resource
from folkmoot.core.state.sessions.session_state import LEASE_RECORD, Session
from folkmoot.core.util.sorted_keys import SortedKeys

LEASES_MAX = 250_000
"""The most leases in a cluster. They do not count against `limits.sessions_max`."""
FOLLOWERS_MAX = 1000
"""The most live sessions that may hold or await grants on behalf of one lease."""
BOOT_TICK = struct.Struct(">16sq")
"""The payload of a TICK entry with which a single-server cluster measures its downtime.

The fields are the host's boot ID, and its time since boot minus log time, in ms. See `LeaseClock`.
"""
_ROUNDING_MS = 2
_NO_RESULTS: deque[Results] = deque(maxlen=0)
"""An empty result cache that all leases share, because they never store results.

A deque for each lease would add about half to its memory use.
"""
_SMALL = 64


@lazy_attrs.define(eq=False)
class Lease(Session):
    """One lease. `timeout_ms` is its TTL, and `last_seen` the log time of its latest renewal.

    - `expires_at` never falls.
    - `opened` is in replicated order: the resource that was checked longest ago comes first.
    """

    is_lease: ClassVar[bool] = True

    label: str = ""
    expires_at: int = 0
    """The expiry time on the lease clock, in ms."""
    followers: tuple[int, ...] = ()
    """The IDs of the sessions that receive the lease's events. Some of them may have ended."""
    is_released: bool = False
    """Whether its holder ended it, so that its grants count as released rather than lost."""
    is_shared: bool = False
    """Whether `folkmoot_share_lease` created it, and finds it again by its secret's hash."""

    @classmethod
    def new(cls, number: int, secret_hash: bytes, ttl_ms: int, name: str, time: int) -> Lease:
        """Return a lease that was created at this log time."""
        return cls(number, secret_hash, ttl_ms, name, time, time, results=_NO_RESULTS)

    def snapshot(self) -> list[Any]:
        """Return the lease as plain data."""
        return [
            *(LEASE_RECORD, self.id, self.secret_hash, self.timeout_ms, self.client_name),
            *(self.opened_at, self.last_seen, self.origin, self.identity, self.label),
            *(self.expires_at, self.ended, self.early, self.is_released),
            *(list(self.followers), list(self.opened)),
            *([True] if self.is_shared else []),
        ]

    @classmethod
    def from_record(cls, data: list[Any], resources: dict[int, Resource]) -> Lease:
        """Return the lease that `snapshot` described."""
        lease = cls.new(*data[1:6])
        lease.last_seen, lease.origin, lease.identity, lease.label, lease.expires_at = data[6:11]
        lease.ended, lease.early, lease.is_released, followers, opened, *shared = data[11:]
        lease.followers, lease.is_shared = tuple(followers), bool(shared)
        for resource_id in opened:
            resource = lease.opened[resource_id] = resources[resource_id]
            resource.add_session(lease.id)
        return lease


@lazy_attrs.define
class LeaseClock:
    """The clock on which leases expire: log time plus `offset_ms`.

    Log time pauses without a leader. To measure the pause, the server of a single-server cluster
    logs an *anchor* in each Raft term: its host's boot ID, and the time since boot minus log time.
    If two anchors have the same boot ID, their difference is real time that log time missed.

    The offset falls by any unproved downtime that log time counts (`server/downtime.py`).
    """

    offset_ms: int = 0
    boot_id: bytes = b""
    """The host's boot ID when `anchor_ms` was logged, or empty if `anchor_ms` is not usable."""
    anchor_ms: int = 0
    is_anchored: bool = False
    """Whether `boot_id` and `anchor_ms` were logged in the current Raft term."""

    def begin_term(self) -> None:
        """Note that log time has paused for an unknown duration."""
        self.is_anchored = False

    def anchor(self, boot_id: bytes, anchor_ms: int) -> None:
        """Advance the lease clock by the time that log time has missed since the last call.

        `anchor_ms` is the host's time since boot minus log time, so it grows while log time is
        paused. Two values are comparable only if they have the same boot ID.
        """
        if boot_id == self.boot_id:
            self.offset_ms += max(0, anchor_ms - self.anchor_ms - _ROUNDING_MS)
        self.boot_id, self.anchor_ms, self.is_anchored = boot_id, anchor_ms, True


class LeaseTable:
    """All live leases, by number and by expiry.

    - `_heap` has one item for each lease, at or before its expiry, and items of ended leases. The
      latter never outnumber the live ones by more than a few.
    """

    def __init__(self) -> None:
        self.clock = LeaseClock()
        self.by_number: dict[int, Lease] = {}
        self.by_identity: dict[str, dict[Lease, None]] = {}
        self.shared: dict[tuple[str, bytes], Lease] = {}
        """The newest lease with `is_shared`, for each identity and hash of a secret."""
        self._numbers = SortedKeys[int]()
        self._heap: list[tuple[int, int]] = []

    def __len__(self) -> int:
        return len(self.by_number)

    def __iter__(self) -> Iterator[Lease]:
        return iter(self.by_number.values())

    @property
    def followers_max(self) -> int:
        """The most sessions that may receive the events of one lease."""
        return FOLLOWERS_MAX

    def after(self, number: int) -> Iterator[Lease]:
        """Iterate over the leases with higher numbers, in order."""
        return map(self.by_number.__getitem__, self._numbers.walk(number + 1))

    def add(self, lease: Lease) -> None:
        """Add a new or restored lease."""
        self.by_number[lease.id] = lease
        self.by_identity.setdefault(lease.identity, {})[lease] = None
        if lease.is_shared:
            self.shared[lease.identity, lease.secret_hash] = lease
        self._numbers.add(lease.id)
        heapq.heappush(self._heap, (lease.expires_at, lease.id))

    def remove(self, lease: Lease) -> None:
        """Remove a lease that ends."""
        del self.by_number[lease.id]
        del self.by_identity[lease.identity][lease]
        if not self.by_identity[lease.identity]:
            del self.by_identity[lease.identity]
        if lease.is_shared and self.shared.get((lease.identity, lease.secret_hash)) is lease:
            del self.shared[lease.identity, lease.secret_hash]
        self._numbers.remove(lease.id)
        if len(self._heap) > 2 * len(self.by_number) + _SMALL:
            self._heap = [(live.expires_at, live.id) for live in self]
            heapq.heapify(self._heap)

    def extend(self, lease: Lease, time: int, ttl_ms: int) -> None:
        """Make a lease last at least `ttl_ms` from this log time."""
        lease.last_seen = time
        lease.expires_at = max(lease.expires_at, time + self.clock.offset_ms + ttl_ms)

    def promise(self, lease: Lease, time: int) -> int:
        """Return how long a lease still lasts at this log time, for a client that will rely on it.

        Adding earlier downtime to the lease clock afterwards would cut that time short. If the
        downtime before this Raft term has not been counted yet, the boot clock reading that would
        measure it is therefore discarded.
        """
        clock = self.clock
        if not clock.is_anchored:
            clock.boot_id, clock.anchor_ms = b"", 0
        return lease.expires_at - clock.offset_ms - time

    def expiry(self, lease: Lease) -> int:
        """Return the log time at which a lease expires.

        The result becomes earlier if server downtime is later added to the `LeaseClock`.
        """
        return lease.expires_at - self.clock.offset_ms

    def first(self) -> Lease | None:
        """Return the lease that expires next. Amortized O(log n) for each renewal."""
        heap = self._heap
        while heap:
            time, number = heap[0]
            lease = self.by_number.get(number)
            if lease is None:
                heapq.heappop(heap)
            elif lease.expires_at > time:
                heapq.heapreplace(heap, (lease.expires_at, number))
            else:
                return lease
        return None
