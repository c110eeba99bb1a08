"""A leader's replication: which follower gets which batches when, and what its replies teach.

Pure: no I/O, no clock, no randomness. It decides nothing about commitment; the leader (leader.py)
reads the match indexes and rounds that are kept here. Per follower, see follower_progress.py.

Appends are built LAZILY, in `flush`: all that was proposed and learnt in one turn leaves as one
append per follower. What makes an append leave is only that there is something to say:

    batches      there are new ones, and the follower's window has room
    heartbeat    every heartbeat_s, to all: a new round
    reads        some wait, so a new round goes out at once (§6.4)
    commit       it rose, and the follower said that clients wait for it there

Old batches that memory no longer has are asked for as `LogRead` effects; until they come only
heartbeats go to that follower, so a slow disk here does not look like a dead leader there.

Batches that the log no longer has are another matter: a follower that needs one is in SNAPSHOT from
the moment that this is known. Its heartbeats ask at the log's start, which succeeds wherever it
stands between there and the end, by itself or by means of the snapshot.

Source: §3.5, §10.2.1.
"""

from __future__ import annotations

import math
from collections.abc import Sequence

from folkmoot.core.errors import NotAMember, RemoteProtocolError
from folkmoot.core.protocol.batch import Batch
from folkmoot.core.raft.effects import LogRead
from folkmoot.core.raft.follower_progress import FollowerProgress, ProgressState
from folkmoot.core.raft.heartbeat_rounds import Rounds
from folkmoot.core.raft.messages import Append, AppendReply
from folkmoot.core.raft.state import State
from folkmoot.core.raft.trace import MessageIgnored, ProgressChanged
from folkmoot.core.types import NodeId

FAREWELL_TIMEOUTS = 2
"""For so many election timeouts a member that has left is still sent the log: it should learn that
it has left, or it would ask for votes for ever (bug A11).
"""


