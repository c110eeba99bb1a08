"""The replicated state of one session.

Pure: no I/O, no clock, no randomness.
"""

from __future__ import annotations

from bisect import bisect_right
from collections import deque
from typing import Any, ClassVar

import attrs

from folkmoot.core import lazy_attrs
from folkmoot.core.errors import ResultExpired
from folkmoot.core.protocol.client_frames import error_fields
from folkmoot.core.state.apply_results import Results
from folkmoot.core.state.resources.resource import Resource
from folkmoot.core.state.sessions.deadlock import BlockedTask
from folkmoot.core.state.sessions.events import PendingEvents
from folkmoot.transport.codec import pack_checked, unpack

LEASE_RECORD = "lease"
"""The first field of a lease's record (`leases/table.py`). That of any other session is its ID."""
ClaimKey = tuple[int, int, int]
"""A resource's ID, the session or lease that owns a claim there, and the request number."""


@lazy_attrs.define(eq=False)
class Session:
    """One client's session.

    - `low_water` <= `sequence`; the answers to all sequences between are kept, in order and without
      a gap.
    - `ended` is set in the entry that ends it. It is LEAVING from then on, until the last resource
      that it had open has heard so (core/state/applying/entry_frame.py).
    - `early` says that it ended before its timeout was over. Until then its client may count on
      what it holds, so no resource hears of the end before. With a `witness`, that is until the
      process exits or gives the session up.
    - It is touched before it is changed (see core/state/snapshot_freeze.py).
    """

    is_lease: ClassVar[bool] = False

    id: int
    secret_hash: bytes = attrs.field(repr=False)
    timeout_ms: int
    client_name: str
    opened_at: int
    """Log time (ms), as is `last_seen`."""
    last_seen: int
    """The last sign of life: a command (even a refused one) or a keep-alive."""
    sequence: int = 0
    low_water: int = 0
    origin: str = ""
    """Where its client came from; empty where that is unknown, as within one process."""
    ended: bool = False
    early: bool = False
    identity: str = ""
    """Who has opened it, and alone may resume it (core/state/access/policy.py)."""
    token_hash: bytes = attrs.field(default=b"", repr=False)
    """Of the token by which that identity was proved, if it was. It ends when that is revoked."""
    witness: int = 0
    """With the process lifetime, the member that can tell when the process exits. Otherwise 0."""
    awaited: set[ClaimKey] = attrs.field(factory=set, repr=False)
    """The provisional claims that it has asked for (core/state/sessions/provisional.py)."""
    result_bytes: int = 0
    choices: dict[int, None] = attrs.field(factory=dict)
    """Those that were made and that it may still have requests of, in order
    (core/protocol/choice.py).
    """
    blocked: dict[int, BlockedTask] = attrs.field(factory=dict, repr=False)
    """Those of its tasks that hold something while they wait (core/state/sessions/deadlock.py)."""
    heir: tuple[bytes, tuple[int, ...]] | None = None
    """Who may take over what it holds: the hash of a secret, and the resources."""
    taken: tuple[int, ...] = ()
    """The resources in which it has taken something over."""
    touched: int = attrs.field(default=0, init=False, repr=False)
    """The period (see core/state/snapshot_freeze.py) in which it changed last."""
    results: deque[Results] = attrs.field(factory=deque, repr=False)
    events: PendingEvents = attrs.field(factory=PendingEvents, repr=False)
    opened: dict[int, Resource] = attrs.field(factory=dict, repr=False)

    @property
    def is_unused(self) -> bool:
        """Whether its client was never heard of after it had opened it."""
        return self.sequence == 0 and self.last_seen == self.opened_at

    def is_of(self, identity: str, token_hash: bytes) -> bool:
        """Say whether it was opened by this identity, proved in this way."""
        return (self.identity, self.token_hash) == (identity, token_hash)

    @property
    def kept_bytes(self) -> int:
        """Bytes of answers and events that its client has not acknowledged."""
        return self.result_bytes + self.events.size_bytes

    def acknowledge(self, low_water: int, event_index: int, index: int) -> None:
        """Take the marks that the entry `index` carries. Marks above the truth count as the truth.

        Events of this very entry are not acknowledged: the client cannot have them yet.
        """
        events = self.events
        if event_index > events.acked < events.last:
            events.acknowledge(min(event_index, index - 1))
        low_water = min(low_water, self.sequence)
        if low_water > self.low_water:
            self.low_water = low_water
            results = self.results
            before = self.result_bytes
            while results and results[0].first_sequence + len(results[0].values) - 1 <= low_water:
                self.result_bytes -= results.popleft().size_bytes
            events.kept.size_bytes += self.result_bytes - before

    def keep(self, results: Results) -> None:
        """Keep the answers to the commands that were applied just now."""
        assert results.first_sequence == self.sequence + 1, (
            f"session {self.id}: answers from {results.first_sequence} after {self.sequence}"
        )
        self.sequence += len(results.values)
        self.results.append(results)
        self.result_bytes += results.size_bytes
        self.events.kept.size_bytes += results.size_bytes

    def cached(
        self, first_sequence: int, last_sequence: int | None = None, index: int = 0
    ) -> list[Results]:
        """Answer commands that were applied before, from `first_sequence` up to `last_sequence`.

        Each answer comes with the index of its own entry. What was acknowledged is gone and
        answered with ResultExpired, never with a null; `index` is that of the entry which repeats
        `first_sequence`.
        """
        last = self.sequence if last_sequence is None else min(last_sequence, self.sequence)
        found: list[Results] = []
        if first_sequence <= self.low_water:
            gone = min(self.low_water, last)
            found.append(self._gone(first_sequence, gone, index + gone - first_sequence))
            first_sequence = gone + 1
        results = self.results
        at = bisect_right(results, first_sequence, key=_first_sequence) - 1
        while first_sequence <= last:
            part = results[at].part(first_sequence, last)
            found.append(part)
            first_sequence += len(part.values)
            at += 1
        return found

    def kept_from(self, first_sequence: int, last_index: int | None = None) -> Results | None:
        """Return kept answers from `first_sequence` on, as many as were kept together, and up to
        that of the entry `last_index`, where that is given; None: there are none yet. What was
        acknowledged is passed over.
        """
        if self.results and last_index is None:
            newest = self.results[-1]
            if newest.first_sequence == first_sequence > self.low_water:
                return newest
        first_sequence = max(first_sequence, self.low_water + 1)
        if first_sequence > self.sequence:
            return None
        found = self._kept_with(first_sequence)
        last = self.sequence
        if last_index is not None:
            last = found.last_sequence - found.index + last_index
        return found.part(first_sequence, last)

    def index_of(self, first_sequence: int) -> int | None:
        """Return the index of the first answer that `kept_from` would return; None: it has none."""
        first_sequence = max(first_sequence, self.low_water + 1)
        if first_sequence > self.sequence:
            return None
        found = self._kept_with(first_sequence)
        return found.index - found.last_sequence + first_sequence

    def _kept_with(self, sequence: int) -> Results:
        """Return the kept answers among which that to `sequence` is."""
        newest = self.results[-1]
        if newest.first_sequence <= sequence:
            return newest
        return self.results[bisect_right(self.results, sequence, key=_first_sequence) - 1]

    def snapshot(self) -> list[Any]:
        """Return the whole session as plain data of its own, which is quick: `encode` is not."""
        results = [
            [r.first_sequence, r.index, r.values, r.errors, r.size_bytes] for r in self.results
        ]
        # Trailing defaults are omitted, so that a session keeps the record of earlier releases.
        awaited = sorted(map(list, self.awaited))
        optional = [self.ended, self.early, self.identity, self.token_hash, self.witness, awaited]
        while len(optional) > 2 and not optional[-1]:
            optional.pop()
        return [
            *(self.id, self.secret_hash, self.timeout_ms, self.client_name),
            *(self.opened_at, self.last_seen, self.sequence, self.low_water, self.origin),
            *(optional if any(optional) else ()),
            *(results, self.events.snapshot(), sorted(self.opened), list(self.choices)),
            [task.as_data() for task in self.blocked.values()],
            None if self.heir is None else [self.heir[0], list(self.heir[1])],
            list(self.taken),
        ]

    @staticmethod
    def encode(snapshot: list[Any]) -> bytes:
        """Make a record of a snapshot. All of it was checked as it came in."""
        if snapshot[0] == LEASE_RECORD:
            return pack_checked(snapshot)
        *fields, results, events, opened, choices, blocked, heir, taken = snapshot
        answers = [pack_checked(one) for one in results]
        return pack_checked([*fields, answers, events, opened, choices, blocked, heir, taken])

    def ended_copy(self, *, early: bool) -> Session:
        """Return what resources still need of this session, which ends now."""
        opened, self.opened = self.opened, {}
        order = sorted(opened)
        if order != list(opened):  # mostly they were made in that order
            opened = {resource_id: opened[resource_id] for resource_id in order}
        left = attrs.evolve(self, ended=True, early=early, opened=opened, result_bytes=0)
        left.results, left.events, left.choices, left.blocked = deque(), PendingEvents(), {}, {}
        left.heir, left.taken, left.witness = None, (), self.witness if early else 0
        left.awaited = set()
        return left

    @classmethod
    def restore(
        cls, data: list[Any], resources: dict[int, Resource], shared: dict[bytes, bytes]
    ) -> Session:
        """Make the session that `snapshot` described, with the resources open that it had open.

        `shared`: see `PendingEvents.restore`.
        """
        if len(data) > 4 and type(data[-4]) is not list:  # a record of 0.1.0 ends with `opened`
            data = [*data, [], [], None, []]
        *fields, results, events, opened, choices, blocked, heir, taken = data
        session = cls(*fields)
        session.awaited = {(where, owner, request) for where, owner, request in session.awaited}
        session.choices = dict.fromkeys(choices)
        session.heir = heir and (heir[0], tuple(heir[1]))
        session.taken = tuple(taken)
        session.blocked = {one[0]: BlockedTask.of(session.id, *one) for one in blocked}
        for record in results:
            first, index, values, errors, size_bytes = unpack(record)
            session.results.append(Results(session.id, first, index, values, errors, size_bytes))
            session.result_bytes += size_bytes
        session.events.restore(events, shared)
        for resource_id in opened:
            resource = resources[resource_id]
            session.opened[resource_id] = resource
            resource.sessions.add(session.id)
        return session

    def _gone(self, first: int, last: int, index: int) -> Results:
        fields = error_fields(
            ResultExpired(
                f"session {self.id}: the answers up to {self.low_water} were acknowledged "
                "and are gone"
            )
        )
        count = last - first + 1
        errors = [[offset, *fields] for offset in range(count)]
        return Results(self.id, first, index, [None] * count, errors)


def _first_sequence(results: Results) -> int:
    return results.first_sequence
