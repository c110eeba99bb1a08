"""The planted bugs that the search must find, with at least one for each property."""

from __future__ import annotations

from contextlib import AbstractContextManager, nullcontext
from unittest import mock

import attrs

from folkmoot.core.raft import Append
from folkmoot.core.raft.follower import Follower
from folkmoot.core.raft.reads import LeaderReads
from tests.search import planted as twins

BUGS = {
    "vote_not_persisted": ("votes", "election safety"),
    "vote_spoken_before_it_is_durable": ("votes", "election safety"),
    "previous_term_not_compared": ("three-terms", "log matching"),
    "no_up_to_date_check": ("conflict", "leader completeness"),
    "voters_changed_in_one_step": ("shrink", "leader completeness"),
    "old_term_committed_by_counting": ("figure-8", "leader completeness"),
    "commit_up_to_the_own_last_index": ("conflict", "state machine safety"),
    "read_before_the_own_term_committed": ("read", "read freshness"),
    "read_confirmed_without_a_quorum": ("old-leader-read", "read freshness"),
    "read_joins_a_round_under_way": ("old-leader-read", "read freshness"),
    "questions_counted_from_one": ("follower-read", "read freshness"),
    "acknowledged_before_fsync": ("disks", "durability"),
    "own_match_before_own_fsync": ("disks", "durability"),
    "install_at_or_below_the_commit_index": ("two-snapshots", "internal consistency"),
}
"""For each bug, a scope that finds it and the property that it violates there."""

_validate, _confirm = Follower.validate, LeaderReads.confirm


def _validate_any_term(self: Follower, message: Append) -> int:
    log = self._state.log
    if log.start_index <= message.prev_index <= log.last_index:
        message = attrs.evolve(message, prev_term=log.term_at(message.prev_index))
    return _validate(self, message)


def _confirm_every_round(self: LeaderReads, acknowledged: int) -> list:
    return _confirm(self, self.rounds[-1].number if self.rounds else acknowledged)


_OWN_BUGS = {
    "previous_term_not_compared": (Follower, "validate", _validate_any_term),
    "read_confirmed_without_a_quorum": (LeaderReads, "confirm", _confirm_every_round),
}
"""The bugs that tests/search/planted does not have."""


def planted(bug: str | None) -> AbstractContextManager:
    if bug in _OWN_BUGS:
        return mock.patch.object(*_OWN_BUGS[bug])
    return twins.planted(bug) if bug else nullcontext()
