"""A beat that is often replaced sends the same tasks as Celery's own, which never restarts."""

import tempfile
from datetime import timedelta

import time_machine
from celery import Celery, beat
from celery.schedules import crontab, schedule

from folkmoot.integrations.celery import Scheduler
from tests.search.schedulers.clocks import zone_and_start

TASKS = 3


def generate(random):
    def timing():
        every = {"run_every": random.choice([300, 3600, 5400]), "relative": random.random() < 0.3}
        minute, hour = random.choice(["0", "30", "*/20"]), random.choice(["*", "2", "1-3", "*/3"])
        return random.choice([every, {"minute": minute, "hour": hour}])

    zone, start = zone_and_start(random)
    settings = {"timezone": zone, "enable_utc": random.random() < 0.7}
    steps = [(random.choice([7, 61, 601, 601, 1801]), random.random() < 0.12) for _ in range(35)]
    return {
        "start": start,
        "settings": settings,
        "timings": [timing() for _ in range(TASKS)],
    }, steps


def create(base, setup, url, sent):
    class Recording(base):
        producer = None

        def apply_entry(self, entry, producer=None):
            sent.append(entry.name)

        def is_due(self, entry):
            # Once a crontab has run in a repeated hour, Celery finds it due at every tick. Two
            # sends show that, and more would starve the other tasks in an arbitrary order.
            return (False, 1) if sent.count(entry.name) == 2 else super().is_due(entry)

    app = Celery("shop", broker="memory://", set_as_current=False)
    entries = {
        f"task {number}": {
            "task": "task",
            "schedule": (crontab if "hour" in one else schedule)(**one),
        }
        for number, one in enumerate(setup["timings"])
    }
    app.conf.update(setup["settings"], folkmoot_url=url, beat_schedule=entries, result_expires=None)
    return Recording(app)


def run(setup, steps, counts):
    now, found, wanted = setup["start"] + timedelta(seconds=0.25), [], []
    with tempfile.TemporaryDirectory() as url, time_machine.travel(now, tick=False) as clock:
        plain = create(beat.Scheduler, setup, url, wanted)
        elected = create(Scheduler, setup, url, found)
        try:
            for seconds, is_replaced in [(0, False), *steps]:
                clock.move_to(now := now + timedelta(seconds=seconds))
                if is_replaced:
                    elected.close()
                    elected = create(Scheduler, setup, url, found)
                for scheduler in elected, plain:
                    send_due_tasks(scheduler)
                problem = f"other tasks were sent\n{found} instead of {wanted} at {now}"
                assert sorted(found) == sorted(wanted), problem
                counts.update({"tasks sent": len(found), "failovers": int(is_replaced)})
                counts["repeated by Celery too"] += len(wanted) - len(set(wanted))
                found.clear()
                wanted.clear()
        finally:
            elected.close()


def send_due_tasks(scheduler):
    scheduler._heap = None  # its order is stale after a jump of the clock
    for _ in range(3 * TASKS):
        scheduler.tick()
