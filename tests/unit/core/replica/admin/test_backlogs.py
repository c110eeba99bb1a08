"""Which topics a server's status and log report for a cursor that is far behind."""

import pytest

from folkmoot.core.replica.admin import status
from folkmoot.core.replica.dropped_letters import INTERVAL_S, BacklogGrows
from folkmoot.core.state.machine import Registry
from folkmoot.core.state.resources import backlog_census
from folkmoot.primitives.messaging import _backlog
from tests.support.core.members import Members
from tests.support.core.scratch import Scratch, named

LARGE, FULL = 3, 8


@pytest.fixture
def world(monkeypatch):
    monkeypatch.setattr(_backlog, "BACKLOG_MAX", FULL)
    return Members(1).with_session()


def topic(name):
    return named(name, "topic", count=1)


def publish(world, name, count):
    world.do(*[[topic(name), "publish", [b"news"]]] * count)


def fall_behind(world, name, count):
    world.do([topic(name), "consume", ["mailer", 1]])
    publish(world, name, count)


def report(world):
    return world[1].replica.report.status(world.now)


def listed(world):
    return [(one["topic"], one["is_full"]) for one in report(world)["backlogs"]]


def test_a_backlog_is_listed_from_a_quarter_of_its_limit(world):
    fall_behind(world, "orders", LARGE - 1)
    assert listed(world) == []
    publish(world, "orders", 1)
    assert listed(world) == [("orders", False)]
    assert "cursor 'mailer' is 3 messages behind" in report(world)["backlogs"][0]["text"]


def test_a_backlog_is_no_longer_listed_once_its_cursor_is_deleted(world):
    fall_behind(world, "orders", FULL)
    assert listed(world) == [("orders", True)]
    world.do([topic("orders"), "delete_cursor", ["mailer"]])
    assert listed(world) == []


def test_a_backlog_is_no_longer_listed_once_its_topic_is_deleted(world):
    fall_behind(world, "orders", FULL)
    assert listed(world) == [("orders", True)]
    world.do([0, "delete", [world[1].replica.multiplexer.directory.named("orders").id]])
    assert listed(world) == []


def test_full_backlogs_are_listed_first_and_all_are_counted(world, monkeypatch):
    monkeypatch.setattr(status, "BACKLOGS_MAX", 1)
    for name, count in ("a", LARGE), ("b", FULL), ("c", FULL):
        fall_behind(world, name, count)
    assert listed(world) == [("b", True)]
    assert report(world)["backlogs_full"] == 2


def test_the_next_report_examines_the_topics_that_one_had_no_room_for(world, monkeypatch):
    monkeypatch.setattr(backlog_census, "TOPICS_PER_REPORT", 2)
    for name in "abc":
        fall_behind(world, name, LARGE)
    assert [len(listed(world)), len(listed(world))] == [2, 3]


@pytest.mark.parametrize("request_name", ["metrics", "report"])
def test_metrics_and_bug_reports_count_a_full_backlog_without_naming_it(world, request_name):
    fall_behind(world, "orders", FULL)
    answer = getattr(world[1].replica.report, request_name)(world.now)
    assert answer["backlogs_full"] == 1
    assert "orders" not in str(answer)


def test_a_custom_type_named_topic_has_no_backlog():
    own = type("Own", (Scratch,), {"type_name": "topic"})
    world = Members(1, registry=Registry.of([own])).with_session()
    world.do([named("orders", "topic"), "add", [1]])
    assert report(world)["resources"] == 1
    assert listed(world) == []


def test_a_growing_backlog_is_logged_at_once_and_then_once_per_interval(world):
    fall_behind(world, "orders", LARGE + 1)
    world.step()
    (warning,) = world[1].events(BacklogGrows)
    assert "a cursor of topic 'orders' is far behind" in str(warning)
    publish(world, "orders", 1)
    publish(world, "orders", 1)
    assert len(world[1].events(BacklogGrows)) == 1
    world.now += INTERVAL_S
    world.put("any", "write")
    assert len(world[1].events(BacklogGrows)) == 2
