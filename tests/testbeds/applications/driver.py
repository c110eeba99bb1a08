"""Takes an application through a sequence of faults, while two customers keep sending requests.

The seed fixes the deployment, the faults and their parameters, but not the scheduling of processes.
"""

import http.client
import itertools
import os
import random
import signal
import threading
import time
from collections import Counter
from contextlib import ExitStack, closing, contextmanager, suppress

import attrs
import psutil

from folkmoot.cli.local.processes import free_ports
from tests import ROOT
from tests.support.processes import paused
from tests.testbeds.applications import oracle
from tests.testbeds.applications.deployment import SESSION_TIMEOUT_S, WORKERS, Store, application
from tests.testbeds.applications.journal import Journal
from tests.testbeds.applications.oracle import Violation

WAIT_S = 30
"""The limit for a request, an exit or a recovery. It allows for starting Python on a busy host."""
LEADER_S = SESSION_TIMEOUT_S + 7
"""The limit for an election, once the workers and the server are running."""
LOG_BYTES_PER_FAULT = 100_000
MEMORY_GROWTH_BYTES = 30 << 20

SITES = "flask", "fastapi", "django"
STORES = "tcp", "shared"
GUNICORN_OPTIONS = "", "--preload", "--threads 4", "--preload --threads 4", "-k gevent"
FAULTS = (
    "reload",
    "kill_worker",
    "stop_worker",
    "terminate_worker",
    "restart_service",
    "restart_server",
    "outage",
    "outage_at_start",
    "restore",
)


@attrs.frozen
class Plan:
    site: str
    store: str
    faults: tuple
    options: str = ""
    lifetime: str = "process"
    seed: int = 0
    bug: str = ""

    @classmethod
    def of(cls, seed):
        """Any six consecutive seeds take each site, on each store, through every fault."""
        rng, site, store = random.Random(seed), SITES[seed % 3], STORES[seed % 2]
        options = "" if site == "fastapi" else rng.choice(GUNICORN_OPTIONS)
        lifetime = rng.choice(["heartbeat", "process"]) if store == "shared" else "heartbeat"
        return cls(site, store, tuple(rng.sample(FAULTS, len(FAULTS))), options, lifetime, seed)


class Customers:
    """Sends orders from two threads, and keeps each response."""

    def __init__(self, port):
        self.responses, self.problems = [], []
        self._port, self._orders, self._done = port, itertools.count(1), threading.Event()
        self._threads = [threading.Thread(target=self._shop, daemon=True) for _ in range(2)]
        for thread in self._threads:
            thread.start()

    def close(self):
        self._done.set()
        for thread in self._threads:
            thread.join()

    def _shop(self):
        while not self._done.wait(0.05):
            order = next(self._orders)
            try:
                self._order(order)
            except TimeoutError:
                self.problems.append(f"stuck request: order {order} took more than {WAIT_S} s")
            except (ConnectionError, http.client.HTTPException):
                pass  # the worker was killed, or the web server is restarting

    def _order(self, order):
        with closing(http.client.HTTPConnection("127.0.0.1", self._port, timeout=WAIT_S)) as web:
            web.request("POST", f"/orders/{order}")
            with web.getresponse() as response:
                text = f"{response.status} {response.read().decode()}"
        self.responses.append(text)
        if response.status not in (200, 202, 503):
            self.problems.append(f"order {order} failed: {text}")


