"""The follower's handling of AppendEntries: validate, truncate conflicts, store and acknowledge.

Pure: no I/O, no clock, no randomness. node.py handles terms and role changes.

An append is fully validated before any state changes. If the log has no entry at `prev_index` with
`prev_term`, the follower rejects the append and suggests where to retry (§3.5). Otherwise it
compares each batch with its log:

    at or below the commit index   skip it, because every leader has the committed entries
    same index and term            skip it, because it is the same batch
    same index, different term     truncate here, then store this batch and the rest
    past the end of the log        store this batch and the rest

Truncating only at a term conflict makes delayed duplicates harmless (bug B4):

    1. The leader sends A = {5}, then B = {5, 6}. B arrives first, and 6 is acknowledged.
    2. A arrives. Truncating after its last entry would lose the acknowledged entry 6.

The commit index advances only over entries that the current append has verified (bug B3):

    1. This server holds 1..5, where 4 and 5 came from a deposed leader and never committed.
    2. The new leader has other entries at 4 and 5. Its heartbeat has prev_index 3 and commit 5.
    3. The follower must commit only up to 3. Its own last index would include the stale entries.

Source: §3.5, §3.6; figure 3.1, AppendEntries.
"""

from __future__ import annotations

from attrs import evolve

from folkmoot.core.errors import RemoteProtocolError, StorageCorrupt
from folkmoot.core.protocol.batch import FLAG_CONFIGURATION, Batch, Kind
from folkmoot.core.raft.membership import from_batch
from folkmoot.core.raft.messages import NO_ROUND, Append, AppendReply
from folkmoot.core.raft.state import State
from folkmoot.core.types import NodeId

_KINDS = frozenset(map(int, Kind))
REFUSED = -1
"""The result of `Follower.validate` if the log does not match `prev_index` and `prev_term`."""


def check_append(message: Append) -> None:
    """Raise RemoteProtocolError for an append that no correct leader could send (bug B12)."""
    index, term, log_time = message.prev_index, message.prev_term, 0
    if term > message.term:
        raise RemoteProtocolError(f"append: prev_term {term} is above its term {message.term}")
    for batch in message.batches:
        if batch.first_index != index + 1:
            raise RemoteProtocolError(
                f"append: batch from {batch.first_index} after index {index} is not contiguous"
            )
        if not term <= batch.term <= message.term or batch.term < 1:
            raise RemoteProtocolError(
                f"append of term {message.term}: batch of term {batch.term} after term {term} "
                "is out of order"
            )
        if batch.log_time < log_time:
            raise RemoteProtocolError(
                f"append: log time goes back from {log_time} to {batch.log_time}"
            )
        _check_groups(batch)
        if batch.flags & FLAG_CONFIGURATION:
            from_batch(batch)  # validate now: a configuration is active once appended (§4.1)
        index, term, log_time = batch.last_index, batch.term, batch.log_time


def _check_groups(batch: Batch) -> None:
    """Reject a batch that could not be applied, because it cannot be removed once committed."""
    try:
        groups = batch.groups
    except StorageCorrupt as error:
        raise RemoteProtocolError(f"append: {error}") from error
    count = 0
    for group in groups:
        count += group.count
        if group.kind not in _KINDS:
            raise RemoteProtocolError(
                f"append: entries of kind {group.kind} at {batch.first_index} are not supported: "
                "upgrade this server to the leader's release"
            )
    if count != batch.last_index - batch.first_index + 1:
        raise RemoteProtocolError(
            f"append: batch {batch.first_index}..{batch.last_index} has groups of {count} "
            "entries, which does not match its index range"
        )


