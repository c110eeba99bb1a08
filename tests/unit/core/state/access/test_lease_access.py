"""Leases under access rules and quotas."""

import pytest

from folkmoot.client.explanation import explanation
from folkmoot.core.protocol.batch import Group, Kind
from folkmoot.core.protocol.codec import pack
from folkmoot.core.protocol.levels import PROGRAM
from tests.support.state.access import ANN, DENIED, OVER, World, code
from tests.support.state.leases import LOCK, open_lease, scope


def upgraded(world, level=4):
    world.batch(Group(Kind.CONFIGURATION, 1, pack({"levels": {PROGRAM: level}})))
    return world


@pytest.fixture
def world():
    return upgraded(World(l="lock"))


def test_the_quota_counts_live_leases_of_one_identity(world):
    world.quota(leases=1)
    ann = world.as_()
    lease = open_lease(ann)
    assert code(open_lease(ann)) == OVER
    assert world.ask(0, "usage", ANN, who="client/root")["leases"] == 1
    assert type(open_lease(world.as_("client/bob"))) is int
    assert ann.do(0, "close_lease", fence=scope(lease)) is None
    assert type(open_lease(ann)) is int
    world.agree()


def test_the_quota_needs_level_4_and_old_logs_keep_their_error():
    world = upgraded(World(), 3)
    known = "there are sessions, resources, bytes, watches, rate"
    refused = world.root.do(0, "set_quota", ANN, {"leases": 1})
    assert refused[1].endswith(f"there is no quota 'leases': {known}")
    upgraded(world)
    assert world.root.do(0, "set_quota", ANN, {"leases": 1}) is None
    assert world.root.do(0, "set_quota", ANN, {"x": 1})[1].endswith(f"{known}, leases")
    world.agree()


def test_only_administrators_see_and_revoke_the_leases_of_others(world):
    ann, bob = world.as_(), world.as_("client/bob")
    own, other = open_lease(ann), open_lease(bob)
    assert [row[0] for row in world.ask(0, "list_leases", 0)] == [own]
    assert [row[0] for row in world.ask(0, "list_leases", 0, who="client/root")] == [own, other]
    assert code(ann.do(0, "revoke_lease", other)) == DENIED
    assert code(ann.do(0, "close_lease", fence=scope(other))) == DENIED
    assert world.root.do(0, "revoke_lease", other) is True


@pytest.mark.parametrize("command", [[0, "close_lease", []], [LOCK, "acquire", [1, None]]])
def test_the_use_of_another_identitys_lease_is_audited(world, command):
    lease = open_lease(world.as_("client/bob"))
    applied = world.batch(world.as_().group([*command, scope(lease, 7)]))
    assert [error[1] for error in applied.results[0].errors] == [DENIED]
    (event,) = applied.audited
    assert (event.event, event.identity, event.details["lease"]) == ("denied", ANN, lease)
    world.agree()


def test_a_lease_has_only_the_rights_of_its_identity(world):
    bob = world.as_("client/bob")
    assert code(bob.do(LOCK, "acquire", 1, None, fence=scope(open_lease(bob), 7))) == DENIED


def test_a_withdrawn_right_ends_a_lease_whose_lock_passes_on_at_its_deadline(world):
    ann = world.as_()
    lease = open_lease(ann)
    ann.do(LOCK, "acquire", 1, None, fence=scope(lease, 7))
    world.rule("l", "lock", None)
    assert world.ask(0, "list_leases", 0) == []
    world.tick(9_000)
    assert [one[1] for one in world.ask(LOCK, "describe", who="client/root")["holders"]] == [lease]
    world.tick(1_000)
    told = explanation("l", world.mux.explain("l")).happenings[-1]
    assert told.text.endswith("the lease ended because a permission that it was using was revoked")


def test_an_admin_can_find_and_revoke_a_lease_that_lost_its_rights(world):
    ann = world.as_()
    lease, later = open_lease(ann), open_lease(world.root)
    ann.do(LOCK, "acquire", 1, None, fence=scope(lease, 7))
    name = world.mux.sessions.get(lease).client_name
    world.rule("l", "lock", None)
    rows = world.ask(0, "list_leases", 0, who="client/root")
    (holder,) = world.ask(LOCK, "describe", who="client/root")["holders"]
    assert [row[0] for row in rows] == [lease, later]
    assert rows[0][4] == holder[2] == f"{name} (ended)"
    assert world.root.do(0, "revoke_lease", lease) is True
    assert [row[0] for row in world.ask(0, "list_leases", 0, who="client/root")] == [later]
