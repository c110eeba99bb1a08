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
