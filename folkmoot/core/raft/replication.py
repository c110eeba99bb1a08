"""Sends the leader's log to its followers, and tracks their replies.

Pure: no I/O, no clock, no randomness. follower_progress.py has the state of each follower, from
which leader.py derives the commit index.

Appends are built lazily in `flush`, so that all proposals since the last `Ready` can share one
append per follower. An append is sent only for one of these reasons:

- There are new batches, and the follower's window is not full.
- A heartbeat is due, which happens every `heartbeat_s`.
- Reads are waiting for a new heartbeat round (§6.4).
- The commit index has advanced, and clients are waiting on that follower.

Batches that are no longer cached are requested from storage with a `LogRead`. Heartbeats continue
meanwhile, so that the follower does not mistake a slow disk for a dead leader.

A follower that needs compacted batches enters the SNAPSHOT state. Its heartbeats use the log's
start as `prev_index`, and succeed once the follower has that entry, in its log or in a snapshot.

Source: §3.5, §10.2.1.
"""

from __future__ import annotations

import math
from collections.abc import Sequence

from folkmoot.core.diagnostics.damage_advice import REJOIN
from folkmoot.core.errors import NotAMember, RemoteProtocolError
from folkmoot.core.protocol.batch import Batch
from folkmoot.core.raft.effects import LogRead
from folkmoot.core.raft.follower_progress import FollowerProgress, ProgressState
from folkmoot.core.raft.heartbeat_rounds import Rounds
from folkmoot.core.raft.messages import Append, AppendReply
from folkmoot.core.raft.state import State
from folkmoot.core.raft.trace import MessageIgnored, ProgressChanged
from folkmoot.core.types import NodeId

REMOVAL_GRACE_TIMEOUTS = 2
"""How long a removed member still receives the log, in election timeouts.

A member that never learns of its removal would campaign forever (bug A11).
"""


