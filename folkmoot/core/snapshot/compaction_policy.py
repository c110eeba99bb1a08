"""Decides when a server compacts its log.

Pure: no I/O and no randomness. The phases are in `compaction_states.py`, and the storage writes the
files in another thread.

Each server compacts independently. A snapshot ends where a segment does, so the state is frozen
when exactly the entries up to such a boundary are applied. A compaction is due after
`compaction_log_bytes` of log, or the size of the state file if that is larger. It can also be
requested, which seals the active segment early. The reasons are a log that would be slow to replay
(`replay_trigger.py`), a stop, a backup, a low disk, a snapshot that a follower has no space for,
files that lack the current encryption key, and the weekly erasure of deleted data.

One pass rewrites only as many files as the disk has space for. Further passes at the same index
use the space gained, and need neither a freeze nor a new segment. Such passes also erase deleted
data for a backup.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Sequence
from typing import Any, Protocol

import attrs

from folkmoot.core.budget.disk import DiskBudget
from folkmoot.core.config import LimitsConfig, StorageConfig, replicated_limits
from folkmoot.core.errors import RemoteProtocolError, StorageCorrupt
from folkmoot.core.protocol.codec import is_dict_of, pack, unpack
from folkmoot.core.protocol.levels import PROGRAM, level_of
from folkmoot.core.protocol.snapshot_data import Frozen, Ledger, RecordKind
from folkmoot.core.raft import Configuration, Raft
from folkmoot.core.snapshot.compaction_states import (
    BACKING_OFF,
    IGNORED,
    STOPPED,
    TRANSITIONS,
    Effect,
    Input,
    Phase,
)
from folkmoot.core.snapshot.jobs import Job, Roll
from folkmoot.core.snapshot.replay_trigger import ReplayTrigger
from folkmoot.core.state.machine_faults import NotSaved
from folkmoot.core.state.multiplexer import Multiplexer

SLICE_BYTES = 64 << 10
"""Bytes of records to serialize in one turn, which takes about a millisecond."""
POLL_S = 1.0
"""The delay before retrying to seal a log segment. While space is short, it is also the interval
between checks for snapshot files that are worth rewriting.
"""
RETRY_S = 5.0
"""The delay before retrying a compaction that was abandoned, usually for lack of disk space."""
_TRANSFER_RETRY_FACTOR = 6
"""Multiplies RETRY_S on a server that had no space for the leader's snapshot. With the longer
delay, the server's own compaction is less likely to occupy space when the leader offers the
snapshot again.
"""
ROOM_S = 10.0
"""While disk space is low, how often to check whether a compaction could free deleted data."""
MINIMIZE_S = 5.0
"""After a snapshot did not fit on a follower's disk, compactions free as much space as possible for
this long. This applies on both the follower and the leader.
"""
STOP_SHARE = 0.2
"""A stopping server compacts if the estimated time to replay its log has reached this fraction of
the replay time limit. From there on, the compaction takes less time than it saves at the next
start.
"""
OVERDUE_FACTOR = 2
"""A sole member compacts during startup if its log has reached this multiple of the size or replay
time that normally triggers a compaction.
"""
_LIMITS_LEVEL = 9
_WORKING = frozenset({Phase.SEALING, Phase.FREEZING, Phase.WRITING})


class CompactionPort(Protocol):
    """The part of the storage that compaction needs."""

    def boundary_from(self, index: int) -> int | None:
        """Return the end of the first sealed segment that ends at or after `index`."""

    def trim_target(self, keep_bytes: int, keep_bytes_max: int, needed: int | None) -> int | None:
        """Return the index up to which the log can be removed, if any.

        The log retains `keep_bytes`, and the entries after `needed` for a lagging follower. Both
        are limited to about `keep_bytes_max`.
        """

    def wants_cleaning(self, *, minimize: bool = False, erase_index: int = 0) -> bool:
        """Return whether any file of the current snapshot should be rewritten, and can be."""

    def unerased_files(self, index: int) -> int:
        """Count the snapshot files that may hold data that was deleted at or before `index`."""

    def stale_index(self) -> int:
        """Return the highest log index in any file that lacks the current encryption key, or 0."""

    def compact(self, frozen: Frozen, then: Callable[[int | None], None]) -> None:
        """Start a compaction. `then` gets the size of the state file, or None if abandoned."""

    def post(self, job: Job, then: Callable[[Any], None]) -> None:
        """Run a job outside the event loop."""


class CompactionPolicy:
    """Decides when one server compacts its log, and takes each compaction through its phases.

    - At most one compaction is in progress, from freezing the state until the storage reports back.
    - `index` is the last entry of the installed snapshot. The log never starts after it.
    """

    def __init__(
        self,
        config: StorageConfig,
        raft: Raft,
        multiplexer: Multiplexer,
        storage: CompactionPort,
        budget: DiskBudget,
        clock: Callable[[], float],
        replay_limit_us: int | None = None,
    ) -> None:
        self._config = config
        self._raft = raft
        self._multiplexer = multiplexer
        self._storage = storage
        self._budget = budget
        self._clock = clock
        self._replay = ReplayTrigger(replay_limit_us, budget)
        self.phase = Phase.IDLE
        self.is_held = False
        """Whether freezing the state for a new snapshot is forbidden, because this server's state
        may differ from the other members'.
        """
        self.acts_between_batches = False
        """`is_due or is_slicing`, as an attribute for the loop that applies entries."""
        self._threshold = config.compaction_log_bytes
        self._requested_index = 0
        self._finish_index = 0
        """The log index that the snapshot must include before startup or shutdown proceeds."""
        self._retry_at = math.inf
        """When to retry, while the phase is SEAL_BACKOFF or WRITE_BACKOFF."""
        self._deletes_at = self._rewrite_at = math.inf
        """When to check for deleted data, and for files that are worth rewriting."""
        self._minimize_until = -math.inf
        self._erase_index = 0
        """Data that was deleted at or before this index is being erased. 0 if none is."""
        self._erase_from = math.inf
        """The first compaction that reaches this log index also erases deleted data."""
        self._unerased_files = 0
        """The number of files that were still to be erased when the last pass began."""
        self._needs_snapshot_at: int | None = None
        """The applied index at which this server had no space for the leader's snapshot."""
        self._reset()

    def _reset(self) -> None:
        """Reset the counters to the current state, at startup or after installing a snapshot."""
        self.index = self._multiplexer.index
        self._applied_bytes = 0
        """Bytes of log applied since the state was last restored, or frozen for a snapshot."""
        self._replay.count_from(self._multiplexer.replay_us)
        self._frozen_unacked_bytes = self._multiplexer.sessions.kept.size_bytes
        self._last_job = self._empty_job(self.index)
        """The last frozen state that was passed to the storage, without its ledger and records."""
        self._replace_stale(above=0)

    # -- the phase table -------------------------------------------------------------------------

    def _apply(self, event: Input) -> None:
        transition = TRANSITIONS[self.phase].get(event)
        if transition is None:
            assert event in IGNORED[self.phase], f"compaction input {event} in phase {self.phase}"
            return
        self.phase, effect = transition
        match effect:
            case Effect.SEAL:
                self._replay.began(self._clock())
                is_routine = self._replay.is_enabled and self._budget.has_spare_space
                self._storage.post(Roll(is_routine), self._on_sealed)
            case Effect.FREEZE:
                self._freeze()
            case Effect.DISCARD_FREEZE:
                self._multiplexer.abort_freeze()
            case Effect.WRITE:
                self._write(self._serialized())
            case Effect.RETRY:
                self._write(self._last_job)
            case Effect.REWRITE:
                self._write(self._empty_job(self.index))
            case Effect.DELAY_SEAL:
                self._retry_at = self._clock() + POLL_S
            case Effect.DELAY_WRITE:
                factor = _TRANSFER_RETRY_FACTOR if self.needs_snapshot else 1
                self._retry_at = self._clock() + RETRY_S * factor
            case Effect.FINISH:
                self.index, self._rewrite_at = self._last_job.index, self._clock()
                self._replay.finished(self._clock())
                self._replace_stale(above=self.index)  # trimming and rewriting rekey older files
            case Effect.RESET:
                self._reset()
        self._refresh()

    def _refresh(self) -> None:
        self.acts_between_batches = self.is_due or self.is_slicing

    def _freeze(self) -> None:
        self._multiplexer.freeze()
        self._replay.began(self._clock())
        self._replay.count_from(self._multiplexer.replay_us)
        self._applied_bytes = 0
        self._frozen_unacked_bytes = self._multiplexer.sessions.kept.size_bytes

    def _serialized(self) -> Frozen:
        assert self._multiplexer.freezing is not None, "nothing is frozen"
        frozen = self._multiplexer.freezing.result()
        record = encode_members(self._raft.configuration_at(frozen.index), self._multiplexer.limits)
        frozen.records[RecordKind.CONFIGURATION, 0] = record
        return frozen

    def _empty_job(self, index: int) -> Frozen:
        state = self._multiplexer
        return Frozen(index, state.time, Ledger(), {}, state.directory.trim_entry)

    def _write(self, frozen: Frozen) -> None:
        minimize = self._clock() < self._minimize_until
        if frozen.index >= self._erase_from:
            self._erase_index, self._erase_from = frozen.index, math.inf
        frozen = attrs.evolve(frozen, minimize=minimize, erase_index=self._erase_index)
        self._unerased_files = self._storage.unerased_files(self._erase_index)
        self._last_job = attrs.evolve(frozen, ledger=Ledger(), records={})
        self._storage.compact(frozen, self._on_written)

    def _on_sealed(self, had_space: bool) -> None:
        self._apply(Input.SEALED if had_space else Input.SEAL_FAILED)

    def _on_written(self, state_bytes: int | None) -> None:
        if state_bytes is not None:
            self._threshold = max(self._config.compaction_log_bytes, state_bytes)
        # Erasing ends with a pass that leaves no file to erase, or has had no space for any.
        files_left = self._storage.unerased_files(self._erase_index)
        was_erasing = self._last_job.erase_index == self._erase_index
        if was_erasing and not 0 < files_left < self._unerased_files:
            self._erase_index = 0
        self._apply(Input.ABANDONED if state_bytes is None else Input.WRITTEN)

    # -- queries ---------------------------------------------------------------------------------

    @property
    def is_due(self) -> bool:
        """Whether to freeze the state for a snapshot once the last applied entry ends a segment."""
        is_wanted = self.has_reached_threshold or self._requested_index > self.index
        return is_wanted and not self.is_held and self._accepts(Input.AT_BOUNDARY)

    @property
    def has_reached_threshold(self) -> bool:
        """Whether enough log to trigger a compaction was applied since the previous one began."""
        return self._applied_bytes >= self._threshold

    @property
    def is_urgent(self) -> bool:
        """Whether disk space is low, and enough log has accumulated that it must be compacted."""
        is_needed = self.has_reached_threshold or self._budget.must_compact_now(self._applied_bytes)
        return is_needed and self._budget.shortage is not None

    @property
    def is_overdue(self) -> bool:
        """Whether the server should compact during startup.

        It should if the log is far too large or too slow to replay, or if any file lacks the
        current encryption key.
        """
        budget = self._budget
        bytes_max = max(OVERDUE_FACTOR * self._config.compaction_log_bytes, budget.state_bytes)
        is_slow = self._multiplexer.replay_us >= OVERDUE_FACTOR * self._replay.limit_us
        return is_slow or budget.uncompacted_bytes >= bytes_max or self._storage.stale_index() > 0

    @property
    def is_finishing(self) -> bool:
        """Whether a compaction is running, or one that `finish_due` requested can still begin."""
        if self.phase in _WORKING:
            return True
        can_begin = self.phase is Phase.IDLE and not self.is_held and self._budget.shortage is None
        return can_begin and self._last_job.index < self._finish_index

    @property
    def is_slicing(self) -> bool:
        """Whether the frozen state is being serialized, so that the server must not sleep."""
        return self.phase is Phase.FREEZING

    @property
    def is_stopped(self) -> bool:
        """Whether another member's snapshot is being installed."""
        return self.phase in STOPPED

    @property
    def is_short_of_room(self) -> bool:
        """Whether the last attempt failed for lack of disk space."""
        return self.phase in BACKING_OFF

    @property
    def needs_snapshot(self) -> bool:
        """Whether this server waits for a snapshot that it had no space for."""
        return self._needs_snapshot_at == self._multiplexer.index

    def has_deleted_data(self, index: int) -> bool:
        """Whether the snapshot may hold data that was deleted at or before `index`."""
        return self._storage.unerased_files(index) > 0

    def is_erasing(self, index: int) -> bool:
        """Whether the work of `erase(index)` is still in progress."""
        return self._erase_index >= index and self.has_deleted_data(index)

    def deadline(self, now: float) -> float:
        """Return when `tick` is next due."""
        if not self._accepts(Input.AT_BOUNDARY):
            return math.inf  # the storage's answer starts a turn
        retry_at = self._retry_at if self.phase in BACKING_OFF else math.inf
        return max(min(retry_at, self._deletes_at, self._rewrite_at, self._replay.poll_at), now)

    def _accepts(self, event: Input) -> bool:
        return event in TRANSITIONS[self.phase]

    # -- requests --------------------------------------------------------------------------------

    def applied(self, size_bytes: int) -> bool:
        """Count `size_bytes` of newly applied log, and return whether a compaction may be due.

        Returns True if these bytes have crossed the size threshold, or if the estimated replay time
        must now be checked against its limit.
        """
        before, self._applied_bytes = self._applied_bytes, self._applied_bytes + size_bytes
        if before < self._threshold <= self._applied_bytes:
            self._refresh()
            return True
        return self._multiplexer.replay_us >= self._replay.poll_at_us

    def finish_due(self) -> None:
        """During startup or shutdown, request any compaction that is due or nearly due."""
        state = self._multiplexer
        # If there is no limit on replay time, a compaction that is due normally waits until the
        # active segment is full. In that case, raise the byte threshold here by one segment.
        wait_bytes = 0 if self._replay.is_enabled else self._config.segment_bytes
        if (
            self._applied_bytes >= self._threshold + wait_bytes
            or self._replay.share_of_limit(state.replay_us) >= STOP_SHARE
            or (self.is_due and self._requested_index > self.index)
        ):
            self._finish_index = state.index
            self.request(state.index)

    def request(self, index: int) -> bool:
        """Ask for a snapshot that includes `index`, and return whether there already is one."""
        if self.index >= index:
            return True
        self._requested_index = max(self._requested_index, index)
        self._refresh()
        return False

    def erase(self, index: int, now: float) -> None:
        """Rewrite the files that hold data deleted at or before `index`, as far as space allows.

        The snapshot must already include `index`.
        """
        if self.has_deleted_data(index):
            self._erase_index, self._rewrite_at = max(self._erase_index, index), now

    def erase_all(self, now: float) -> None:
        """Compact the applied log, and erase everything that it has deleted from the snapshot.

        One pass does both, so that a server that runs only briefly finishes before it stops.
        """
        index = self._multiplexer.index
        if self.request(index):
            self.erase(index, now)
        else:
            self._erase_from = index

    def hold(self, *, is_held: bool) -> None:
        """Forbid or allow freezing the state for a new snapshot. A running compaction continues."""
        self.is_held = is_held
        self._refresh()

    def shrink(self, now: float) -> None:
        """Make the snapshot as small as possible, because a follower may have no space for it."""
        if self._multiplexer.may_have_garbage:
            self.request(self._multiplexer.index)
        self._minimize(now)

    def reclaim(self, now: float) -> None:
        """Free all possible space: the leader's snapshot does not fit here."""
        self._needs_snapshot_at = index = self._multiplexer.index
        if index == self._raft.last_index:  # otherwise no segment can end there
            self.request(index)
        self._minimize(now)

    def _minimize(self, now: float) -> None:
        # Wait POLL_S before rewriting. Meanwhile, a withdrawn snapshot offer can unpin its files,
        # and a requested compaction can start first.
        self._minimize_until, self._rewrite_at = now + MINIMIZE_S, now + POLL_S

    def _replace_stale(self, *, above: int) -> None:
        """Request a compaction if a file without the current encryption key ends after `above`.

        The request is only for a snapshot newer than the current one. It cannot name the file's
        last index, because Raft may still truncate those entries.
        """
        if self._storage.stale_index() > above:
            self.request(self.index + 1)

    def stop(self) -> None:
        """Suspend compaction, because another member's snapshot is about to be installed."""
        self._apply(Input.INSTALL_BEGUN)

    def resume(self) -> None:
        """Resume compaction after the install of another member's snapshot was abandoned."""
        self._apply(Input.INSTALL_ABANDONED)

    def replaced(self, multiplexer: Multiplexer) -> None:
        """Continue with the state from another member's snapshot."""
        self._multiplexer = multiplexer
        self._apply(Input.INSTALLED)

    # -- steps -----------------------------------------------------------------------------------

    def maybe_start(self) -> None:
        """Begin a compaction if possible. Call this between two batches, if `is_due`.

        The state is frozen if the last applied entry ends a log segment. If that entry is in the
        active segment and a compaction was requested, the segment is sealed first.
        """
        index = self._multiplexer.index
        if index <= max(self.index, self._last_job.index):
            return
        boundary = self._storage.boundary_from(index)
        if boundary == index:
            self._apply(Input.AT_BOUNDARY)
        elif boundary is None and self._requested_index > self.index:
            self._apply(Input.NO_BOUNDARY)

    def slice(self) -> Sequence[NotSaved]:
        """Serialize part of the frozen state, and start writing once it is complete.

        Returns the machines that could not be saved. The next attempt is then at a later index.
        """
        freeze = self._multiplexer.freezing
        assert freeze is not None, "nothing is frozen"
        if not freeze.step(SLICE_BYTES):
            return ()
        self._apply(Input.SAVE_FAILED if freeze.failed else Input.SERIALIZED)
        return freeze.failed

    def tick(self, now: float) -> None:
        """Request or retry compactions, as the free space, the replay time and timers require."""
        budget = self._budget
        if budget.must_compact_early(self._applied_bytes):
            self._threshold = budget.early_threshold_bytes
            self._refresh()
        if budget.shortage is not None:
            if self._deletes_at == math.inf:
                self._deletes_at = now
            if self._rewrite_at == math.inf:
                self._rewrite_at = now
        is_slow_to_replay = self._replay.poll(self._multiplexer.replay_us, now)
        if not self._accepts(Input.AT_BOUNDARY):
            return
        if is_slow_to_replay or budget.must_compact_now(self._applied_bytes):
            self.request(self._multiplexer.index)
        if now >= self._deletes_at:
            self._deletes_at = math.inf if budget.shortage is None else now + ROOM_S
            self._reclaim_deleted()
        if self.phase in BACKING_OFF and now >= self._retry_at:
            self._apply(Input.TIMER)
        if now >= self._rewrite_at:
            self._rewrite(now)

    def _reclaim_deleted(self) -> None:
        """Request a compaction if there is space for one, and it is likely to free more.

        This runs when disk space is low. Writes may then be rejected, so no log segment would fill
        up and trigger a compaction in the usual way.
        """
        state = self._multiplexer
        acked_bytes = self._frozen_unacked_bytes - state.sessions.kept.size_bytes
        has_shrunk = state.may_have_garbage or acked_bytes >= self._config.segment_bytes
        if not (self._applied_bytes and self._budget.can_compact):
            return
        if has_shrunk:
            self._apply(Input.DATA_DELETED)
        if has_shrunk or self._budget.is_worth_compacting(self._applied_bytes):
            self.request(state.index)

    def _rewrite(self, now: float) -> None:
        """Rewrite files of the current snapshot if that frees space, and schedule the next check.

        A compaction that is unfinished takes precedence, and normally so does one that is due.
        """
        minimize = now < self._minimize_until
        is_polling = minimize or self._budget.shortage is not None
        self._rewrite_at = now + POLL_S if is_polling else math.inf
        # Prefer a due freeze, which finds more superseded entries to drop. Do not wait for it when
        # minimizing: a follower that needs a snapshot may never reach a segment boundary.
        # Neither may an idle server from which a backup is being saved.
        awaits_freeze = self.is_due and not (minimize or self._erase_index)
        is_unfinished = self._last_job.index > self.index
        may_begin = self._accepts(Input.RECLAIMABLE) and not (awaits_freeze or is_unfinished)
        if may_begin and self._storage.wants_cleaning(
            minimize=minimize, erase_index=self._erase_index
        ):
            self._apply(Input.RECLAIMABLE)
        else:
            self._erase_index = 0


def encode_members(configuration: Configuration, limits: LimitsConfig) -> bytes:
    """Encode the cluster configuration as a snapshot record.

    From feature level 9, it includes the replicated limits, which a restore takes from there.
    """
    fields = configuration.encode()
    if level_of(configuration.levels, PROGRAM) >= _LIMITS_LEVEL:
        fields["limits"] = replicated_limits(limits)
    return pack([configuration.index, fields])


def decode_members(record: bytes) -> Configuration:
    """Return the configuration in a record from `encode_members`. Raises StorageCorrupt."""
    return decode_members_and_limits(record)[0]


def decode_members_and_limits(record: bytes) -> tuple[Configuration, dict[str, int]]:
    """Like `decode_members`, but also return the limits, which are empty below level 9."""
    try:
        index, members = unpack(record)
        fields = {**members}
        limits = fields.pop("limits", {})
        configuration = Configuration.decode(fields, index)
        if not is_dict_of(int, limits):
            raise TypeError(f"limits {limits!r:.80}")
    except (RemoteProtocolError, TypeError, ValueError) as error:
        raise StorageCorrupt(f"the snapshot's member list is malformed:  {error}") from error
    return configuration, limits
