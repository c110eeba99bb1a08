"""Planted bugs of changes of members, their identities and their versions."""

from __future__ import annotations

from typing import Any
from unittest import mock

import attrs

from folkmoot.core.config import NodeConfig
from folkmoot.core.protocol.batch import Batch
from folkmoot.core.protocol.identity import Identity
from folkmoot.core.protocol.levels import Calls, Levels
from folkmoot.core.raft import leader
from folkmoot.core.raft.leader import LeaderState
from folkmoot.core.raft.membership import Configuration, as_of
from folkmoot.core.raft.queries import RaftQueries
from folkmoot.core.raft.quorum import Quorums, committed
from folkmoot.core.raft.replication import Replication
from folkmoot.core.raft.state import State
from folkmoot.core.replica.maintenance.state_comparison import StateComparison
from folkmoot.core.replica.membership.changes import MemberChanges
from folkmoot.core.replica.membership.founding import Founding, Introduction, new_identity
from folkmoot.core.replica.membership.handshake import PeerHandshake
from folkmoot.core.replica.membership.machine_versions import MemberTypes
from folkmoot.core.types import NodeId
from tests.search.planted.registry import Hidden, plants
from tests.search.sim import member, strangers


@plants(
    Configuration,
    "towards",
    test="test_bug_d1_competing_membership_changes_never_form_disjoint_majorities",
)
def voters_changed_in_one_step(self: Configuration, target: Configuration) -> Configuration:
    return target


@plants(
    LeaderState,
    "change_members",
    test="test_bug_d1_a_leader_changes_no_members_before_its_first_commit",
)
def members_changed_whenever_asked(
    self: LeaderState, target: Configuration, expected_index: int
) -> Batch:
    return self._append_configuration(self._state.configuration.towards(target))


@plants(
    LeaderState,
    "_continue_membership_change",
    test="test_4_3_the_next_leader_completes_a_membership_change",
)
def change_left_in_the_middle(self: LeaderState) -> None:
    return None


@plants(
    State,
    "_refresh_configuration",
    test="test_bug_d3_a_configuration_is_active_from_its_append_until_its_truncation",
)
def configuration_in_force_when_committed(self: State) -> None:
    self.configuration = as_of(self.commit_index, self.base, self.log.configuration_batches)


@plants(
    State,
    "may_campaign",
    test="test_4_2_2_a_removed_voter_is_elected_if_only_it_can_complete_the_change",
)
def only_voters_campaign(self: State) -> bool:
    return self.configuration.may_lead(self.node_id)


_members_changed = Replication.members_changed


@plants(
    Replication,
    "members_changed",
    test="test_bug_a11_a_removed_member_learns_of_its_removal_and_never_campaigns",
    hidden=Hidden.ONLY_SLOWER,
)
def members_that_left_are_dropped_at_once(self: Replication) -> None:
    _members_changed(self)
    for peer in self._removed:
        del self.progress[peer]
    self._removed.clear()


_quorums = Configuration.__attrs_post_init__


@plants(Configuration, "__attrs_post_init__")
def new_voters_decide_alone(self: Configuration) -> None:
    _quorums(self)
    object.__setattr__(self, "quorums", (self.voters,))


@plants(Configuration, "__attrs_post_init__")
def old_voters_decide_alone(self: Configuration) -> None:
    _quorums(self)
    object.__setattr__(self, "quorums", (self.outgoing or self.voters,))


@plants(
    Configuration,
    "__attrs_post_init__",
    test="test_bug_c11_learners_confirm_no_reads_and_hold_up_no_lease",
)
def learners_count(self: Configuration) -> None:
    _quorums(self)
    object.__setattr__(self, "quorums", tuple(one | self.learners for one in self.quorums))


@plants(RaftQueries, "configuration_at")
def snapshot_remembers_the_first_members(self: RaftQueries, index: int) -> Configuration:
    return self.state.base


_compact = State.compact


