"""The policy of compaction: when a server freezes its state, and how much of its log it keeps.

Pure: no I/O, no clock, no randomness. `core/replica/replica.py` drives it; the compaction itself is
the storage's, beside the loop.

Each server compacts for itself, at its own index: nothing of it is replicated. The index is where a
segment ends, and the state is frozen exactly when everything up to there, and nothing behind it, is
applied. Then it is serialised, a slice per turn, and handed over.

    idle -> frozen at S, a slice per turn -> with the storage -> the snapshot speaks for S -> idle

It begins when enough was applied since the last one (`compaction_log_bytes`, and no less than the
records that every compaction writes anew), or when an index is WANTED that no snapshot speaks for
yet, by a backup or because the disk is low: then the segment is sealed where it is, so as not to
wait for it to fill.

A compaction rewrites no more files than the disk has room for. If others are worth it, the next one
follows at the same index, with nothing frozen for it: so deletes become room on a disk that is low.

STALE files lack the current key of the keyring. A server that starts with some, or receives some,
compacts until they are gone: that is how a key is rotated, and how encryption is turned on.

THE LOG below S is not needed by this server. It is kept for followers that lag: `log_keep_bytes`
of it always, up to `log_keep_bytes_max` while one that answers needs it, and little while the disk
is low. One member that is away for a day does not hold it (bugs E10), and one that receives the
snapshot finds the log that goes on from it, as far as the disk budget allows (bugs E7).
"""

from __future__ import annotations

import math
from collections.abc import Callable, Sequence
from typing import Any, Protocol

import attrs

from folkmoot.core.budget.disk import DiskBudget
from folkmoot.core.config import StorageConfig
from folkmoot.core.diagnostics.trace import TraceEvent
from folkmoot.core.errors import RemoteProtocolError, StorageCorrupt
from folkmoot.core.protocol.snapshot_data import Frozen, Ledger, RecordKind
from folkmoot.core.raft import Configuration, Raft
from folkmoot.core.snapshot.jobs import Job, Roll, Sweep, Trim
from folkmoot.core.state.machine_faults import NotSaved
from folkmoot.core.state.multiplexer import Multiplexer
from folkmoot.transport.codec import pack, unpack

SLICE_BYTES = 64 << 10
"""So many bytes of records are serialised in one turn: about a millisecond."""
TRIM_S = 1.0
"""How often it is looked whether log can be given up."""
RETRY_S = 5.0
"""After a compaction that a full disk ended, the next is tried this much later."""
_TRANSFER_RETRY_FACTOR = 6
"""A server that needs a snapshot waits longer, so that the next offer finds the space unused."""
ROOM_S = 10.0
"""While the disk is low a compaction is begun this often, if anything was applied meanwhile."""
MINIMIZE_S = 5.0
"""Compactions reclaim all that they can for this long after a snapshot did not fit."""


class CompactionPort(Protocol):
    """The part of the storage that compaction needs."""

    def boundary_from(self, index: int) -> int | None:
        """The end of the first sealed segment that ends at or behind `index`."""

    def trim_target(self, keep_bytes: int, keep_bytes_max: int, needed: int | None) -> int | None:
        """Up to where the log can be given up, if anything of it can."""

    def wants_cleaning(self, *, minimize: bool = False) -> bool:
        """Whether another compaction, at the same index, would turn what is dead into room."""

    def free_bytes(self) -> int:
        """The free space on the disk."""

    def log_bytes_after(self, index: int) -> int:
        """Return the size of the log after `index`."""

    def state_bytes(self) -> int:
        """The size of the file that each compaction writes anew."""

    def stale_index(self) -> int:
        """The highest index of a file that lacks the current key; 0 if there is none."""

    def compact(self, frozen: Frozen, then: Callable[[int | None], None]) -> None:
        """Compact beside the loop; `then` gets the bytes of records, or None if it was given up."""

    def post(self, job: Job, then: Callable[[Any], None]) -> None:
        """Have a job done beside the loop."""


