"""When a schedule's job is due."""

from datetime import UTC, datetime
from typing import Any
from zoneinfo import ZoneInfo

import pytest

import folkmoot
from folkmoot.api.occurrences import Cron, Every


def at(text: str) -> float:
    return datetime.fromisoformat(text).replace(tzinfo=UTC).timestamp()


def test_every_so_many_seconds_means_the_same_moments_everywhere() -> None:
    every = Every(60)
    assert every.after(at("2026-03-01 12:00:30")) == at("2026-03-01 12:01")
    assert every.after(at("2026-03-01 12:01")) == at("2026-03-01 12:02")
    assert every.last(at("2026-03-01 12:01")) == at("2026-03-01 12:01")


@pytest.mark.parametrize("interval", [0.001, 0.1, 0.3, 1.1, 1 / 3])
@pytest.mark.parametrize("start", [0, at("2026-03-01 12:00")])
def test_a_fractional_interval_neither_repeats_nor_skips_an_occurrence(interval, start):
    every = Every(interval)
    due = every.after(start)
    for _ in range(100):
        assert every.last(due) == due
        assert every.after(due) - due == pytest.approx(interval, abs=1e-6)
        due = every.after(due)


@pytest.mark.parametrize("zone", ["Asia/Tokyo", ZoneInfo("Asia/Tokyo"), "Mars/Base"])
def test_an_interval_refuses_a_zone_other_than_utc(zone):
    cluster = folkmoot.open("memory://")
    assert cluster.schedule("s", every=86400, timezone=UTC).next_due % 86400 == 0
    with pytest.raises(folkmoot.UsageError, match="only to a cron expression"):
        cluster.schedule("s", every=86400, timezone=zone)


def test_cron_knows_time_zones_and_summer_time() -> None:
    cron = Cron("30 2 * * *", "Europe/Berlin")
    assert cron.after(at("2026-01-10 12:00")) == at("2026-01-11 01:30")
    assert cron.last(at("2026-01-11 01:30")) == at("2026-01-11 01:30")
    assert cron.last(at("2026-01-11 01:29")) == at("2026-01-10 01:30")
    skipped = cron.after(at("2026-03-28 12:00"))  # there is no 2:30 on that night
    assert skipped == at("2026-03-29 01:00"), "it runs all the same, at 3:00"
    assert cron.after(skipped) == at("2026-03-30 00:30")


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ({"cron": "* * * * *", "every": 5}, "pass cron or every, not both"),
        ({"cron": "61 * * * *"}, "is not a cron expression"),
        ({"cron": "? * * * *"}, "is not a cron expression"),
        ({"cron": "0 5 * * sat-sun/0"}, "sat-sun/0' is not a cron expression"),
        ({"cron": 60}, "pass every="),
        ({"every": "5m"}, "or a timedelta$"),
        ({"cron": "* * * * *", "timezone": "Mars/Base"}, "is not known here"),
        ({"every": 0}, "a millisecond or more"),
    ],
)
def test_invalid_schedule_options_raise_usage_error(options: dict[str, Any], message: str) -> None:
    with pytest.raises(folkmoot.UsageError, match=message):
        folkmoot.open("memory://").schedule("s", **options)


@pytest.mark.parametrize("term", ["{}", "*/{}", "1-{}", "sat-sun/{}", "1#{}"])
@pytest.mark.parametrize("field", range(6))
def test_a_number_that_is_too_long_for_int_is_refused(field, term):
    fields = ["*"] * 6
    fields[field] = term.format("1" * 5000)
    with pytest.raises(folkmoot.UsageError, match="is not a cron expression"):
        Cron(" ".join(fields))


async def test_a_schedule_that_is_not_told_when_can_only_be_described() -> None:
    async with folkmoot.open("memory://") as cluster:
        schedule = cluster.schedule("s")
        assert (await schedule.describe()).fired == 0
        with pytest.raises(folkmoot.UsageError, match="has no timing"):
            await schedule.run(print)  # type: ignore[arg-type]


@pytest.mark.parametrize("expression", ["30 2 * * *", "*/20 * * * *", "10 2,3 * * *"])
@pytest.mark.parametrize(
    "day", [datetime(2026, 3, 29, tzinfo=UTC), datetime(2026, 10, 25, tzinfo=UTC)]
)
def test_when_clocks_are_changed_the_next_is_ahead_and_the_last_behind(
    expression: str, day: datetime
) -> None:
    """Reproduces a schedule that was begun in the repeated hour, and fired without a pause."""
    cron = Cron(expression, "Europe/Berlin")
    for moment in range(int(day.timestamp()), int(day.timestamp()) + 3 * 3600, 300):
        assert cron.last(moment) <= moment < cron.after(moment)


def test_the_last_is_found_in_the_repeated_hour() -> None:
    second_0210 = datetime(2026, 10, 25, 1, 10, tzinfo=UTC).timestamp()
    assert Cron("30 2 * * *", "Europe/Berlin").last(second_0210) == second_0210 - 40 * 60


def test_the_last_is_found_where_two_hours_are_repeated() -> None:
    second_0110 = datetime(2026, 10, 25, 1, 10, tzinfo=UTC).timestamp()
    assert Cron("30 2 * * *", "Antarctica/Troll").last(second_0110) == second_0110 - 40 * 60


def test_the_last_is_not_ahead_by_a_part_of_a_second() -> None:
    assert Cron("* * * * * *").last(100.5) == 100


def test_macros_and_zone_objects_are_accepted():
    cron = Cron("@daily", ZoneInfo("Asia/Tokyo"))
    assert cron.after(at("2026-03-28 12:00")) == at("2026-03-28 15:00")


@pytest.mark.parametrize(
    ("fields", "days"),
    [
        ("* * Mon-Sun", [1, 2, 3, 4, 5, 6, 7, 8]),
        ("? * sat-sun", [6, 7, 13]),
        ("* * 3,6-0", [3, 6, 7, 10]),
        ("* * Fri-Tue/2", [2, 5, 7, 9]),
        ("* * Sun-Sun", [7, 14]),
        ("9 * ?", [9, 9]),
        ("L * *", [28, 31]),
        ("LW * *", [26, 31]),
        ("* * 5L", [26, 26, 30]),
        ("* * Sun#1", [7, 7, 4]),
    ],
)
@pytest.mark.parametrize("time", ["0 5", "0 0 5"])
def test_day_fields(time, fields, days):
    cron, moment = Cron(f"{time} {fields}"), at("2027-02-01")  # a Monday
    for day in days:
        moment = cron.after(moment)
        assert datetime.fromtimestamp(moment, UTC).day == day


def test_the_search_for_a_time_that_is_always_skipped_ends():
    with pytest.raises(folkmoot.UsageError, match="never due"):
        Cron("*/30 2 * 3 0L", "Europe/Berlin").after(at("2027-01-01"))
