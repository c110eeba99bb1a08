"""The table of hosts, kinds of background work, what that work uses, and events.

Starting a host is the expensive part. So a run takes one host through one event, while the host
carries every kind of work, and each call of that work goes through every use.
"""

from itertools import product
from typing import NamedTuple

PROJECT = "tests.testbeds.applications.hosted"


class Host(NamedTuple):
    command: str
    redeploy: str = "restart"
    """The method of `HostedRun` that makes the host replace its processes."""
    processes: int = 1
    """How many processes start the work, including a reloader's parent."""
    has_grace: bool = True
    """False if a redeploy kills running jobs. Only then may they run twice."""
    warns: bool = False
    """Whether Folkmoot must report that `with_shutdown` is missing."""

    @property
    def is_web_server(self):
        return "{port}" in self.command


_WSGI, _ASGI = f"{PROJECT}.wsgi:application", f"{PROJECT}.asgi:application"
_GUNICORN = "gunicorn --bind 127.0.0.1:{port}"
_PRELOAD = f"--preload --config python:{PROJECT}.gunicorn_config"
_UVICORN_WORKER = "--worker-class uvicorn.workers.UvicornWorker"
_UVICORN = "uvicorn --port {port} --timeout-worker-healthcheck 60"
_UWSGI = "uwsgi --http-socket 127.0.0.1:{port} --master --enable-threads --need-app"
_GRACEFUL = "--hook-master-start 'unix_signal:15 gracefully_kill_them_all'"

HOSTS = {
    "script": Host(f"{PROJECT}.script"),
    "script-no-handler": Host(f"{PROJECT}.script --no-handler", has_grace=False),
    "command": Host("django work"),
    "gunicorn-sync": Host(f"{_GUNICORN} {_WSGI}", "hang_up"),
    "gunicorn-threads": Host(f"{_GUNICORN} --threads 4 {_WSGI}"),
    "gunicorn-uvicorn": Host(f"{_GUNICORN} {_UVICORN_WORKER} {_ASGI}", "hang_up"),
    "gunicorn-preload": Host(f"{_GUNICORN} {_PRELOAD} --workers 2 {_WSGI}", processes=2),
    "gunicorn-max-requests": Host(f"{_GUNICORN} --max-requests 20 {_WSGI}", "send_requests"),
    "uvicorn": Host(f"{_UVICORN} {_ASGI}"),
    "uvicorn-workers": Host(f"{_UVICORN} --workers 2 {_ASGI}", processes=2),
    "uvicorn-unwrapped": Host(
        f"{_UVICORN} {PROJECT}.unwrapped_asgi:application", has_grace=False, warns=True
    ),
    "daphne": Host(f"daphne --bind 127.0.0.1 --port {{port}} {_ASGI}"),
    "uwsgi": Host(f"{_UWSGI} {_GRACEFUL} --module {_WSGI}"),
    # With this option, a worker that is serving a request exits without running any Python code.
    "uwsgi-die-on-term": Host(f"{_UWSGI} --die-on-term --module {_WSGI}", has_grace=False),
    "uwsgi-lazy": Host(f"{_UWSGI} --lazy-apps --threads 2 --module {_WSGI}", "hang_up"),
    "django-reloader": Host("django runserver 127.0.0.1:{port}", "edit"),
    "flask-reloader": Host(
        f"flask --app {PROJECT}.flask_app run --reload --port {{port}}", "edit", processes=2
    ),
    "uvicorn-reloader": Host(f"{_UVICORN} --reload {_ASGI}", "edit"),
}
WORK = ("worker", "schedule", "campaign", "callback")
JOBS = ("worker", "schedule")
"""The kinds of work that have a grace period. The others only have to resume after a redeploy."""
USES = ("orm", "pooled_orm", "async_to_sync", "thread_pool", "process_pool")
EVENTS = ("redeploy", "database_restart", "store_outage")
STORES = ("shared", "tcp")


class Row(NamedTuple):
    host: str
    event: str
    store: str

    def cells(self):
        return {(self.host, work, use, self.event) for work, use in product(WORK, USES)}

    def exempt_cells(self):
        """Return the cells in which a redeploy interrupts a job."""
        if self.event != "redeploy" or HOSTS[self.host].has_grace:
            return set()
        return {(self.host, work, use, self.event) for work, use in product(JOBS, USES)}


ROWS = [
    Row(host, event, STORES[number % len(STORES)])
    for number, (host, event) in enumerate(product(HOSTS, EVENTS))
]