class CompactionPolicy:
    """One server's compactions.

    - At most one is under way, from its freeze to the storage's answer.
    - `index` is what the installed snapshot speaks for; the log's start is never behind it.
    """

    def __init__(
        self,
        config: StorageConfig,
        raft: Raft,
        multiplexer: Multiplexer,
        storage: CompactionPort,
        budget: DiskBudget,
    ) -> None:
        self.index = multiplexer.index
        self.is_stopped = False
        """No compaction begins: a snapshot of another server is about to be installed."""
        self.is_held = False
        """None begins either: the state here may turn out to differ from the others'."""
        self._config = config
        self._raft = raft
        self._multiplexer = multiplexer
        self._storage = storage
        self._applied_bytes = 0
        self._threshold = config.compaction_log_bytes
        self._budget, self._estimate = budget, budget.compaction
        self._estimate.reset(self._kept_bytes)
        self._wanted = 0
        self._is_running = False
        self._is_rolling = False
        self._cannot_roll = False
        """The disk had no room for a new segment, less than TRIM_S ago."""
        self._handed: Frozen | None = None
        """What the storage was given last, without its content: it keeps that until it is done."""
        self._retry_at: float | None = None
        self._trim_at = 0.0
        self._room_at = 0.0
        self._is_catching_up = False
        """A follower is receiving a snapshot, or the log that was written during the transfer."""
        self._was_low = False
        """The disk was low at or after the last check for deleted data, so another is due."""
        self._is_making_room = False
        """A compaction was begun since the disk became low."""
        self._may_be_unclean = False
        """A compaction was done, and it was not asked yet whether another would make room."""
        self._minimize_until: float | None = None
        self._needs_snapshot_at: int | None = None
        """The applied index at which this server had no space for the leader's snapshot."""
        self._replace_stale(above=0)

    # -- freezing ------------------------------------------------------------------------------

    def applied(self, size_bytes: int) -> bool:
        """Note that so many bytes of log were applied; say whether that made a compaction due."""
        self._estimate.applied(size_bytes)
        before, self._applied_bytes = self._applied_bytes, self._applied_bytes + size_bytes
        return before < self._threshold <= self._applied_bytes

    def want(self, index: int) -> bool:
        """Ask for a snapshot that speaks for `index`; say whether there is one already."""
        if self.index >= index:
            return True
        self._wanted = max(self._wanted, index)
        return False

    def shrink(self, now: float) -> None:
        """Ask for a new snapshot if that may be smaller: a follower has no room for this one."""
        if self._multiplexer.anything_died:
            self.want(self._multiplexer.index)
        self._minimize(now)

    def reclaim(self, now: float) -> None:
        """Give up the log and dead entries: this server has no space for the leader's snapshot."""
        self._needs_snapshot_at = index = self._multiplexer.index
        if index == self._raft.last_index:  # otherwise no segment can end there
            self.want(index)
        self._minimize(now)

    def _minimize(self, now: float) -> None:
        # The delay lets an offer unpin its files, and a wanted compaction start first.
        self._minimize_until, self._trim_at = now + MINIMIZE_S, now + TRIM_S
        if self._handed is None and self.index:  # the snapshot was recovered or received
            state = self._multiplexer
            self._handed = Frozen(self.index, state.time, Ledger(), {}, state.directory.trim_entry)

    @property
    def _needs_snapshot(self) -> bool:
        return self._needs_snapshot_at == self._multiplexer.index

    @property
    def _is_minimizing(self) -> bool:
        return self._minimize_until is not None

    def measure_disk(self, *, is_replaying: bool = False) -> list[TraceEvent]:
        """Update the disk budget, and compact early if it says so. Return the events to log."""
        events = self._budget.observe(
            self._storage.free_bytes(),
            state_bytes=self._storage.state_bytes(),
            unacked_bytes=self._kept_bytes,
            unapplied_bytes=self._storage.log_bytes_after(self._multiplexer.index),
            is_compacting=self.is_active,
            is_replaying=is_replaying,
        )
        if self._budget.must_compact_early(self._applied_bytes):
            self._threshold = self._budget.early_threshold_bytes
        if self._budget.must_compact_now and self._applied_bytes >= self._config.segment_bytes:
            self.want(self._multiplexer.index)  # filling the active segment would add to it
        return events

    @property
    def is_active(self) -> bool:
        """Whether a compaction is running, or a segment is being sealed for one."""
        return self._is_running or self._is_rolling

    @property
    def _kept_bytes(self) -> int:
        return self._multiplexer.sessions.kept.size_bytes

    def _replace_stale(self, *, above: int) -> None:
        """Ask for one more compaction if a stale file reaches beyond an index.

        Not for the index of that file: its entries may still be cut off.
        """
        if self._storage.stale_index() > above:
            self.want(self.index + 1)

    @property
    def is_short_of_room(self) -> bool:
        """Whether a full disk ended the last compaction, or keeps the next from beginning."""
        return (self._retry_at is not None or self._cannot_roll) and not self.is_stopped

    @property
    def has_reached_threshold(self) -> bool:
        """Whether enough log for a compaction was applied since the last freeze."""
        return self._applied_bytes >= self._threshold

    @property
    def is_due(self) -> bool:
        """Whether the state is to be frozen at the next boundary."""
        if self._is_running or self.is_stopped or self.is_held:
            return False
        return self.has_reached_threshold or self._wanted > self.index

    def look(self) -> None:
        """Freeze the state if it stands at a boundary. Called between two batches."""
        index = self._multiplexer.index
        if index <= self.index or index == self._left_at:
            return
        boundary = self._storage.boundary_from(index)
        if boundary == index:
            self._multiplexer.freeze()
            self._estimate.frozen(self._kept_bytes)
            self._is_running = True
            self._applied_bytes = 0
            self._retry_at = None
        elif boundary is None and self._wanted > self.index and self._may_roll:
            self._is_rolling = True
            self._storage.post(Roll(), self._rolled)

    @property
    def _left_at(self) -> int | None:
        """The index of a compaction that waits for another try: it is frozen already."""
        return None if self._retry_at is None or self._handed is None else self._handed.index

    @property
    def _may_roll(self) -> bool:
        """A new segment is no help to a disk that is full, and could be its end."""
        return not (self._is_rolling or self._cannot_roll) and self._retry_at is None

    def _rolled(self, has_room: bool) -> None:
        self._is_rolling, self._cannot_roll = False, not has_room

    @property
    def is_slicing(self) -> bool:
        """Whether there is a slice to do, so that the next turn is due at once."""
        return self._multiplexer.freezing is not None and not self.is_stopped

    def slice(self) -> Sequence[NotSaved]:
        """Serialise some of what was frozen; hand it over when all of it is.

        Returns the machines that could not say what their state is: then the freeze was given up,
        and the next is due at a later index.
        """
        freeze = self._multiplexer.freezing
        assert freeze is not None, "a slice of nothing"
        if self.is_stopped or not freeze.step(SLICE_BYTES):
            return ()
        if freeze.failed:
            self._multiplexer.give_up_freeze()
            self._is_running = False
            return freeze.failed
        frozen = freeze.result()
        configuration = self._raft.configuration_at(frozen.index)
        frozen.records[RecordKind.CONFIGURATION, 0] = encode_members(configuration)
        self._hand_over(frozen)
        return ()

    def _hand_over(self, frozen: Frozen) -> None:
        frozen = attrs.evolve(frozen, minimize=self._is_minimizing)
        self._handed = attrs.evolve(frozen, ledger=Ledger(), records={})
        self._storage.compact(frozen, lambda records: self._compacted(frozen.index, records))

    def _compacted(self, index: int, records_bytes: int | None) -> None:
        self._is_running = False
        if records_bytes is None:
            self._estimate.did_not_fit = True
            self._retry_at = 0.0  # the next `tick` says when
            return
        self.index = index
        self._budget.compacted()
        self._retry_at = None
        self._may_be_unclean = True
        self._threshold = max(self._config.compaction_log_bytes, records_bytes)
        self._trim_at = 0.0
        self._replace_stale(above=index)  # what is below goes by trimming and cleaning

    # -- giving log up -------------------------------------------------------------------------

    def wants_tick(self, now: float) -> bool:
        """Whether `tick` has anything to do while the disk is not low."""
        return now >= self._trim_at or self._retry_at is not None or self._was_low

    def tick(self, now: float, *, sending: int | None) -> None:
        """Give log up that is not needed, and have room made where the disk is low.

        `sending` is what the oldest snapshot under way speaks for.
        """
        if self.is_stopped:
            return
        is_low = self._budget.shortage is not None
        self._was_low |= is_low
        self._is_making_room &= is_low
        if now >= self._room_check_at:
            self._was_low = is_low
            if is_low:
                self._room_at = now + ROOM_S
            self._make_room()
        if self._retry_at is not None and now >= self._retry_at:
            self._try_again(now)
        if now < self._trim_at:
            return
        self._trim_at, self._cannot_roll = now + TRIM_S, False
        self._trim(now, sending=sending)
        if self._budget.awaits_trim:  # jobs run in order
            self._storage.post(Sweep(), lambda _: self._budget.trimmed())
        if is_low or self._may_be_unclean or self._is_minimizing:
            self._clean()
        if self._minimize_until is not None and now >= self._minimize_until:
            self._minimize_until = None

    @property
    def _room_check_at(self) -> float:
        return self._room_at if self._was_low and not self._is_running else math.inf

    def _trim(self, now: float, *, sending: int | None) -> None:
        start = self._raft.log.start_index
        if start >= self.index:
            return
        needed = self._raft.reachable_match(now)
        if sending is not None:
            needed = sending if needed is None else min(needed, sending)
        is_lagging = needed is not None and needed < self.index
        self._is_catching_up = sending is not None or (self._is_catching_up and is_lagging)
        limits = self._budget.log_retention(for_snapshot=self._is_catching_up)
        if self._needs_snapshot:
            limits = 0, 0  # it lacks committed entries, so it cannot lead and send this log
        target = self._storage.trim_target(*limits, needed)
        if target is not None and target > start:
            # Consensus first: what it does not know any more it does not read.
            self._raft.compact(target, now)
            self._storage.post(Trim(target), lambda _: None)
            self._storage.post(Sweep(), lambda _: self._budget.reclaimed())

    def _clean(self) -> None:
        """Go on with what the last compaction had no room to rewrite, at the same index.

        Nothing is frozen for it, so it needs neither new entries nor a new segment.
        """
        handed, self._may_be_unclean = self._handed, False
        if handed is None or handed.index != self.index:
            return
        # A follower that needs a snapshot may never reach the boundary of a due compaction.
        awaits_freeze = self.is_due and not self._is_minimizing
        is_idle = not (self._is_running or awaits_freeze) and self._retry_at is None
        if is_idle and self._storage.wants_cleaning(minimize=self._is_minimizing):
            self._is_running = True
            self._hand_over(handed)

    def _make_room(self) -> None:
        """Request a compaction: while writes are rejected, no segment fills to trigger one.

        One runs when the disk becomes low, and others whenever more data was deleted. The last
        check follows the end of the shortage. A new compaction replaces one that did not fit, as
        it has less to keep. None starts without space for two segments of log.
        """
        has_shrunk = self._multiplexer.anything_died or self._estimate.was_acknowledged(
            self._kept_bytes
        )
        is_first = self._was_low and not self._is_making_room
        if (has_shrunk or is_first) and self._budget.can_compact and self._applied_bytes:
            self._is_making_room = self._was_low
            self._retry_at = None
            self.want(self._multiplexer.index)

    def _try_again(self, now: float) -> None:
        """A compaction was left unfinished: have it done, at the same index, without a new segment.

        The storage has kept what was frozen for it.
        """
        if self._retry_at == 0.0:
            self._retry_at = now + RETRY_S * (_TRANSFER_RETRY_FACTOR if self._needs_snapshot else 1)
            return
        assert self._handed is not None, "a compaction was left that was never handed over"
        self._retry_at = None
        self._is_running = True
        self._hand_over(self._handed)

    def deadline(self, now: float) -> float:
        """When `tick` must be called even if nothing arrives."""
        if self.is_stopped:
            return math.inf
        looks = self._raft.log.start_index < self.index or self._cannot_roll or self._is_minimizing
        due = min(self._trim_at if looks else math.inf, max(self._room_check_at, now))
        return due if self._retry_at is None else min(due, max(self._retry_at, now))

    # -- another server's snapshot ---------------------------------------------------------------

    def replaced(self, multiplexer: Multiplexer) -> None:
        """Go on with a state that was restored from another server's snapshot."""
        self._multiplexer = multiplexer
        self.index = multiplexer.index
        self._estimate.reset(self._kept_bytes)
        self.is_stopped = self._is_running = self._is_making_room = False
        self._handed = self._retry_at = None
        self._applied_bytes = 0
        self._replace_stale(above=0)


def encode_members(configuration: Configuration) -> bytes:
    """Make the record of the members."""
    return pack([configuration.index, configuration.encode()])


def decode_members(record: bytes) -> Configuration:
    """Return the members of `encode_members`' record. Raises StorageCorrupt."""
    try:
        index, members = unpack(record)
        return Configuration.decode(members, index)
    except (RemoteProtocolError, TypeError, ValueError) as error:
        raise StorageCorrupt(f"the members in a snapshot: {error}") from error
