"""Each kind of background work. The driver steers it through files in the working directory."""

import sys
import time
from pathlib import Path

import release  # noqa: F401 - the driver edits it to trigger a reloader

from folkmoot.integrations.django import cluster
from tests.testbeds.applications.hosted import CONCURRENCY, uses
from tests.testbeds.applications.hosts import USES
from tests.testbeds.applications.journal import record

POLL_S = 0.05


def perform(work, phase, name):
    """Try every use, and then raise the first error, if any."""
    call, errors = {"work": work, "phase": phase, "name": name}, []
    record("began", **call)
    while phase == "during" and not Path(f"resume-{work}").exists():
        if worker.is_closed or schedule.is_closed:
            record("stopping")
        time.sleep(POLL_S)
    for use in USES:
        try:
            getattr(uses, use)()
        except Exception as error:  # noqa: BLE001 - raised below
            errors.append(error)
            record("failed", use=use, error=repr(error), **call)
        else:
            record("used", use=use, **call)
    if not errors:
        record("done", **call)
    record("ended", **call)
    if errors:
        raise errors[0]


def perform_once_per_phase(work):
    """Keep periodic work cheap: it does nothing once it has succeeded in the current phase."""
    phases = [one for one in ("before", "during", "after") if Path(f"phase-{one}").exists()]
    if phases and not (done := Path(f"done-{work}-{phases[-1]}")).exists():
        perform(work, phases[-1], work)
        done.touch()


def lead(term):
    while not term.lost.wait(POLL_S):
        perform_once_per_phase("campaign")


jobs, ticks = cluster().queue("jobs", str, retry_delay=0.2), cluster().schedule("ticks", every=0.3)
worker = jobs.worker(
    lambda job: perform("worker", *job.value.split()), concurrency=CONCURRENCY, grace=25
)
schedule = ticks.worker(lambda firing: perform_once_per_phase("schedule"), grace=25)
campaign = cluster().election("leader").campaign(on_elected=lead)


def subscribe():
    news = cluster().topic("news", str)
    callback = news.on_message(lambda message: perform("callback", message.value, "callback"))
    callback.restart_after_fork(False)  # or each child of a process pool logs a warning
    record("started")


def start():
    """Start all work. A callback that uses the database must not run in a master that forks."""
    uwsgi = sys.modules.get("uwsgi")
    if uwsgi and uwsgi.worker_id() == 0:
        uwsgi.post_fork_hook = subscribe
    elif "--preload" not in sys.argv:  # see gunicorn_config.py
        subscribe()
    for one in worker, schedule, campaign:
        one.start()
