"""`check` and `doctor` judge the same measurements in the same way."""

from unittest import mock

import attrs
import pytest

from folkmoot.cli.common import members as cli_members
from folkmoot.cli.operate.check import with_limits
from folkmoot.cli.operate.status import render
from folkmoot.server.reports import diagnosis
from folkmoot.server.reports.members import merge
from folkmoot.server.reports.problems import MEASURES, State, problems_of
from tests.support.cli.runner import cli


def view(syncs_ms=(1, 1, 1), round_trip_ms=1, storage=(), **said):
    """Three members, led by the first. `storage` and `said` amend the status of each."""
    members = [
        {"node_id": n, "client_address": f"c:{n}", "peer_address": f"p:{n}", "voter": True}
        | {"match_index": 1, "last_contact_s": 0.1}
        | {"round_trip_ms": None if n == 1 else round_trip_ms}
        for n in (1, 2, 3)
    ]
    common = {"term": 1, "commit_index": 1, "applied_index": 1, "members": members}
    common |= {"connections": 1, "connections_max": 100, "leader": 1, "uptime_s": 60, **said}
    statuses = [
        {**common, "node_id": n, "role": "leader" if n == 1 else "follower"}
        | {"storage": {"sync_ms": sync_ms, **dict(storage)}}
        for n, sync_ms in enumerate(syncs_ms, 1)
    ]
    return merge(members, [(f"c:{one['node_id']}", one) for one in statuses])


@pytest.mark.parametrize(
    ("facts", "state"),
    [
        ({}, State.OK),
        ({"syncs_ms": (1, 30, 1)}, State.WARNING),
        ({"syncs_ms": (300, 300, 300)}, State.CRITICAL),
        ({"syncs_ms": (300, 300, 300), "election_timeout_s": 2}, State.WARNING),
        ({"storage": {"slowest_sync_ms": 500}}, State.OK),
        ({"storage": {"slowest_sync_ms": 5000}}, State.WARNING),
        ({"storage": {"stalled_s": 4}}, State.CRITICAL),
        ({"recent_elections": 1}, State.WARNING),
        ({"recent_sessions_lost": 1}, State.OK),
        ({"recent_sessions_lost": 2}, State.WARNING),
        ({"certificate_reload_failed": True}, State.WARNING),
    ],
)
def test_check_and_doctor_agree(facts, state):
    found = view(**facts)
    problems = problems_of(found, MEASURES)
    findings = [one for _, one in diagnosis.of_health(found) if one.state]
    assert max((one[0] for one in problems), default=State.OK) is state
    assert sorted((one.state, one.advice) for one in findings) == sorted(
        (one.state, one.advice) for one in problems
    )
    assert diagnosis.of_quorum(found).state <= state


@pytest.mark.parametrize(
    ("facts", "health"),
    [
        ({"uptime_s": 0.2}, "healthy"),
        ({"uptime_s": 0.05}, "degraded"),  # only its previous process has replied
        ({"leader": None}, "degraded"),
        ({"leader": 3}, "degraded"),
    ],
)
def test_a_healthy_member_has_answered_the_current_leader_since_it_started(facts, health):
    found = view(**facts)
    assert found.health == health
    assert bool(problems_of(found, MEASURES)) is (health != "healthy")


def test_a_full_member_does_not_count_even_if_it_has_every_entry():
    found = view(storage={"low": True, "full": True})
    assert not any(one.is_storing for one in found.members)


@pytest.mark.parametrize("restarted", [(), (1,), (2,), (2, 3), (1, 2, 3)], ids=str)
def test_check_is_ok_between_the_restarts_that_enable_encryption(restarted, monkeypatch):
    """Scripts wait for it before they restart the next member, and monitoring alerts on it."""
    found = view()
    for number in restarted:
        found.member(number).storage["key"] = "0123abcd"
    monkeypatch.setattr(cli_members, "survey", mock.AsyncMock(return_value=found))
    assert cli("check").out.startswith("FOLKMOOT OK")


@pytest.mark.parametrize(
    ("keys", "warned"),
    [
        (("a", None, "a"), [2]),
        ((None, "a", None), [1, 3]),
        ((None, None, None), []),
        (("a", "b", "b"), []),  # during a rotation
        (("a", "a"), []),  # member 3 is down
    ],
)
def test_doctor_warns_if_only_some_members_encrypt(keys, warned):
    found = view([1] * len(keys))
    for member, key in zip(found.members, keys, strict=False):
        member.storage["key"] = key
    findings = [(at, one) for at, one in diagnosis.of_health(found) if one.topic == "encryption"]
    assert [(at, one.state) for at, one in findings] == [(at, State.WARNING) for at in warned]


def test_a_given_threshold_overrides_that_of_the_election_timeout():
    measures = with_limits({State.WARNING: ("sync=none",), State.CRITICAL: ("sync=400",)})
    assert not problems_of(view((300, 300, 300)), measures)


@pytest.mark.parametrize(
    ("syncs_ms", "is_advised"), [((300, 5, 2), True), ((300, 200, 2), False), ((5, 300, 2), False)]
)
def test_a_transfer_is_advised_only_if_it_would_help(syncs_ms, is_advised):
    advice = " ".join(one.advice for _, one in diagnosis.of_health(view(syncs_ms)))
    assert ("`folkmoot leader transfer 3`" in advice) is is_advised


@pytest.mark.parametrize(
    ("facts", "session_s", "settings"),
    [
        ({"round_trip_ms": 120}, None, []),
        ({}, 1, []),
        ({"round_trip_ms": 200, "election_timeout_s": 0.7}, 5, ["session_timeout_s = 7"]),
        ({"syncs_ms": (1, 300, 1)}, 5, ["election_timeout_s = 1 ", "session_timeout_s = 8"]),
        ({"syncs_ms": (1, 300, 1), "election_timeout_s": 1}, 8, []),
    ],
)
def test_doctor_names_the_timeouts_until_they_are_set(facts, session_s, settings):
    finding = diagnosis.of_timeouts(view(**facts), session_s)
    assert finding.state == bool(settings)
    assert finding.advice.count(" = ") == len(settings)
    assert all(one in finding.advice for one in settings)


@pytest.mark.parametrize("running", [1, 2, 3])
def test_starting_voters_is_advised_only_if_too_few_are_running(running):
    found = attrs.evolve(view((1,) * running, leader=None), leader=None)
    state, _, text, advice, *_ = problems_of(found, MEASURES)[0]
    assert (state, text) == (State.CRITICAL, "no leader")
    assert ("Start a majority" in advice) == (running == 1)


@pytest.mark.parametrize("own_s", [0, 1.25, 9])
def test_a_stall_is_blamed_on_the_disk_only_if_the_member_waits_for_it(own_s):
    found = view()
    found.member(2).seen_by_leader["stalled_s"] = 9
    found.member(2).storage["stalled_s"] = own_s
    ((_, _, text, advice, *_),) = problems_of(found, MEASURES)
    assert text == "member 2 has stored nothing for 9 s"
    assert ("disk" in advice) == (own_s == 9)


def test_the_status_headline_names_a_follower_that_is_low_on_disk():
    found = view(sessions=0, resources=0)
    found.member(2).storage["low"] = True
    headline = render(found).renderables[0].plain
    assert "disk low on node 2" in headline
    assert "healthy" not in headline
    assert found.as_data()["health"] == "healthy", "scripts rely on this"
