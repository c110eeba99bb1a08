"""Celery's beat, by a clock of the test's."""

from datetime import UTC, datetime, timedelta
from functools import partial
from pathlib import Path
from typing import Any

import celery
from celery.schedules import schedule

from folkmoot.integrations.celery import Scheduler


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