@plants(State, "compact")
def members_forgotten_with_the_log(self: State, index: int) -> None:
    base = self.base
    _compact(self, index)
    self.base = base
    self._refresh_configuration()


_change_members = LeaderState.change_members


@plants(LeaderState, "change_members", test="test_bug_d2_one_change_at_a_time")
def change_begun_before_the_last_is_committed(
    self: LeaderState, target: Configuration, expected_index: int
) -> Batch:
    state = self._state
    with mock.patch.object(state, "commit_index", max(state.commit_index, expected_index)):
        return _change_members(self, target, expected_index)


@plants(
    LeaderState,
    "change_members",
    test="test_bug_d10_a_change_based_on_an_outdated_configuration_is_refused",
    hidden=Hidden.NOT_PROVOKED,
)
def change_decided_on_older_members_accepted(
    self: LeaderState, target: Configuration, expected_index: int
) -> Batch:
    return _change_members(self, target, self._state.configuration.index)


_advance_commit = LeaderState.advance_commit


@plants(
    LeaderState,
    "advance_commit",
    test="test_bug_d5_a_departing_leader_finishes_the_change_without_counting_itself",
)
def removed_leader_counts_itself(self: LeaderState) -> None:
    def with_itself(match: dict[NodeId, int], quorums: Quorums) -> int:
        return committed(match, [{*voters, self._state.node_id} for voters in quorums])

    with mock.patch.object(leader, "committed", with_itself):
        _advance_commit(self)


@plants(
    MemberChanges,
    "_is_caught_up",
    test="test_bug_d6_a_newcomer_that_never_catches_up_gets_no_vote",
    hidden=Hidden.ONLY_SLOWER,
)
def newcomers_vote_at_once(self: MemberChanges, known: Any) -> bool:
    return True


@plants(MemberChanges, "_have_responded", part_of="newcomers_vote_at_once")
def _taken_to_answer(*_: Any) -> bool:
    return True


# -- disks, addresses and clusters that are mixed up -----------------------------------------------


@plants(
    PeerHandshake, "_check_member", test="test_bug_k7_an_old_member_is_refused_by_the_new_cluster"
)
def clusters_not_told_apart(self: PeerHandshake, theirs: Introduction) -> None:
    """Whoever has begun is welcome."""


@plants(strangers, "new_identity", part_of="ids_made_of_the_configuration")
@plants(member, "new_identity")
def ids_made_of_the_configuration(
    config: NodeConfig, _: bytes, levels: Levels, calls: Calls | None = None
) -> Identity:
    """As it was once: the servers of two clusters were the same, and so was an empty disk."""
    new = new_identity(config, bytes(16), levels, calls)
    return attrs.evolve(new, cluster_id=b"made of its list", is_founded=True)


_next = Founding.next


@plants(Founding, "next", test="test_bug_d11_no_election_starts_before_all_founders_have_met")
def begins_before_all_have_agreed(self: Founding) -> Identity | None:
    for node_id in self._others - self._heard.keys():
        self.on_received(Introduction(NodeId(node_id), bytes(16), bytes(16), False, self._settings))
    wanted = _next(self)
    return wanted and attrs.evolve(wanted, is_founded=True)


@plants(MemberChanges, "_record_announcements")
def moved_servers_not_written_down(self: MemberChanges, now: float) -> bool:
    return False


# -- upgrades ----------------------------------------------------------------------------------


@plants(
    MemberTypes,
    "known_by_all",
    test="test_bug_j5_a_new_machine_version_applies_only_once_all_members_have_it",
)
def version_raised_once_the_leader_knows_it(self: MemberTypes, own: Levels) -> Levels:
    return own


@plants(
    StateComparison,
    "take",
    test="test_bug_j8_a_replica_whose_value_has_diverged_is_detected",
    hidden=Hidden.NOT_PROVOKED,
)
def states_never_compared(self: StateComparison) -> None:
    pass
