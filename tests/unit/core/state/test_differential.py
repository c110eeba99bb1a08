"""Restored servers, and one that never sees rejected transactions, agree with the original.

The logs have transactions, leases, handovers, process sessions, quotas and every feature level from
4 on. After each batch, three servers must have the same results, events and state as one that
applies the whole log and never restarts:

- One is restored from snapshots in a model of the store.
- One restarts from the files that the real compaction wrote.
- One applies an empty transaction in place of each rejected one. Its cached results are not
  compared. Transactions under a bytes quota are exempt, because even a rejected write makes its
  resource count towards that quota.

The test runs seeds until each feature has occurred, and limits the share of exemptions. Planted
bugs show that a difference would be noticed. It covers only the built-in machines, and no access
rules, codecs or faulty machines.

To run other seeds and count what occurs in them:
`make search NAME=differential ARGS="--first 1000 --seeds 200"`.
"""

from collections import Counter

import attrs
import pytest

from folkmoot.core.state.applying.transactions import TransactionRunner
from folkmoot.core.state.leases.table import Lease
from folkmoot.core.state.snapshot_freeze import Changes
from folkmoot.server.storage.snapshots.compaction import OperationSpans
from tests.support.core.differential import compare
from tests.support.core.feature_histories import LEVELS, QUOTAS
from tests.support.core.without_rejections import EXEMPT, OMITTED, TRACE
from tests.support.sampling import scaled

pytestmark = pytest.mark.slow

SEEDS_MIN = scaled(10, 100)
SEEDS_MAX = 150
"""A search ends as soon as it succeeds, so no test depends on what a particular seed draws."""

IN_SNAPSHOTS = [
    *(f"at level {level}" for level in LEVELS),
    "with a lease that has a resource open",
    "with an offer",
    "with a process session",
    "with a provisional claim",
    "with a quota",
    "with a placeholder",
]
REQUIRED = {
    "transaction committed with several commands for one resource",
    "transaction committed with a command for a lease",
    "transaction rejected with several commands for one resource",
    "transaction rejected with a command for a lease",
    "transaction rejected after an accepted command",
    OMITTED,
    "open_lease",
    "renew_lease",
    "command for a lease",
    "lease closed",
    "lease expired",
    "lease ended by an operator",
    "handover of a grant",
    "process exited",
    "confirm_grant",
    *(f"refusal by the {name} quota" for name in (*QUOTAS, "bytes")),
    *(f"restore from the model {feature}" for feature in IN_SNAPSHOTS),
    *(f"restore from the files {feature}" for feature in IN_SNAPSHOTS),
}


def test_all_servers_agree_on_logs_with_every_feature():
    seen = Counter()
    for seed in range(SEEDS_MAX):
        if seed >= SEEDS_MIN and seen.keys() >= REQUIRED:
            break
        seen += compare(seed)
    assert not REQUIRED - seen.keys(), "these never occurred"
    exemptions = f"{seen[EXEMPT]} of {seen['transaction rejected']} rejections were exempt"
    print(exemptions)
    assert seen[EXEMPT] < seen[OMITTED] / 2, exemptions


def rejection_keeps_earlier_commands(patch):
    try_all = TransactionRunner._try_all

    def without_undo(self, plan):
        rejection = try_all(self, plan)
        if rejection is not None:
            self._apply_all(plan.session, plan.operations[: rejection[0]], None)
        return rejection

    patch.setattr(TransactionRunner, "_try_all", without_undo)


def rejection_leaves_resources_open(patch):
    resource_of = TransactionRunner._resource_of

    def opening(self, plan, position):
        resource = resource_of(self, plan, position)
        if resource.id in self._directory.resources:
            self._directory.mark_open(resource, plan.session.id)
        return resource

    patch.setattr(TransactionRunner, "_resource_of", opening)


def lease_snapshot_omits_followers(patch):
    """The comparison of states uses the same method, so only later events can reveal this."""
    snapshot = Lease.snapshot
    patch.setattr(Lease, "snapshot", lambda self: snapshot(attrs.evolve(self, followers=())))


def lease_snapshot_is_not_updated(patch):
    touch_session = Changes.touch_session

    def except_leases(self, session):
        if not session.is_lease or session.ended:
            touch_session(self, session)

    patch.setattr(Changes, "touch_session", except_leases)


def compaction_forgets_the_lease_of_an_entry(patch):
    take = OperationSpans.take
    patch.setattr(OperationSpans, "take", lambda self, position: (*take(self, position)[:2], 0))


PLANTS = {
    rejection_keeps_earlier_commands: TRACE,
    rejection_leaves_resources_open: TRACE,
    lease_snapshot_omits_followers: "another answer|another state at",
    lease_snapshot_is_not_updated: "the records are not those of the index",
    compaction_forgets_the_lease_of_an_entry: "another state was restored",
}
"""Each planted bug, and the message of the comparison that must notice it."""


def search():
    for seed in range(SEEDS_MAX):
        compare(seed)


@pytest.mark.parametrize("plant", PLANTS, ids=lambda plant: plant.__name__)
def test_a_planted_bug_is_noticed(plant, monkeypatch):
    plant(monkeypatch)
    with pytest.raises(AssertionError, match=f"^({PLANTS[plant]})"):
        search()