class Follower:
    """Handles appends from the leader.

    - It acknowledges only entries that are durable here and known to match the leader's (bug B7).
    - It truncates only at the first term conflict, and never a committed entry (bugs B4, B5).
    - It never advances the commit index past the entries that the append verified (bug B3).
    """

    __slots__ = ("_state", "wants_commit")

    def __init__(self, state: State) -> None:
        self._state = state
        self.wants_commit = False
        """Whether local clients are waiting, so the leader should announce commits at once."""

    def validate(self, message: Append) -> int:
        """Return the position of the first batch to store, or REFUSED. Changes nothing.

        Raises RemoteProtocolError if no correct leader could have sent the append, or if it
        conflicts with a committed entry (bug B5).
        """
        check_append(message)
        log, prev = self._state.log, message.prev_index
        if prev > log.last_index:
            return REFUSED
        # Entries before the log's start are committed, so they cannot conflict (bug B6).
        if prev >= log.start_index:
            if log.term_at(prev) != message.prev_term:
                self._check_committed(prev, message.prev_term)
                return REFUSED
            if not log.is_boundary(prev):
                raise RemoteProtocolError(f"append: prev_index {prev} lies inside a batch")
        self._check_commit_index(message)
        return self._first_new(message)

    def accept(self, leader: NodeId, message: Append, first_new: int) -> None:
        """Store or reject the append, and reply. `first_new` is the result of `validate`."""
        state = self._state
        if first_new == REFUSED:
            self._refuse_mismatch(leader, message)
            return
        verified = message.batches[-1].last_index if message.batches else message.prev_index
        if first_new < len(message.batches):
            self._store(message, first_new)
            self._advance_commit(message, verified)
            state.effects.send_when_stored(leader, self._success(message, verified))
        else:
            self._advance_commit(message, verified)
            # There is nothing new to write, so acknowledge the durable part at once (bug B7).
            # Committed entries need no verification, because every leader has them (§3.6.3).
            match = min(max(verified, state.commit_index), state.effects.durable_index)
            state.effects.send(leader, self._success(message, match))

    def refuse_old_term(self, sender: NodeId, message: Append) -> None:
        """Reject a stale leader's append with the current term, so that it steps down (bug A9).

        The reply omits the round number, because the sender may lead the current term by now:

            1. A leads term 5 and sends round 9, which is delayed. A restarts and counts from 1.
            2. A wins term 6 with B's vote. Then the delayed append reaches B.
            3. B's rejection has term 6. If it echoed round 9, A would mistake it for a reply to
               round 9 of term 6, and could wrongly confirm a read or extend its lease.
        """
        no_round = evolve(message, round=NO_ROUND, prev_index=0, batches=())
        self._refuse(sender, no_round, 0, 0)

    def _first_new(self, message: Append) -> int:
        """Return the position of the first batch that is not in the log. Changes nothing."""
        log, commit_index = self._state.log, self._state.commit_index
        for position, batch in enumerate(message.batches):
            first, last = batch.first_index, batch.last_index
            if first <= commit_index:
                self._check_committed(first, batch.term)
                is_split = last > commit_index
            elif first > log.last_index or batch.term != log.term_at(first):
                earliest = log.log_time_at(first - 1)
                if batch.log_time < earliest:
                    raise RemoteProtocolError(
                        f"append: log time goes back from {earliest} to {batch.log_time} at {first}"
                    )
                return position
            else:
                is_split = last != log.batch_last(first)
            if is_split:
                raise RemoteProtocolError(
                    f"append: batch {first}..{last} does not match this log's batch boundaries"
                )
        return len(message.batches)

    def _check_commit_index(self, message: Append) -> None:
        """Reject a commit index that lies inside a batch, because batches are applied whole.

        The local log matches the sender's up to `prev_index` (§3.5), so its boundaries apply there.
        """
        index = message.commit_index
        if index <= self._state.commit_index:
            return
        if index <= message.prev_index:
            is_boundary = self._state.log.is_boundary(index)
        else:
            is_boundary = all(
                not batch.first_index <= index < batch.last_index for batch in message.batches
            )
        if not is_boundary:
            raise RemoteProtocolError(f"append: commit index {index} lies inside a batch")

    def _check_committed(self, index: int, term: int) -> None:
        """Raise if the sender contradicts a committed entry, which implies data loss (bug B5)."""
        log = self._state.log
        is_known = log.start_index <= index <= self._state.commit_index
        if is_known and log.term_at(index) != term:
            raise RemoteProtocolError(
                f"the sender of an append has term {term} at committed index {index}, but "
                f"this server has term {log.term_at(index)}: the sender may have lost data"
            )

    def _store(self, message: Append, first_new: int) -> None:
        state = self._state
        first_index = message.batches[first_new].first_index
        if first_index <= state.log.last_index:
            # §3.5: delete the conflicting entry and all that follow it.
            state.truncate_after(first_index - 1)
        for batch in message.batches[first_new:]:
            state.append(batch)

    def _advance_commit(self, message: Append, verified: int) -> None:
        # Commit only up to the last entry that this append verified, which may be before the end of
        # the log (figure 3.1, AppendEntries step 5; bug B3).
        index = min(message.commit_index, verified)
        if index > self._state.commit_index:
            self._state.commit_to(index)

    def _success(self, message: Append, match_index: int) -> AppendReply:
        state = self._state
        return AppendReply(
            state.term,
            message.round,
            True,
            message.prev_index,
            match_index,
            state.log.last_index,
            0,
            0,
            self.wants_commit,
        )

    def _refuse_mismatch(self, leader: NodeId, message: Append) -> None:
        """Reject an append, with a hint that lets the leader skip a conflicting term (§3.5)."""
        state, prev = self._state, message.prev_index
        if prev > state.log.last_index:
            self._refuse(leader, message, state.log.last_index + 1, 0)
            return
        first = max(state.log.first_of_term_at(prev), state.commit_index + 1)
        self._refuse(leader, message, first, state.log.term_at(prev))

    def _refuse(self, leader: NodeId, message: Append, index: int, term: int) -> None:
        state = self._state
        reply = AppendReply(
            state.term,
            message.round,
            False,
            message.prev_index,
            0,
            state.log.last_index,
            index,
            term,
            self.wants_commit,
        )
        state.effects.send(leader, reply)
