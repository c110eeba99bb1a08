"""Planted bugs of elections, replication and reads."""

from __future__ import annotations

import math
from collections.abc import Sequence
from typing import Any
from unittest import mock

import attrs

from folkmoot.core.protocol.batch import Batch
from folkmoot.core.raft import Role, follower
from folkmoot.core.raft.disk_lag import DiskLag
from folkmoot.core.raft.effects import Effects
from folkmoot.core.raft.election import Elections
from folkmoot.core.raft.follower import Follower
from folkmoot.core.raft.follower_progress import FollowerProgress
from folkmoot.core.raft.leader import LeaderState
from folkmoot.core.raft.messages import Append, AppendReply, VoteReply, VoteRequest
from folkmoot.core.raft.node import Raft
from folkmoot.core.raft.quorum import VoteResult, committed
from folkmoot.core.raft.reads import ForwardedReads, LeaderReads
from folkmoot.core.raft.replication import Replication
from folkmoot.core.raft.state import State
from folkmoot.core.raft.transfer import Transfer
from folkmoot.core.types import NodeId
from tests.search.planted.registry import Hidden, plants


@plants(State, "vote_for", test="test_bug_a1_no_second_vote_in_a_term_after_a_restart")
def vote_not_persisted(self: State, candidate: NodeId) -> None:
    self.voted_for = candidate


@plants(Effects, "send", test="test_bug_a1_a_vote_that_a_crash_loses_was_never_sent")
def vote_spoken_before_it_is_durable(self: Effects, peer: NodeId, message: Any) -> None:
    self.messages.append((peer, message))


@plants(Effects, "send_when_stored", test="test_bug_b7_an_append_is_acknowledged_only_when_durable")
def acknowledged_before_fsync(self: Effects, peer: NodeId, reply: AppendReply) -> None:
    self.messages.append((peer, reply))


@plants(State, "is_up_to_date", test="test_bug_a4_the_longer_log_with_the_older_last_term_loses")
def no_up_to_date_check(self: State, last_index: int, last_term: int) -> bool:
    return True


@plants(State, "is_up_to_date", test="test_bug_a4_the_longer_log_with_the_older_last_term_loses")
def index_compared_before_term(self: State, last_index: int, last_term: int) -> bool:
    return (last_index, last_term) >= (self.log.last_index, self.log.last_term)


@plants(Elections, "count", test="test_bug_a3_repeated_late_and_foreign_votes_do_not_count")
def votes_counted_without_term_and_kind(
    self: Elections, sender: NodeId, reply: VoteReply
) -> VoteResult:
    self._votes[sender] = reply.granted
    return self.result()


_refusal = Elections.refusal


@plants(Elections, "refusal", test="test_bug_a8_a_partial_partition_gets_one_stable_leader")
def no_stickiness(self: Elections, sender: NodeId, request: VoteRequest) -> str:
    reason = _refusal(self, sender, request)
    return "" if reason == "leader is alive" else reason


@plants(
    Elections,
    "refusal",
    test="test_bug_c7_a_restarted_follower_does_not_vote_during_the_leaders_lease",
)
def no_restart_silence(self: Elections, sender: NodeId, request: VoteRequest) -> str:
    self._no_votes_until = -math.inf
    return _refusal(self, sender, request)


@plants(
    Raft,
    "_become_pre_candidate",
    test="test_bug_a7_a_server_back_from_a_partition_deposes_nobody",
    hidden=Hidden.ONLY_SLOWER,
)
def no_pre_vote(self: Raft) -> None:
    self._become_candidate()


@plants(
    LeaderState,
    "is_quorum_lost",
    test="test_bug_a10_a_leader_without_a_quorum_steps_down_and_fails_its_reads",
    hidden=Hidden.ONLY_SLOWER,
)
def no_check_quorum(self: LeaderState) -> bool:
    self._quorum_check_at = math.inf
    return False


@plants(
    Follower, "refuse_old_term", test="test_bug_a9_a_server_stuck_at_a_higher_term_gets_back_in"
)
def old_leader_left_unanswered(self: Follower, sender: NodeId, message: Append) -> None:
    return None


@plants(
    Follower,
    "refuse_old_term",
    test="test_the_rejection_of_an_old_append_confirms_no_read_in_the_new_term",
)
def old_append_refused_with_its_round(self: Follower, sender: NodeId, message: Append) -> None:
    self._refuse(sender, message, 1, 0)


@plants(
    Elections,
    "_random_timeout",
    test="test_bug_a12_equal_seeds_still_elect_someone",
    hidden=Hidden.ONLY_SLOWER,
)
def same_timeout_every_time(self: Elections) -> float:
    return self._state.config.election_timeout_s


_advance_commit = LeaderState.advance_commit


def _count(leader: LeaderState, own: int, *, any_term: bool) -> None:
    state = leader._state
    match = {peer: p.match_index for peer, p in leader._replication.progress.items()}
    match[state.node_id] = own
    index = committed(match, state.configuration.quorums)
    if index > state.commit_index and (any_term or state.log.term_at(index) == state.term):
        with (
            mock.patch("folkmoot.core.raft.leader.committed", return_value=index),
            mock.patch.object(leader, "initialize_index", 0),
        ):
            _advance_commit(leader)