class Run:
    """One application's life. It has a method for each name in `FAULTS`."""

    def __init__(self, plan, directory):
        self.plan, self.directory, self.rng = plan, directory, random.Random(plan.seed)
        self.journal, self.store = Journal(directory), Store(directory, plan.store)
        (self.port,) = free_ports(1)
        self.services = application(directory, plan, self.store.url, self.port)
        self.web = self.services[0]
        self.steps = ["start"]
        self.counts, self.peaks = Counter(), Counter()
        self._rollbacks, self._first_memory, self._earlier_log_bytes = [], {}, 0

    def run(self):
        """Carry out the plan. Raises Violation."""
        with ExitStack() as stack:
            self.customers = stack.enter_context(closing(Customers(self.port)))
            for part in self.store, *self.services:
                stack.callback(part.kill)
                part.start()
            self._await_recovery()
            for fault in self.plan.faults:
                self.steps.append(fault)
                self._pause(0.3)
                getattr(self, fault)()
                self._await_recovery()
            self.steps.append("exit")
            self.customers.close()
            self._terminate(self.services)
            self._check_journal()
            self._check_tracebacks()

    # Faults

    def reload(self):
        old = self.web.workers()
        self.web.process.send_signal(signal.SIGHUP)
        self._await("the old workers exit", lambda: not old & self.web.workers())

    def kill_worker(self):
        self._end_worker(signal.SIGKILL)

    def terminate_worker(self):
        self._end_worker(signal.SIGTERM)

    def stop_worker(self):
        pool = self.rng.choice([one for one in self.services if one.name != "beat"])
        with paused(pid := self._holder(pool)):
            if self.plan.lifetime == "heartbeat" or self.plan.store != "shared":
                others, began = self.web.workers() - {pid}, time.monotonic()
                self._await_leader(others)
                self._await("a sale elsewhere", lambda: self.journal.events("sold", began))
            else:  # it keeps its grants
                self._pause(2 * SESSION_TIMEOUT_S)

    def restart_service(self):
        service = self.rng.choice(self.services)
        self._terminate_or_kill([service])
        service.start()

    def restart_server(self):
        self._end_server()
        self.store.start()

    def outage(self):
        with self._unavailable():
            self._await_responses("503 ", 1)
            self._pause(SESSION_TIMEOUT_S)

    def outage_at_start(self):
        with self._unavailable():
            self._terminate_or_kill(self.services)
            for service in self.services:
                service.start()
            self._await("the application waits for the server", self._new_warning())
            self._pause(2)

    def restore(self):
        began = time.monotonic()
        self.store.back_up()
        if self.plan.store == "shared":  # its users must close it first
            self._terminate(self.services)
            self._await("the background server exits", lambda: not self.store.server())
            self.store.restore()
        else:
            self._end_server()
            self.store.restore()
            self.store.start()
            self._await_responses("a different cluster", 20)
            if self.plan.site == "django":
                self._await_end_of_beat()
            self._terminate(self.services)
        self._rollbacks.append((began, time.monotonic()))
        for service in self.services:
            service.start()

    def _holder(self, service):
        """Return the worker that is running the job, or one that has just got the lock."""
        began, workers = time.monotonic(), service.workers()
        kind = self.rng.choice(["worked", "granted"]) if service is self.web else "granted"
        return min(self._await("a holder", lambda: self._pids(kind, began) & workers))

    def _end_worker(self, number):
        os.kill(pid := self._holder(self.web), number)
        self._await("the worker exits", lambda: pid not in self.web.workers())

    def _end_server(self):
        server = self.store.server()
        server.send_signal(self.rng.choice([signal.SIGTERM, signal.SIGKILL]))
        self._await("the server exits", lambda: self.store.server() != server)

    @contextmanager
    def _unavailable(self):
        if self.plan.store == "tcp" and self.rng.random() < 0.5:
            self._end_server()
            yield
            self.store.start()
        else:
            with paused(self.store.server().pid):
                yield

    def _terminate(self, services):
        for service in services:
            service.process.terminate()
        for service in services:
            self._await(f"{service.name} exits after SIGTERM", service.has_exited)

    def _terminate_or_kill(self, services):
        if self.rng.random() < 0.5:
            self._terminate(services)
        for service in services:
            service.kill()

    # Checks

    def _await_recovery(self):
        """Wait for a sale, for each worker's callback and view, and for a leader."""
        began, price = time.monotonic(), len(self.steps)
        # First, because the driver's own client would start a server for a shared directory.
        self._await_responses("200 ", 1)
        with self.store.open() as cluster:
            cluster.map("settings").set("price", price)
        self._await(
            "every worker receives a message and sees the new price",
            lambda: len(self._pids("viewed", began, price=price) & self.web.workers()) == WORKERS,
        )
        self._await_leader(self.web.workers())
        if self.plan.site == "django":
            self._await(
                "Celery sends and runs a scheduled task, and completes a sale",
                lambda: len({one.name for one in self.journal.events("task", began)}) == 3,
            )
        self._note_peak("longest recovery, s", time.monotonic() - began)
        self._check_tracebacks()
        self._earlier_log_bytes = self._log_bytes()
        for service in self.services:
            if service.has_exited():
                raise Violation(f"{service.name} has exited")
            for process in map(psutil.Process, {service.process.pid, *service.workers()}):
                self._first_memory.setdefault(process, process.memory_info().rss)

    def _await_leader(self, candidates):
        began = time.monotonic()
        self._await("a worker leads", lambda: self._pids("worked", began) & candidates, LEADER_S)

    def _await_end_of_beat(self):
        """Beat raises OtherCluster to its supervisor. That is the only expected traceback."""
        self._await("beat exits", self.services[-1].has_exited)
        log = (self.directory / "beat.log").rename(self.directory / "beat.log.ended")
        if "folkmoot.OtherCluster" not in log.read_text():
            raise Violation("beat exited without reporting OtherCluster")

    def _await_responses(self, text, count):
        responses, first = self.customers.responses, len(self.customers.responses)
        self._await(
            f"{count} responses contain {text!r}",
            lambda: sum(text in one for one in responses[first:]) >= count,
        )

    def _new_warning(self):
        """Return a condition that holds once the web server's log mentions the store again."""
        log, address = self.directory / "web.log", self.store.url.partition("://")[2].encode()
        offset = log.stat().st_size
        return lambda: address in log.read_bytes()[offset:]

    def _await(self, what, condition, limit_s=WAIT_S):
        deadline = time.monotonic() + limit_s
        while True:
            self._check_bounds()
            if result := condition():
                return result
            if time.monotonic() > deadline:
                last = self.customers.responses[-1:]
                raise Violation(f"not within {limit_s} s: {what}; the last response was {last}")
            time.sleep(0.04)

    def _pause(self, longest_s):
        end = time.monotonic() + self.rng.uniform(0, longest_s)
        self._await("the pause ends", lambda: time.monotonic() > end)

    def _check_bounds(self):
        if self.customers.problems:
            raise Violation(self.customers.problems[0])
        logged = self._log_bytes() - self._earlier_log_bytes
        self._note_peak("most logged for one fault, kB", logged / 1000)
        if logged > LOG_BYTES_PER_FAULT:
            raise Violation(f"unbounded log: {logged:,} bytes for one fault")
        for process, first in self._first_memory.items():
            with suppress(psutil.NoSuchProcess):
                growth = process.memory_info().rss - first if process.is_running() else 0
                self._note_peak("largest growth of a process, MiB", growth / (1 << 20))
                if growth > MEMORY_GROWTH_BYTES:
                    raise Violation(f"unbounded memory: {process} grew by {growth:,} bytes")

    def _check_journal(self):
        with self.store.open() as cluster:
            invoices = dict(cluster.map("invoices").items())
        events, counts = self.journal.events, self.counts
        counts["faults"], counts["requests"] = len(self.plan.faults), len(self.customers.responses)
        counts["fences checked"] = oracle.check_fences(events("granted"), events("valid"))
        counts["writes checked"] = oracle.check_writes(events("sold"), invoices, self._rollbacks)
        counts["writes exempt, after a backup"] = len(events("sold")) - counts["writes checked"]
        counts["messages checked"] = oracle.check_messages(events("published"), events("received"))

    def _check_tracebacks(self):
        for log in self._logs():
            if f'File "{ROOT}/folkmoot/' in log.read_text(errors="replace"):
                raise Violation(f"{log.name} has a traceback through Folkmoot")

    def _pids(self, kind, after, **fields):
        return {one.pid for one in self.journal.events(kind, after, **fields)}

    def _logs(self):
        return [*self.directory.glob("*.log"), *self.directory.glob("data/.shared/*.log")]

    def _log_bytes(self):
        return sum(one.stat().st_size for one in self._logs())

    def _note_peak(self, label, value):
        self.peaks[label] = max(self.peaks[label], value)
