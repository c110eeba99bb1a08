"""Takes one host through one event, while every kind of work is in the middle of a call.

The work is done in three phases: "before", "during" and "after" the event. In the second, each call
pauses until the driver resumes it, so the event never misses the work on a slow machine.
"""

import signal
import time
from collections import Counter
from contextlib import ExitStack, closing, suppress
from http.client import HTTPConnection, HTTPException

import psutil

from folkmoot.cli.local.processes import free_ports
from tests.testbeds.applications.deployment import SESSION_TIMEOUT_S, Service, Store
from tests.testbeds.applications.hosted import CONCURRENCY
from tests.testbeds.applications.hosts import HOSTS, JOBS, PROJECT, USES, WORK
from tests.testbeds.applications.journal import Journal
from tests.testbeds.applications.oracle import Violation

TIMEOUT_S = 45
LINGER_S = 0.7
"""How long a job stays paused in its grace, so that an exit that does not wait gets ahead of it."""


class HostedRun:
    def __init__(self, row, directory, database):
        self._row, self._host = row, HOSTS[row.host]
        self._directory, self._database = directory, database
        self._journal, self._store = Journal(directory), Store(directory, row.store)
        (self._port,) = free_ports(1)
        loses_sessions = row.event == "store_outage" or row.exempt_cells()
        self._service = Service(
            directory,
            "host",
            self._host.command.format(port=self._port),
            DJANGO_SETTINGS_MODULE=f"{PROJECT}.settings",
            DATABASE_PORT=str(database.url.port),
            FOLKMOOT_URL=self._store.url,
            FOLKMOOT_CLIENT_SESSION_TIMEOUT_S=str(SESSION_TIMEOUT_S if loses_sessions else 60),
            HOME=str(directory),  # for gunicorn's control socket
        )
        self._replaced = set()
        """The processes from before a redeploy. Their work does not count as a recovery."""

    def run(self):
        with ExitStack() as stack:
            stack.callback(self._store.kill)
            stack.callback(self._service.kill)
            (self._directory / "release.py").touch()
            self._store.start()
            self._service.start()
            self._wait("the host to start", lambda: len(self._started()) == self._host.processes)

            with self._store.open() as cluster:
                self._complete(cluster, "before")
                self._begin(cluster, "during")
            self._wait("all work to pause", lambda: not self._missing("began", "during"))
            getattr(self, self._row.event)()
            self._wait("the store", self._store.server)  # before the driver could start its server
            with self._store.open() as cluster:
                self._complete(cluster, "after")

            if self._row.event == "redeploy":
                self._check_runs()
            elif len(self._started()) != self._host.processes:
                self._fail("the host has replaced a process")
            if ("with_shutdown(" in self._log()) != self._host.warns:
                self._fail("the warning about with_shutdown() is missing, or is a false alarm")

    def recovered_cells(self):
        """Return the cells whose use succeeded after the event."""
        used = self._events("used", "after")
        return {(self._row.host, one.work, one.use, self._row.event) for one in used}

    def interrupted_cells(self):
        """Return the cells in which a process was replaced before its job had finished."""
        return {
            (self._row.host, job.work, use, self._row.event)
            for job in self._journal.events("began", phase="during")
            if job.work in JOBS and job.pid in self._replaced
            for use in USES
            if not self._journal.events("used", phase="during", pid=job.pid, name=job.name, use=use)
        }

    # Events

    def redeploy(self):
        old = self._started()
        with closing(HTTPConnection("127.0.0.1", self._port)) as connection:
            if self._host.is_web_server:  # a busy server can exit differently from an idle one
                connection.request("GET", "/slow")
                self._wait("a slow request", lambda: self._journal.events("request"))
            getattr(self, self._host.redeploy)()
        # The grace of one kind of job would hide that the other has none, so the order varies.
        for work in JOBS if self._row.store == "tcp" else reversed(JOBS):
            time.sleep(LINGER_S)
            self._resume(work, "campaign", "callback")
            self._wait(f"the {work} to finish", lambda work=work: not self._running(work))
        if self._host.redeploy == "restart":
            self._wait("the host to exit", self._service.has_exited)
            self._service.start()
        busy = {one.pid for one in self._events("began", "during") if one.work in JOBS}
        self._wait("the old workers to exit", lambda: not any(map(_is_alive, busy)))
        self._replaced = old
        self._wait("a new process", lambda: self._started() - old)

    def database_restart(self):
        self._database.stop()
        try:
            self._resume(*WORK)
            self._wait("all work to fail", lambda: not self._missing("failed", "during"))
        finally:
            self._database.start()

    def store_outage(self):
        if self._row.store == "shared":  # its clients would replace a killed server at once
            self._store.server().suspend()
        else:
            self._store.kill()
        self._resume(*WORK)
        time.sleep(SESSION_TIMEOUT_S + 1)
        self._store.kill()
        self._store.start()

    # Ways to redeploy. Each returns once the old processes have begun to shut down.

    def restart(self):
        self._service.process.terminate()
        self._wait("the shutdown", self._is_stopping)

    def hang_up(self):
        self._service.process.send_signal(signal.SIGHUP)
        self._wait("the reload", self._is_stopping)

    def send_requests(self):
        self._wait("the request limit", self._is_stopping, lambda: self._serves(0.5), every_s=0)

    def edit(self):
        def write():  # repeated, because a reloader misses an edit before its first scan
            (self._directory / "release.py").write_text(f"VERSION = {time.monotonic()}\n")

        write()
        self._wait("the reload", self._is_stopping, write, every_s=5)

    # Phases

    def _begin(self, cluster, phase):
        (self._directory / f"phase-{phase}").touch()
        for number in range(CONCURRENCY):
            cluster.queue("jobs", str).put(f"{phase} job-{number}")
        cluster.topic("news", str).publish(phase)

    def _complete(self, cluster, phase):
        def publish():  # a callback that fails is not retried
            if "callback" in self._missing("done", phase) and not self._running("callback", phase):
                cluster.topic("news", str).publish(phase)

        self._begin(cluster, phase)
        self._wait(f"the work {phase} the event", lambda: not self._missing("done", phase), publish)
        self._wait("an empty queue", lambda: self._is_empty(cluster.queue("jobs", str)))
        if self._host.is_web_server:
            self._wait("a view that uses the connection pool", self._serves)

    def _resume(self, *kinds):
        for work in kinds:
            (self._directory / f"resume-{work}").touch()

    # Observations

    def _events(self, kind, phase, **fields):
        events = self._journal.events(kind, phase=phase, **fields)
        return [one for one in events if one.pid not in self._replaced]

    def _missing(self, kind, phase):
        names = {*WORK, *(f"job-{number}" for number in range(CONCURRENCY))} - {"worker"}
        return names - {one.name for one in self._events(kind, phase)}

    def _started(self):
        return {one.pid for one in self._journal.events("started")}

    def _running(self, work, phase="during"):
        """Return the live processes that are in a call of this work."""
        began, ended = (
            Counter(one.pid for one in self._events(kind, phase, work=work))
            for kind in ("began", "ended")
        )
        return set(filter(_is_alive, began - ended))

    def _is_stopping(self):
        stopping = {one.pid for one in self._journal.events("stopping")}
        return all(self._running(work) <= stopping for work in JOBS)

    def _is_empty(self, queue):
        status = queue.status()
        if status.dead:
            self._fail(f"dead letters: {queue.dead()}")
        return not (status.ready or status.running or status.delayed)

    def _serves(self, timeout_s=10):
        connection = HTTPConnection("127.0.0.1", self._port, timeout=timeout_s)
        with suppress(OSError, HTTPException), closing(connection):
            connection.request("GET", "/")
            with connection.getresponse() as response:
                return response.read() == b"ok"
        return False

    def _check_runs(self):
        began = self._journal.events("began", phase="during", work="worker")
        runs = Counter(one.name for one in began)
        if set(runs.values()) != {1 if self._host.has_grace else 2}:
            self._fail(f"wrong number of runs: {dict(runs)}")

    def _wait(self, subject, condition, nudge=lambda: None, every_s=1):
        began = nudged = time.monotonic()
        while not condition():
            if time.monotonic() > began + TIMEOUT_S:
                self._fail(f"waited {TIMEOUT_S} s for {subject}")
            if time.monotonic() > nudged + every_s:
                nudge()
                nudged = time.monotonic()
            time.sleep(0.05)

    def _log(self):
        return (self._directory / "host.log").read_text(errors="replace")

    def _fail(self, problem):
        failed = self._journal.events("failed")
        errors = {(one.phase, one.work, one.use): one.error for one in failed}
        lines = [f"{' '.join(cell)}: {error:.120}" for cell, error in errors.items()]
        raise Violation("\n".join([problem, *lines, f"see {self._directory}", self._log()[-2000:]]))


def _is_alive(pid):
    with suppress(psutil.NoSuchProcess):
        return psutil.Process(pid).status() != psutil.STATUS_ZOMBIE
    return False