@plants(
    LeaderState,
    "advance_commit",
    test="test_bug_b1_figure_8_an_old_entry_is_not_committed_by_counting_copies",
)
def old_term_committed_by_counting(self: LeaderState) -> None:
    _count(self, self._state.effects.durable_index, any_term=True)


@plants(
    LeaderState,
    "advance_commit",
    test="test_bug_b8_a_leader_does_not_count_itself_before_its_own_sync",
)
def own_match_before_own_fsync(self: LeaderState) -> None:
    _count(self, self._state.log.last_index, any_term=False)


@plants(Follower, "_advance_commit", test="test_bug_b3_a_heartbeat_commits_only_what_it_verified")
def commit_up_to_the_own_last_index(self: Follower, message: Append, verified: int) -> None:
    index = min(message.commit_index, self._state.log.last_index)
    if index > self._state.commit_index:
        self._state.commit_to(index)


@plants(Follower, "_first_new", test="test_bug_b4_a_late_shorter_append_deletes_nothing")
def truncates_always(self: Follower, message: Append) -> int:
    known = [b for b in message.batches if b.last_index <= self._state.commit_index]
    end = message.batches[-1].last_index if message.batches else message.prev_index
    if end < self._state.log.last_index and end >= self._state.commit_index:
        self._state.truncate_after(end)
        return len(message.batches)
    return len(known) if len(known) < len(message.batches) else len(message.batches)


_write_truncation = Effects.write_truncation


@plants(
    Effects,
    "write_truncation",
    test="test_bug_b7_a_truncation_lowers_the_durable_index_and_drops_held_replies",
)
def durable_mark_kept_over_a_cut(self: Effects, index: int) -> None:
    before, held = self.durable_index, self._held
    _write_truncation(self, index)
    self.durable_index, self._held = before, held


_take = Effects.take


@plants(Effects, "take", test="test_bug_b9_a_server_applies_only_entries_that_it_has_synced")
def applied_beyond_the_own_disk(self: Effects, commit_index: int) -> Any:
    durable, self.durable_index = self.durable_index, commit_index
    ready = _take(self, commit_index)
    self.durable_index = durable
    return ready


@plants(
    FollowerProgress,
    "is_current_rejection",
    test="test_bug_b10_stale_rejections_do_not_restart_a_probe",
)
def every_refusal_believed(self: FollowerProgress, reply: AppendReply) -> bool:
    return True


_learn_match = Replication.record_match


@plants(Replication, "record_match", test="test_bug_b11_duplicate_replies_trigger_no_appends")
def every_reply_answered(self: Replication, progress: FollowerProgress, reply: AppendReply) -> bool:
    progress.due = True
    return _learn_match(self, progress, reply)


@plants(
    Replication, "validate_reply", test="test_bug_b14_a_reply_from_an_earlier_membership_is_dropped"
)
def replies_of_earlier_memberships_counted(
    self: Replication, sender: NodeId, reply: AppendReply
) -> FollowerProgress | None:
    return self.progress.get(sender)


@plants(
    Replication,
    "check_timeouts",
    test="test_a_pipeline_without_replies_for_an_election_timeout_becomes_a_probe",
    hidden=Hidden.ONLY_SLOWER,
)
def dead_followers_pipelined_to(self: Replication) -> None:
    return None


_flush = LeaderState.flush


@plants(LeaderState, "flush", test="test_bug_c1_a_leader_confirms_no_read_before_its_first_commit")
def read_before_the_own_term_committed(self: LeaderState) -> None:
    initialize, self.initialize_index = self.initialize_index, 0
    _flush(self)
    self.initialize_index = initialize


_add = LeaderReads.add


@plants(
    LeaderReads, "add", test="test_6_4_the_round_starts_after_the_read_arrived_even_beside_another"
)
def read_joins_a_round_under_way(self: LeaderReads, asker: NodeId | None, number: int) -> None:
    _add(self, asker, number)
    if self.rounds:
        self.rounds[-1].reads.append(self.waiting.pop())


@plants(ForwardedReads, "lose", test="test_bug_c3_a_read_index_from_a_previous_leader_is_ignored")
def read_kept_over_a_leader_change(self: ForwardedReads) -> None:
    return None


_init = ForwardedReads.__init__


@plants(
    ForwardedReads,
    "__init__",
    test="test_bug_c3_a_read_index_requested_before_a_restart_is_ignored",
)
def questions_counted_from_one(self: ForwardedReads, state: State) -> None:
    _init(self, state)
    self._request_id = 0


_learn_contact = Replication.record_contact


@plants(
    Replication,
    "record_contact",
    test="test_bug_c4_a_lease_counts_from_the_sending_of_the_heartbeat",
)
def lease_from_receipt_time(
    self: Replication, progress: FollowerProgress, reply: AppendReply
) -> bool:
    is_news = _learn_contact(self, progress, reply)
    if is_news:
        progress.acked_sent_at = self._state.now
    return is_news