class Replication:
    """Replication to all followers during one term.

    - Every other member has a `FollowerProgress`, including learners and recently removed members.
    - Each follower receives batches in order, with at most one window unacknowledged.
    - A reply leads to another append only if there is something new to send (bug B11).
    - Outside the SNAPSHOT state, `next_index` is in the log or just past its end.
    """

    __slots__ = ("_last_append", "_removed", "_rounds", "_state", "progress")

    def __init__(self, state: State, rounds: Rounds) -> None:
        self._state = state
        self._rounds = rounds
        self._last_append: Append | None = None
        """The last append built in this flush. It can usually be reused for other followers."""
        self._removed: dict[NodeId, float] = {}
        """For each removed member, the time at which replication to it stops."""
        self.progress: dict[NodeId, FollowerProgress] = {}
        self.members_changed()

    def members_changed(self) -> None:
        """Track the active configuration's members. The caller must have just started a round."""
        state, progress = self._state, self.progress
        next_index, first_round = state.log.last_index + 1, self._rounds.newest
        members = [peer for peer in state.configuration.everyone if peer != state.node_id]
        for peer in members:
            if peer not in progress or self._removed.pop(peer, None) is not None:
                progress[peer] = FollowerProgress(peer, next_index, first_round, state.now)
        until = state.now + REMOVAL_GRACE_TIMEOUTS * state.config.election_timeout_s
        for peer in progress.keys() - set(members):
            self._removed.setdefault(peer, until)

    # -- replies -------------------------------------------------------------------------------

    def validate_reply(self, sender: NodeId, reply: AppendReply) -> FollowerProgress | None:
        """Validate `reply`, and return the sender's progress, or None to ignore the reply.

        Raises RemoteProtocolError if no correct follower could have sent it, and NotAMember if the
        follower has lost entries that it had acknowledged.
        """
        progress = self.progress.get(sender)
        if progress is None or reply.round < progress.first_round:
            # The sender is not a member, or replied to an append from before it joined (bug B14).
            event = MessageIgnored(sender, "AppendReply", "not of this membership")
            self._state.effects.trace.append(event)
            return None
        log, match = self._state.log, reply.match_index
        verified = max(match, reply.prev_index)
        if reply.round > self._rounds.newest or verified > log.last_index:
            raise RemoteProtocolError(
                f"append reply from node {sender}: round {reply.round}, match index {match} or "
                f"prev_index {reply.prev_index} is ahead of the leader, which is at round "
                f"{self._rounds.newest} and index {log.last_index}"
            )
        if reply.last_index < progress.match_index and reply.round > progress.matched_round:
            raise NotAMember(
                f"the log of member {sender} ends at entry {reply.last_index}, and it had "
                f"acknowledged {progress.match_index}: its data directory is an old copy, or its "
                f"disk loses what was synced. {REJOIN}"
            )
        if reply.success:
            # The boundaries of compacted batches are unknown, and no longer matter.
            known = max(progress.match_index, log.start_index - 1)
            for index in (match, reply.prev_index):
                if known < index != log.last_index and not log.is_boundary(index):
                    raise RemoteProtocolError(
                        f"append reply from node {sender}: index {index} lies inside a batch"
                    )
        elif reply.prev_index < 1 or reply.conflict_index < 1:
            raise RemoteProtocolError(
                f"append reply from node {sender} rejects index 0, which every log matches"
            )
        return progress

    def record_contact(self, progress: FollowerProgress, reply: AppendReply) -> bool:
        """Record contact with the follower. Return whether it acknowledged a new round."""
        progress.contact_at = self._state.now
        if reply.round < progress.acked_round:
            return False
        progress.wants_commit = reply.wants_commit
        if reply.round == progress.acked_round:
            return False
        progress.acked_round = reply.round
        progress.acked_sent_at = sent_at = self._rounds.sent_at(reply.round)
        if reply.match_index <= reply.prev_index and sent_at > -math.inf:
            progress.round_trip_s = progress.contact_at - sent_at
        return True

    def record_match(self, progress: FollowerProgress, reply: AppendReply) -> bool:
        """Handle an acknowledgement or rejection. Return whether the match index advanced."""
        if not reply.success:
            if progress.is_current_rejection(reply):
                self._back_up(progress, reply)
            return False
        verified = max(reply.match_index, reply.prev_index)
        before = progress.state
        if before is not ProgressState.PIPELINE and verified < self._state.log.start_index:
            return False  # the entries that the follower needs next have been compacted
        has_advanced = progress.matched(reply.match_index, verified)
        if has_advanced:
            progress.matched_round = self._rounds.newest
        if before is not ProgressState.PIPELINE:
            self._trace(progress)
        return has_advanced

    def _back_up(self, progress: FollowerProgress, reply: AppendReply) -> None:
        """Move `next_index` back after a rejection, skipping a whole term at a time (§3.5)."""
        log = self._state.log
        index = min(reply.conflict_index, reply.prev_index)
        if reply.conflict_term:
            # If the leader also has the conflicting term, resume after its last entry in it.
            own = min(log.last_of_term(reply.conflict_term) + 1, reply.prev_index)
            index = max(index, own)
        # A delayed rejection may point at entries that were acknowledged since (bug B10).
        index = max(index, progress.match_index + 1)
        if index < log.first_index:
            progress.become_snapshot(index)
        else:
            progress.become_probe(log.batch_first(index))
        self._trace(progress)

    def log_compacted(self) -> None:
        """Move followers whose next entries were just compacted to the SNAPSHOT state.

        This cannot wait for the next send, because a storage read may be in progress:

            1. Batches from index 11 are being read for follower F.
            2. The log is compacted up to 20.
            3. The read completes. Its batches are no longer in the log, and must not be sent.
        """
        first_index = self._state.log.first_index
        for progress in self.progress.values():
            if progress.next_index < first_index and progress.state is not ProgressState.SNAPSHOT:
                progress.become_snapshot(progress.next_index)
                self._trace(progress)

    def _trace(self, progress: FollowerProgress) -> None:
        p = progress
        event = ProgressChanged(p.peer, p.state, p.match_index, p.next_index)
        self._state.effects.trace.append(event)

    # -- sending -------------------------------------------------------------------------------

    def broadcast_heartbeat(self) -> None:
        """Send every member an append at the next flush, to carry the newest round."""
        for progress in self.progress.values():
            progress.due = True

    def check_timeouts(self) -> None:
        """Drop removed members whose grace period is over, and probe unresponsive followers."""
        for peer in [peer for peer, until in self._removed.items() if self._state.now >= until]:
            del self._removed[peer], self.progress[peer]
        silent_since = self._state.now - self._state.config.election_timeout_s
        first_index = self._state.log.first_index
        for progress in self.progress.values():
            if progress.state is ProgressState.PIPELINE and progress.contact_at <= silent_since:
                # The follower may have stored entries without acknowledging them. Even if its match
                # index was compacted, probe at the log's start before sending a snapshot.
                progress.become_probe(max(progress.match_index + 1, first_index), paced=True)
                self._trace(progress)

    def flush(self) -> None:
        """Build the appends for the next `Ready`."""
        last_index, commit_index = self._state.log.last_index, self._state.commit_index
        self._last_append = None
        for progress in self.progress.values():
            if progress.next_index <= last_index:
                self._send_batches(progress)
            # A follower can commit only up to the index that an append verifies. Announcing a
            # higher commit index would only cause useless appends (bug B11).
            known_commit = (
                min(commit_index, self._prev_index(progress)) if progress.wants_commit else 0
            )
            if progress.due or progress.sent_commit < known_commit:
                self._send(progress, [])

    def _prev_index(self, progress: FollowerProgress) -> int:
        """Return the `prev_index` for the follower's next append.

        In the SNAPSHOT state this is the log's start, which matches once the snapshot is installed.
        """
        return max(progress.next_index - 1, self._state.log.start_index)

    def _send_batches(self, progress: FollowerProgress) -> None:
        """Send as many appends with batches as the follower's window lets through."""
        config, last_index = self._state.config, self._state.log.last_index
        while progress.next_index <= last_index and progress.may_send_batches(
            config.window_batches, config.window_bytes
        ):
            previous = self._last_append
            if (
                previous
                and previous.prev_index == progress.next_index - 1
                and len(previous.batches) == 1
            ):
                batches = previous.batches  # reuse them: an open window always admits one batch
            else:
                batches = self._next_batches(progress)
            if not batches:
                return
            self._send(progress, batches)

    def _next_batches(self, progress: FollowerProgress) -> Sequence[Batch]:
        """Return the follower's next batches, or none while they are being read from storage."""
        log, config = self._state.log, self._state.config
        index = progress.next_index
        if progress.reading:
            return ()
        count_max = config.window_batches - progress.inflight_batches
        if progress.loaded:
            loaded, progress.loaded = progress.loaded, ()
            if loaded[0].first_index == index:
                # Storage reads are limited only in bytes, so small batches can exceed the window.
                progress.loaded = loaded[count_max:]
                return loaded[:count_max]
            # A late acknowledgement has moved `next_index` since the read, so discard the batches.
        assert index >= log.first_index, f"{index} is next, the log starts at {log.first_index}"
        bytes_max = min(config.append_bytes_max, config.window_bytes - progress.inflight_bytes)
        found = log.batches_from(index, bytes_max, count_max)
        if found is None:
            progress.reading = True
            self._state.effects.log_reads.append(LogRead(progress.peer, index, bytes_max))
            return ()
        return found

    def _send(self, progress: FollowerProgress, batches: Sequence[Batch]) -> None:
        state, append = self._state, self._last_append
        last = prev = self._prev_index(progress)
        commit_index = state.commit_index
        if append is None or append.batches is not batches:
            fields = state.term, prev, state.log.term_at(prev), commit_index, self._rounds.newest
            append = self._last_append = Append(*fields, batches)
        if batches:
            last = batches[-1].last_index
            progress.sent(batches)
        if progress.state is ProgressState.PROBE:
            progress.probe_sent = True
        progress.due = False
        # The follower commits only up to the last entry that this append verifies (bug B3).
        progress.sent_commit = max(progress.sent_commit, min(commit_index, last))
        state.effects.send(progress.peer, append)

    def log_read(self, peer: NodeId, batches: Sequence[Batch]) -> None:
        """Keep batches that were read from storage, if they still start at `next_index`."""
        progress, log = self.progress.get(peer), self._state.log
        if progress is None or not progress.reading:
            return
        progress.reading = False
        if not batches or batches[0].first_index != progress.next_index:
            return
        last = batches[-1]
        assert log.term_at(last.last_index) == last.term, (
            f"read back index {last.last_index} of term {last.term}, the log has another there"
        )
        progress.loaded = batches

    # -- for operators -------------------------------------------------------------------------

    def status(self) -> dict[int, dict[str, object]]:
        """Return each follower's progress as plain data."""
        return {
            int(peer): {
                "state": str(p.state),
                "match_index": p.match_index,
                "next_index": p.next_index,
                "inflight_batches": p.inflight_batches,
                "inflight_bytes": p.inflight_bytes,
                "silent_s": round(self._state.now - p.contact_at, 3),
                "answered_at": p.acked_sent_at,
                "round_trip_s": p.round_trip_s,
                "is_heard": p.acked_round >= p.first_round,
            }
            for peer, p in sorted(self.progress.items())
        }
