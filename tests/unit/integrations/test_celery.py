"""Celery's beat, by a clock of the test's."""

from datetime import UTC, datetime, timedelta
from functools import partial
from pathlib import Path
from typing import Any

import celery
import django.conf
import pytest
from celery.schedules import crontab, schedule

from folkmoot.integrations.celery import Scheduler


@pytest.mark.heavy
def test_an_interval_is_counted_across_restarts(tmp_path: Path) -> None:
    """Reproduces a weekly task that was never sent, as beat was deployed more often."""
    sent = []
    for day in (1, 5, 9, 13):
        clock = partial(datetime, 2030, 1, day, tzinfo=UTC)
        app = celery.Celery("shop", broker="memory://", set_as_current=False)
        weekly = schedule(timedelta(days=7), nowfun=clock)
        app.conf.folkmoot_url = str(tmp_path)
        app.conf.result_expires = None
        app.conf.beat_schedule = {"report": {"task": "report", "schedule": weekly}}
        beat: Any = Scheduler(app)
        beat.apply_entry = lambda entry, producer, day=day: sent.append(day)
        try:
            beat.tick()
        finally:
            beat.close()
    assert sent == [9]


def test_a_beat_of_the_deployment_before_does_not_have_a_task_sent_twice(tmp_path: Path) -> None:
    """Reproduces that; and a beat that sent nothing, as a task's name was too long for a key."""
    name, now, sent = "long " * 1000, [datetime(2030, 1, 1, tzinfo=UTC)], []

    def beat_with(*names: str) -> Any:
        app = celery.Celery("shop", broker="memory://", set_as_current=False)
        daily = {"task": "report", "schedule": schedule(timedelta(days=1), nowfun=lambda: now[0])}
        app.conf.folkmoot_url = str(tmp_path)
        app.conf.result_expires = None
        app.conf.beat_schedule = dict.fromkeys(names, daily)
        beat: Any = Scheduler(app)
        beat.apply_entry = lambda entry, producer: sent.append(entry.name)
        return beat

    beats = beat_with(name), beat_with(), beat_with(name)
    now[0] += timedelta(days=1, seconds=1)
    kept = []
    for beat in beats:
        try:
            beat.tick()
            kept += [beat._runs.entry(key).ttl is None for key, _ in beat._runs.items()]
        finally:
            beat.close()
    assert (sent, kept) == ([name], [True, False, True])


def test_a_restart_does_not_renew_the_record_of_a_removed_task(tmp_path):
    app = celery.Celery("shop", broker="memory://", set_as_current=False)
    app.conf.update(folkmoot_url=str(tmp_path), result_expires=None)
    beat = Scheduler(app)
    try:
        beat._runs.set("removed yesterday", 1.0, ttl=600)
        beat._runs.set("removed now", 1.0)
        beat.tick()
        assert beat._runs.entry("removed yesterday").ttl <= 600
        assert beat._runs.entry("removed now").ttl == pytest.approx(24 * 3600, abs=600)
    finally:
        beat.close()


@pytest.mark.parametrize("first", ["celery", "environment", "django"])
def test_url_precedence(first, monkeypatch, tmp_path):
    values = {"FOLKMOOT_URL": str(tmp_path / "from-django")}
    if first != "django":
        monkeypatch.setenv("FOLKMOOT_URL", str(tmp_path / "from-environment"))
    if first == "celery":
        values["CELERY_FOLKMOOT_URL"] = str(tmp_path / "from-celery")
    settings = django.conf.LazySettings()
    settings.configure(**values)
    monkeypatch.setattr(django.conf, "settings", settings)
    app = celery.Celery("shop", broker="memory://", set_as_current=False)
    app.config_from_object("django.conf:settings", namespace="CELERY")
    beat = Scheduler(app)
    assert f"from-{first}" in repr(beat._cluster)
    beat.close()


@pytest.mark.parametrize("name", ["bill", "celery.backend_cleanup"])
def test_backend_cleanup_is_scheduled_unless_overridden(name):
    app = celery.Celery("shop", broker="memory://", set_as_current=False)
    app.conf.update(folkmoot_url="memory://", beat_schedule={name: {"task": "own", "schedule": 60}})
    beat = Scheduler(app)
    beat.close()
    assert set(beat.schedule) == {name, "celery.backend_cleanup"}
    assert beat.schedule[name].task == "own"


@pytest.mark.heavy
@pytest.mark.parametrize(
    ("hour", "zones", "expected"),
    [
        ("9", ["Europe/Berlin", "America/New_York"], [(1, 8), (2, 14)]),
        ("9", ["America/New_York", "Europe/Berlin"], [(1, 14), (2, 8)]),
        ("9", ["Europe/Berlin", "Europe/Berlin"], [(1, 8), (2, 8)]),
        ("*", ["Europe/Berlin", "America/New_York"], [(1, 8), (1, 9), (1, 14), (1, 15)]),
    ],
)
def test_a_change_of_time_zone_repeats_no_run(hour, zones, expected, tmp_path, caplog):
    sent = []
    for day, utc_hour in (1, 7), (1, 8), (1, 9), (1, 14), (1, 15), (2, 8), (2, 14):
        clock = partial(datetime, 2030, 1, day, utc_hour, 0, 1, tzinfo=UTC)
        app = celery.Celery("shop", broker="memory://", set_as_current=False)
        app.conf.update(folkmoot_url=str(tmp_path), result_expires=None, timezone=zones[bool(sent)])
        times = crontab(0, hour, nowfun=lambda app=app, now=clock: now().astimezone(app.timezone))
        app.conf.beat_schedule = {"bill": {"task": "bill", "schedule": times}}
        beat = Scheduler(app)
        beat.apply_entry = lambda entry, producer, at=(day, utc_hour): sent.append(at)
        try:
            beat.tick()
        finally:
            beat.close()
    assert sent[:4] == expected
    assert "in the future" not in caplog.text
