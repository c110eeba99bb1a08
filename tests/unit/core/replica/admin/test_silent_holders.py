"""Which sessions a server's status lists as silent holders."""

import pytest

from folkmoot.core.state.sessions.table import encode_open
from tests.support.core.members import Members, OneMember
from tests.support.core.scratch import SMALL, Scratch, named


@pytest.fixture
def world(monkeypatch):
    """A sole member, and a holder with the process lifetime and a timeout of one second."""
    monkeypatch.setattr(Scratch, "owned_by", lambda *_: {"holds": 1}, raising=False)
    world = Members(1, limits=SMALL).with_leader()
    world.propose(encode_open(b"secret", 1000, "shop", witness=1))
    world.session, world.sequence = world.leader.replica.raft.last_index, 0
    world.do([named("wages"), "add", [1]])
    return world


def silent_names(world):
    return [one["name"] for one in world[1].replica.report.status(world.now)["silent_holders"]]


def test_a_holder_is_listed_from_its_timeout_until_it_is_heard(world):
    world.run(0.9)
    assert silent_names(world) == []
    world.run(0.2)
    assert silent_names(world) == ["shop"]
    assert "wages" not in str(world[1].replica.report.metrics(world.now))
    world.do([named("wages"), "add", [1]])
    assert silent_names(world) == []


def test_a_stalled_disk_makes_no_holder_silent(world, monkeypatch):
    monkeypatch.setattr(OneMember, "write", lambda _: None)
    world[1].replica.raft.propose([encode_open(b"other", 1000, "other")], world.now)
    world.run(2)
    assert silent_names(world) == []


def test_a_restart_gives_a_holder_its_whole_timeout(world):
    world.run(2)
    world[1].kill()
    world.with_leader().run(0.5)
    assert silent_names(world) == []
    world.run(1)
    assert silent_names(world) == ["shop"]


def test_a_process_holder_is_described_before_it_falls_silent(world):
    holder = world[1].replica.session_requests.process_holder(world.now, world.session)
    assert (holder["name"], holder["is_silent"]) == ("shop", False)
    assert holder["items"] == [("holds", "scratch", "wages")]


def test_a_silent_process_that_holds_nothing_is_not_listed(world):
    world.propose(encode_open(b"other", 1000, "idle", witness=1))
    world.run(1.1)
    assert silent_names(world) == ["shop"]
