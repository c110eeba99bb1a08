"""Planted bugs of consensus over logs that start late, and snapshots that replace them."""

from __future__ import annotations

from typing import Any

from folkmoot.core.protocol.log_write import LogPoint
from folkmoot.core.raft.effects import Effects
from folkmoot.core.raft.follower import REFUSED, Follower
from folkmoot.core.raft.follower_progress import FollowerProgress, ProgressState
from folkmoot.core.raft.log import LogView
from folkmoot.core.raft.membership import Configuration
from folkmoot.core.raft.messages import Append, AppendReply
from folkmoot.core.raft.node import Raft
from folkmoot.core.raft.queries import RaftQueries
from folkmoot.core.raft.replication import Replication
from folkmoot.core.raft.state import State
from folkmoot.core.types import NodeId
from tests.search.planted.registry import Hidden, plants

# -- compaction --------------------------------------------------------------------------------


@plants(State, "compact", test="test_bug_e5_unapplied_entries_are_never_compacted")
def compacted_beyond_what_is_applied(self: State, index: int) -> None:
    self.log.compact_to(index)


@plants(State, "compact", test="test_bug_d4_a_configuration_that_leaves_the_log_stays_in_force")
def configuration_lost_with_the_start_of_the_log(self: State, index: int) -> None:
    assert index <= self.applied_index
    self.log.compact_to(index)


_state_init = State.__init__


@plants(State, "__init__", test="test_5_1_a_restarted_server_knows_that_its_snapshot_is_committed")
def snapshot_not_known_to_be_committed(self: State, **options: Any) -> None:
    _state_init(self, **{**options, "committed_index": 0})


@plants(Follower, "validate", test="test_bug_b6_an_append_from_before_the_install_is_no_conflict")
def append_from_before_the_log_taken_for_a_conflict(self: Follower, message: Append) -> int:
    return REFUSED if message.prev_index < self._state.log.start_index else _judge(self, message)


_judge = Follower.validate

# -- followers of a leader whose log starts late -----------------------------------------------


@plants(
    Replication,
    "log_compacted",
    test="test_a_storage_read_that_finishes_after_compaction_is_ignored",
)
def followers_left_where_the_log_is_gone(self: Replication) -> None:
    return None


_recognize, _learn_match, _back_up = (
    Replication.validate_reply,
    Replication.record_match,
    Replication._back_up,
)


@plants(
    Replication,
    "validate_reply",
    test="test_a_late_acknowledgement_of_compacted_entries_is_accepted",
)
def late_answers_below_the_start_refused(
    self: Replication, sender: NodeId, reply: AppendReply
) -> FollowerProgress | None:
    progress = _recognize(self, sender, reply)
    if progress is not None and reply.success and reply.match_index > progress.match_index:
        assert self._state.log.is_boundary(reply.match_index)
    return progress


@plants(
    Replication,
    "record_match",
    test="test_a_silent_follower_is_probed_before_it_is_sent_a_snapshot",
)
def late_success_below_the_start_believed(
    self: Replication, progress: FollowerProgress, reply: AppendReply
) -> bool:
    if reply.success and progress.state is not ProgressState.PIPELINE:
        return progress.matched(reply.match_index, max(reply.match_index, reply.prev_index))
    return _learn_match(self, progress, reply)


@plants(
    Replication, "_back_up", test="test_a_late_rejection_of_compacted_entries_triggers_no_snapshot"
)
def late_refusal_believed_below_the_match(
    self: Replication, progress: FollowerProgress, reply: AppendReply
) -> None:
    match, progress.match_index = progress.match_index, 0
    _back_up(self, progress, reply)
    progress.match_index = match


@plants(
    Replication,
    "_prev_index",
    test="test_5_1_pipelining_resumes_at_the_first_reply_after_an_install",
    hidden=Hidden.ONLY_SLOWER,
)
def snapshot_asked_for_at_the_end_of_the_log(self: Replication, progress: FollowerProgress) -> int:
    if progress.state is ProgressState.SNAPSHOT:
        return self._state.log.last_index
    return progress.next_index - 1


@plants(
    Replication,
    "flush",
    test="test_bug_b11_a_follower_in_snapshot_on_which_clients_wait_is_not_flooded",
)
def commits_told_to_who_cannot_verify_them(self: Replication) -> None:
    for progress in self.progress.values():
        if progress.next_index <= self._state.log.last_index:
            self._send_batches(progress)
        news = self._state.commit_index if progress.wants_commit else 0
        if progress.due or progress.sent_commit < news:
            self._send(progress, [])


# -- installs ----------------------------------------------------------------------------------


@plants(
    RaftQueries,
    "may_install",
    test="test_bug_e3_an_install_at_or_below_the_commit_index_is_refused",
)
def install_at_or_below_the_commit_index(self: RaftQueries, index: int, term: int) -> bool:
    state, log = self.state, self.state.log
    holds_it = log.start_index <= index <= log.last_index and log.term_at(index) == term
    return state.leader not in (None, state.node_id) and not holds_it


@plants(
    RaftQueries,
    "may_install",
    test="test_figure_5_3_a_log_that_holds_the_last_entry_of_the_snapshot_is_retained",
)
def install_over_a_log_that_holds_it(self: RaftQueries, index: int, term: int) -> bool:
    return self.state.leader not in (None, self.state.node_id) and index > self.commit_index


_install = Raft.install


@plants(
    Raft,
    "install",
    test="test_bug_a15_an_install_begins_no_candidacy_and_touches_no_vote",
    hidden=Hidden.ONLY_SLOWER,
)
def candidacy_begun_by_an_install(self: Raft, *arguments: Any) -> None:
    _install(self, *arguments)
    self._become_pre_candidate()


_state_install = State.install


@plants(
    State, "install", test="test_bug_d4_a_discarded_configuration_is_not_in_force_after_an_install"
)
def configuration_of_a_snapshot_ignored(
    self: State, point: LogPoint, configuration: Configuration
) -> None:
    _state_install(self, point, self.configuration)


_reset = LogView.reset


@plants(
    LogView,
    "reset",
    test="test_bug_e3_an_install_discards_conflicting_entries_after_the_snapshot",
)
def install_keeps_a_conflicting_tail(self: LogView, index: int, term: int, log_time: int) -> None:
    if index < getattr(self, "last_index", 0):
        self.compact_to(index)
        self.start_term = term
    else:
        _reset(self, index, term, log_time)


_write_install = Effects.write_install


@plants(Effects, "write_install", test="test_bug_b7_an_install_is_acknowledged_only_when_durable")
def install_durable_at_once(self: Effects, point: LogPoint) -> None:
    _write_install(self, point)
    self.durable_index = point.index


@plants(Effects, "write_install", test="test_bug_b7_an_install_is_acknowledged_only_when_durable")
def durable_mark_kept_over_an_install(self: Effects, point: LogPoint) -> None:
    before = self.durable_index
    _write_install(self, point)
    self.durable_index = before


@plants(
    Effects,
    "write_install",
    test="test_bug_b7_an_install_drops_held_acknowledgements_of_the_old_log",
)
def claims_kept_over_an_install(self: Effects, point: LogPoint) -> None:
    held = self._held
    _write_install(self, point)
    self._held = held


@plants(
    Effects,
    "write_install",
    test="test_bug_b7_an_install_drops_held_acknowledgements_of_the_old_log",
)
def pending_writes_settle_what_an_install_discards(self: Effects, point: LogPoint) -> None:
    marks = [tuple(mark) for mark in self._pending_writes]
    _write_install(self, point)
    for (_, index), pending in zip(marks, self._pending_writes, strict=False):
        pending[1] = index