@plants(
    LeaderState,
    "lease_until",
    test="test_bug_a14_no_lease_during_a_transfer_nor_after_a_timeout_now_has_left",
)
def lease_kept_during_transfer(self: LeaderState) -> float:
    target, void = self._transfer.target, self._transfer.lease_is_void
    self._transfer.target, self._transfer.lease_is_void = None, False
    until = _lease_until(self)
    self._transfer.target, self._transfer.lease_is_void = target, void
    return until


_lease_until = LeaderState.lease_until


@plants(LeaderState, "lease_until", test="test_bug_a14_a_late_timeout_now_finds_no_lease")
def lease_back_after_a_transfer_was_given_up(self: LeaderState) -> float:
    self._transfer.lease_is_void = False
    return _lease_until(self)


@plants(
    LeaderState,
    "lease_until",
    test="test_6_4_1_no_lease_while_others_may_have_applied_more_than_this_server",
)
def lease_while_the_own_disk_lags(self: LeaderState) -> float:
    applied, self._state.applied_index = self._state.applied_index, self._state.commit_index
    until = _lease_until(self)
    self._state.applied_index = applied
    return until


@plants(Transfer, "tick", test="test_bug_a14_writes_resume_after_a_transfer_to_a_dead_target")
def transfer_never_given_up(self: Transfer) -> None:
    self.deadline = math.inf


_refresh = State._refresh_configuration


@plants(
    State,
    "_refresh_configuration",
    test="test_bug_d3_a_configuration_is_active_from_its_append_until_its_truncation",
)
def configuration_not_rolled_back(self: State) -> None:
    if self.log.configuration_batches:
        _refresh(self)


_on_append = Raft._on_append


@plants(
    Raft,
    "_on_append",
    test="test_bug_a5_a_candidate_follows_the_leader_of_its_own_term",
    hidden=Hidden.ONLY_SLOWER,
)
def candidate_ignores_the_leader_of_its_term(self: Raft, sender: NodeId, message: Append) -> None:
    if self.role is not Role.CANDIDATE or message.term != self.term:
        _on_append(self, sender, message)


_step = Raft.step


@plants(Raft, "step", test="test_bug_a6_an_acknowledgement_from_an_older_term_commits_nothing")
def replies_of_older_terms_counted(self: Raft, sender: NodeId, message: Any, now: float) -> None:
    if type(message) is AppendReply and message.term < self.term and self._leader is not None:
        message = attrs.evolve(message, term=self.term, round=self._leader.newest_round)
    _step(self, sender, message, now)


_own_vote_durable = Elections.own_vote_durable


@plants(
    Elections,
    "own_vote_durable",
    test="test_bug_a13_a_single_voter_elects_itself_at_each_start_in_a_new_term",
)
def votes_counted_only_when_a_reply_comes(self: Elections) -> VoteResult:
    _own_vote_durable(self)
    return VoteResult.PENDING


_take_office = LeaderState.__init__


@plants(LeaderState, "__init__", test="test_bug_b2_a_new_leader_without_writes_commits_and_reads")
def no_entry_at_the_start_of_a_term(self: LeaderState, state: State, newest_round: int) -> None:
    with mock.patch.object(State, "append"):
        _take_office(self, state, newest_round)


@plants(
    LeaderState,
    "__init__",
    test="test_bug_c5_a_leader_lease_ends_before_a_follower_with_a_fast_clock_may_vote",
)
def lease_ignores_clock_drift(self: LeaderState, state: State, newest_round: int) -> None:
    _take_office(self, state, newest_round)
    self._lease_share = 1.0


@plants(
    Follower,
    "_check_committed",
    test="test_bug_b5_a_conflict_at_or_below_the_commit_index_is_refused",
    hidden=Hidden.NOT_PROVOKED,
)
def conflict_with_committed_entries_overlooked(self: Follower, index: int, term: int) -> None:
    return None


@plants(
    follower,
    "check_append",
    test="test_bug_b12_an_append_that_no_leader_sends_is_refused_and_changes_nothing",
    hidden=Hidden.NOT_PROVOKED,
)
def gaps_in_an_append_overlooked(message: Append) -> None:
    return None


_next_batches = Replication._next_batches


@plants(
    Replication,
    "_next_batches",
    test="test_bug_b13_a_batch_larger_than_the_window_is_still_replicated",
)
def oversized_batch_never_sent(self: Replication, progress: FollowerProgress) -> Sequence[Batch]:
    batches = _next_batches(self, progress)
    return () if batches and len(batches[0].data) > self._state.config.append_bytes_max else batches


@plants(
    DiskLag,
    "overdue_ms",
    test="test_bug_f8_a_dead_session_expires_although_the_leaders_disk_hangs",
    hidden=Hidden.ONLY_SLOWER,
)
def leader_with_a_hanging_disk_stays(self: DiskLag, now: int) -> int:
    return 0