class Replication:
    """All followers of one leadership.

    - There is one `FollowerProgress` for every other member, learners too, and for those that have
      just left.
    - Batches go to each follower in order, at most a window of them unacknowledged.
    - An append is never answered by an append: only by what the answer makes possible (bug B11).
    - Who is not in SNAPSHOT can be sent what comes next: next_index is in the log, or behind its
      end.
    """

    __slots__ = ("_left", "_made", "_rounds", "_state", "progress")

    def __init__(self, state: State, rounds: Rounds) -> None:
        self._state = state
        self._rounds = rounds
        self._made: Append | None = None
        """The last append of this turn. Most often all followers are sent the same."""
        self._left: dict[NodeId, float] = {}
        """Members that have left -> until when they are sent the log."""
        self.progress: dict[NodeId, FollowerProgress] = {}
        self.members_changed()

    def members_changed(self) -> None:
        """Follow the members of the configuration in force. A round must have begun just now."""
        state, progress = self._state, self.progress
        next_index, first_round = state.log.last_index + 1, self._rounds.newest
        members = [peer for peer in state.configuration.everyone if peer != state.node_id]
        for peer in members:
            if peer not in progress or self._left.pop(peer, None) is not None:
                progress[peer] = FollowerProgress(peer, next_index, first_round, state.now)
        until = state.now + FAREWELL_TIMEOUTS * state.config.election_timeout_s
        for peer in progress.keys() - set(members):
            self._left.setdefault(peer, until)

    # -- learning ------------------------------------------------------------------------------

    def recognize(self, sender: NodeId, reply: AppendReply) -> FollowerProgress | None:
        """Return the progress that `reply` is about, or None when it is about none.

        Raises RemoteProtocolError when no follower of this leader can have said it, NotAMember when
        it has lost what it had acknowledged.
        """
        progress = self.progress.get(sender)
        if progress is None or reply.round < progress.first_round:
            # Bug B14: not a member, or an answer from before it (again) became one.
            event = MessageIgnored(sender, "AppendReply", "not of this membership")
            self._state.effects.trace.append(event)
            return None
        log, match = self._state.log, reply.match_index
        verified = max(match, reply.prev_index)
        if reply.round > self._rounds.newest or verified > log.last_index:
            raise RemoteProtocolError(
                f"append reply of node {sender}: round {reply.round} of {self._rounds.newest}, "
                f"match index {match} after {reply.prev_index} of {log.last_index}"
            )
        if reply.last_index < progress.match_index and reply.round > progress.matched_round:
            raise NotAMember(
                f"the log of member {sender} ends at entry {reply.last_index}, and it had "
                f"acknowledged {progress.match_index}: its data directory is an old copy, or its "
                "disk loses what was synced. Start it on an empty directory, with --join"
            )
        if reply.success:
            # Where batches ended before the log starts is no longer known, and no longer matters.
            known = max(progress.match_index, log.start_index - 1)
            for index in (match, reply.prev_index):
                if known < index != log.last_index and not log.is_boundary(index):
                    raise RemoteProtocolError(
                        f"append reply of node {sender}: index {index} lies inside a batch"
                    )
        elif reply.prev_index < 1 or reply.conflict_index < 1:
            raise RemoteProtocolError(f"append reply of node {sender} refuses the empty log")
        return progress

    def learn_contact(self, progress: FollowerProgress, reply: AppendReply) -> bool:
        """Note when and to which round the follower answered; return whether the round is news."""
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

    def learn_match(self, progress: FollowerProgress, reply: AppendReply) -> bool:
        """Note what the follower has stored or refused; return whether its match index rose."""
        if not reply.success:
            if progress.is_genuine_refusal(reply):
                self._back_up(progress, reply)
            return False
        verified = max(reply.match_index, reply.prev_index)
        before = progress.state
        if before is not ProgressState.PIPELINE and verified < self._state.log.start_index:
            return False  # nothing follows it in what is left of the log
        is_news = progress.matched(reply.match_index, verified)
        if is_news:
            progress.matched_round = self._rounds.newest
        if before is not ProgressState.PIPELINE:
            self._trace(progress)
        return is_news

    def _back_up(self, progress: FollowerProgress, reply: AppendReply) -> None:
        """Go back to where the logs may meet: at most one step per term (§3.5)."""
        log = self._state.log
        index = min(reply.conflict_index, reply.prev_index)
        if reply.conflict_term:
            # Where this log has that term as well, just behind its own last entry of it is better.
            own = min(log.last_of_term(reply.conflict_term) + 1, reply.prev_index)
            index = max(index, own)
        # A late refusal may name what the follower has stored since then (bug B10).
        index = max(index, progress.match_index + 1)
        if index < log.first_index:
            progress.become_snapshot(index)
        else:
            progress.become_probe(log.batch_first(index))
        self._trace(progress)

    def log_compacted(self) -> None:
        """The log starts later: a follower that needs what is gone needs the snapshot.

            1. follower F is to get 11..; they are asked of storage, or read back, or on the wire
            2. the log is compacted up to 20, and nothing of it is left that F could be sent next
            3. the batches of step 1 arrive, or F acknowledges 14: neither helps F beyond 20

        It is said now, not when its turn comes, so what was read back can never be taken for next.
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

    def ask_everybody(self) -> None:
        """Send every member an append at the next flush, to carry the newest round."""
        for progress in self.progress.values():
            progress.due = True

    def pace(self) -> None:
        """At each heartbeat: stop pipelining to who has not answered for an election timeout."""
        for peer in [peer for peer, until in self._left.items() if self._state.now >= until]:
            del self._left[peer], self.progress[peer]
        silent_since = self._state.now - self._state.config.election_timeout_s
        first_index = self._state.log.first_index
        for progress in self.progress.values():
            if progress.state is ProgressState.PIPELINE and progress.contact_at <= silent_since:
                # It may have what it did not live to acknowledge, so where the log starts is asked.
                progress.become_probe(max(progress.match_index + 1, first_index), paced=True)
                self._trace(progress)

    def flush(self) -> None:
        """Build the appends of this turn."""
        last_index, commit_index = self._state.log.last_index, self._state.commit_index
        self._made = None
        for progress in self.progress.values():
            if progress.next_index <= last_index:
                self._send_batches(progress)
            # What it cannot verify yet it cannot take as committed: asking would be all (bug B11).
            news = min(commit_index, self._asks_at(progress)) if progress.wants_commit else 0
            if progress.due or progress.sent_commit < news:
                self._send(progress, [])

    def _asks_at(self, progress: FollowerProgress) -> int:
        """Return which index an append names as the one before it.

        In SNAPSHOT that is the one before the log: success there means that the snapshot has
        arrived.
        """
        return max(progress.next_index - 1, self._state.log.start_index)

    def _send_batches(self, progress: FollowerProgress) -> None:
        """Send as many appends with batches as the follower's window lets through."""
        config, last_index = self._state.config, self._state.log.last_index
        while progress.next_index <= last_index and progress.may_send_batches(
            config.window_batches, config.window_bytes
        ):
            made = self._made
            if made and made.prev_index == progress.next_index - 1 and len(made.batches) == 1:
                batches = made.batches  # as the others: one may always go
            else:
                batches = self._next_batches(progress)
            if not batches:
                return
            self._send(progress, batches)

    def _next_batches(self, progress: FollowerProgress) -> Sequence[Batch]:
        """Return what follows for `progress`; nothing while it must come from storage."""
        log, config = self._state.log, self._state.config
        index = progress.next_index
        if progress.reading:
            return ()
        count_max = config.window_batches - progress.inflight_batches
        if progress.loaded:
            loaded, progress.loaded = progress.loaded, ()
            if loaded[0].first_index == index:
                # Storage counts bytes only: of small batches one read fills many windows.
                progress.loaded = loaded[count_max:]
                return loaded[:count_max]
            # A late answer has shown meanwhile that the follower has them.
        assert index >= log.first_index, f"{index} is next, the log starts at {log.first_index}"
        bytes_max = min(config.append_bytes_max, config.window_bytes - progress.inflight_bytes)
        found = log.batches_from(index, bytes_max, count_max)
        if found is None:
            progress.reading = True
            self._state.effects.log_reads.append(LogRead(progress.peer, index, bytes_max))
            return ()
        return found

    def _send(self, progress: FollowerProgress, batches: Sequence[Batch]) -> None:
        state, append = self._state, self._made
        last = prev = self._asks_at(progress)
        commit_index = state.commit_index
        if append is None or append.batches is not batches:
            fields = state.term, prev, state.log.term_at(prev), commit_index, self._rounds.newest
            append = self._made = Append(*fields, batches)
        if batches:
            last = batches[-1].last_index
            progress.sent(batches)
        if progress.state is ProgressState.PROBE:
            progress.probe_sent = True
        progress.due = False
        # What it can learn from this append is bounded by what the append verifies (bug B3).
        progress.sent_commit = max(progress.sent_commit, min(commit_index, last))
        state.effects.send(progress.peer, append)

    def log_read(self, peer: NodeId, batches: Sequence[Batch]) -> None:
        """Take batches that were read back from storage; ignored when they are no longer next."""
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
