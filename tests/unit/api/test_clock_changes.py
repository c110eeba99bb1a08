"""Cron times around the clock changes of every IANA zone, against a minute-by-minute oracle."""

from bisect import bisect_right
from datetime import UTC, datetime, timedelta
from zoneinfo import ZoneInfo, available_timezones

import pytest

from folkmoot.api.occurrences import Cron
from tests.support.sampling import scaled

DAY_S = 86400
MINUTE = timedelta(minutes=1)
EXPRESSIONS = {  # whether the time is fixed, the seconds, and the matching minutes
    "30 2 * * *": (True, [0], lambda t: (t.hour, t.minute) == (2, 30)),
    "0 30 2 * * *": (True, [0], lambda t: (t.hour, t.minute) == (2, 30)),
    "0 0 0 * * *": (True, [0], lambda t: (t.hour, t.minute) == (0, 0)),
    "*/30 0,50 0-3,23 * * *": (
        True,
        [0, 30],
        lambda t: t.hour in (0, 1, 2, 3, 23) and t.minute in (0, 50),
    ),
    "0 */2 * * *": (False, [0], lambda t: t.hour % 2 == 0 and t.minute == 0),
    "59 15 * * * *": (False, [59], lambda t: t.minute == 15),
    "*/20 0,2 * * *": (False, [0], lambda t: t.hour in (0, 2) and t.minute % 20 == 0),
}


def clock(zone, moment):
    return datetime.fromtimestamp(moment, zone).replace(tzinfo=None)


def changes(zone, year):
    """Yield the timestamp of each change, and the clock's reading before and after it."""
    start = int(datetime(year, 1, 1, tzinfo=UTC).timestamp())
    for day in range(start, start + 365 * DAY_S, DAY_S):
        if clock(zone, day + DAY_S) - clock(zone, day) != timedelta(days=1):
            for moment in range(day + 900, day + DAY_S + 1, 900):
                before, after = clock(zone, moment - 60), clock(zone, moment)
                if after - before != MINUTE:
                    yield moment, before.time(), after.time()


def oracle(readings, is_fixed, seconds, matches):
    """Watch the clock. A fixed time is due when the clock first reaches or passes it."""
    reached = readings[0][1]
    for moment, reading in readings:
        passed = []
        while reached < reading:
            reached += MINUTE
            passed.append(reached)
        if any(map(matches, passed if is_fixed else [reading])):
            yield from (moment + second for second in seconds)


def check(zone, change):
    readings = [(at, clock(zone, at)) for at in range(change - 3 * DAY_S, change + 3 * DAY_S, 60)]
    for expression, meaning in EXPRESSIONS.items():
        cron, due = Cron(expression, zone), list(oracle(readings, *meaning))
        near = [at + step for at in due if abs(at - change) <= 7200 for step in (-0.5, 0, 1)]
        for moment in [*near, *range(change - 10800, change + 10800, 900)]:
            index = bisect_right(due, moment)
            found = [cron.last(moment), cron.after(moment)]
            assert found == due[index - 1 : index + 1], (zone, expression, moment)


@pytest.mark.heavy
@pytest.mark.parametrize(
    ("name", "year"),
    [
        ("Europe/Berlin", 2025),
        ("Pacific/Chatham", 2025),  # changes at 2:45
        ("Australia/Lord_Howe", 2025),  # by half an hour
        pytest.param("Pacific/Apia", 2011, marks=pytest.mark.slow),  # skipped a day
    ],
)
def test_notable_zones(name, year):
    found = list(changes(ZoneInfo(name), year))
    assert len(found) >= 2
    for change, *_ in found:
        check(ZoneInfo(name), change)


@pytest.mark.slow
def test_every_zone():
    alike = {}
    for zone in map(ZoneInfo, sorted(available_timezones())):
        for change, *readings in changes(zone, 2027):
            alike.setdefault(tuple(readings), {})[change] = zone  # one of each identical change
    assert len(alike) > 10
    for group in alike.values():
        for change, zone in list(group.items())[: scaled(1, len(group))]:
            check(zone, change)
