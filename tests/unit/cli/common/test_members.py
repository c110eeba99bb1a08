"""Members' answers put together."""

import pytest

from folkmoot.cli.operate.status import Rate, rows
from folkmoot.cli.storage.keyring import unfinished
from tests.support.cli.fakes import MEMBERS, answer, view


def test_a_member_that_does_not_answer_is_shown_as_down_with_the_reason() -> None:
    found = view(answer(1, "leader", 2), answer(2, "follower", 2), trouble="c:3: refused")
    assert found.health == "degraded"
    assert [member.role for member in found.members] == ["leader", "follower", "down"]
    assert rows(found)[2]["trouble"] == "refused"
    assert found.as_data()["leader"] == 1


def test_lag_is_what_a_member_has_not_applied_or_what_one_that_is_away_has_not_got() -> None:
    """Reproduces a lag of 0 for a member that had applied half, as it had received the rest."""
    found = view(answer(1, "leader", 2), answer(2, "follower", 2, commit=3))
    assert [member.lag for member in found.members] == [0, 7, None]
    assert [member.lag for member in view(answer(1, "leader", 2)).members] == [0, 3, None]


def test_the_leader_with_the_higher_term_is_reported() -> None:
    found = view(answer(1, "leader", 2), answer(2, "leader", 3))
    assert found.leader is not None
    assert found.leader.node_id == 2


def test_without_a_leader_the_best_informed_speaks() -> None:
    found = view(answer(1, "follower", 2, commit=9), answer(2, "follower", 2, commit=10))
    assert found.leader is None
    assert found.health == "no leader"
    assert found.best["node_id"] == 2


def test_a_cluster_with_all_members_up_is_healthy() -> None:
    assert (
        view(*(answer(n, "leader" if n == 1 else "follower", 1) for n in (1, 2, 3))).health
        == "healthy"
    )


def test_the_rate_is_measured_between_two_looks() -> None:
    rate = Rate()
    assert rate.of(view(answer(1, "leader", 1, commit=10)), 1.0) is None
    assert rate.of(view(answer(1, "leader", 1, commit=30)), 3.0) == 10.0


def test_a_disk_that_is_low_is_shown_and_the_leaders_is_the_clusters_trouble() -> None:
    low = {"storage": {"free_bytes": 95 << 20, "reserve_bytes": 128 << 20, "low": True}}
    roomy = {"storage": {"free_bytes": 1 << 62, "reserve_bytes": 128 << 20, "low": False}}
    found = view(answer(1, "leader", 2) | low, answer(2, "follower", 2) | roomy, answer(3, "x", 2))
    assert found.health == "disk low"
    shown = [(row["free"], row["trouble"], row["disk_low"]) for row in rows(found)]
    assert shown == [("95 MiB", "disk low", True), ("-", None, False), ("-", None, False)]
    found = view(answer(1, "leader", 2) | roomy, answer(2, "follower", 2) | low, answer(3, "x", 2))
    assert found.health == "healthy", "writes go on"
    assert rows(found)[1]["trouble"] == "disk low"
    found = view(answer(1, "leader", 2) | {"storage": {"low": False, "memory_low": True}})
    assert (found.health, rows(found)[0]["trouble"]) == ("memory low", "memory low")


def test_a_member_that_has_just_moved_is_shown_where_it_says_that_it_is() -> None:
    moved = answer(2, "follower", 2)
    moved["members"] = [one | {"client_address": "there:1"} for one in MEMBERS]
    found = view(answer(1, "leader", 2), moved)
    assert [one.client_address for one in found.members] == ["c:1", "there:1", "c:3"]


@pytest.mark.parametrize(("known", "advice"), [("ab", "give it this keyring"), ("a", "Do NOT")])
def test_a_member_is_not_to_be_given_a_keyring_that_lacks_its_key(known: str, advice: str) -> None:
    storage = {"key": "b", "bytes_by_key": {"plain": 5, "b": 5}}
    assert advice in unfinished(view(answer(1, "leader", 2) | {"storage": storage}), "a", [*known])


@pytest.mark.parametrize(("is_low", "advice"), [(False, "wait"), (True, "free some space")])
def test_a_key_rotation_on_a_low_disk_asks_for_space(is_low, advice):
    storage = {"storage": {"key": "b", "bytes_by_key": {"a": 5, "b": 5}, "low": is_low}}
    members = [answer(number, "follower", 2) | storage for number in (1, 2, 3)]
    assert advice in unfinished(view(*members), "b", ["a", "b"])


@pytest.mark.parametrize(
    ("line", "expected", "files"),
    [
        ("status --json", '"healthy"', []),
        (
            "check --warning sync=none --critical sync=none --warning slowest_sync=none",
            "FOLKMOOT OK",
            [],
        ),
        ("snapshot save nightly.backup", "nightly.backup", ["nightly.backup"]),
    ],
    ids=["status", "check", "backup"],
)
def test_monitoring_and_backups_work_if_client_cluster_names_another_cluster(
    shell, monkeypatch, tmp_path, line, expected, files
):
    """Such jobs often inherit the setting from an application. A warning is acceptable."""
    monkeypatch.setenv("FOLKMOOT_CLIENT_CLUSTER", "orders")
    assert expected in shell(line)
    assert [one.name for one in tmp_path.iterdir()] == files
