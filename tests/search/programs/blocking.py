"""Random programs over `folkmoot.sync`, in real time against a real server.

The main thread runs steps. A fault strikes at a random one of the points where Python runs signal
handlers, or by a real signal. Other threads share its cluster, and a rival with its own event loop
competes for its locks. A seed fixes the steps and faults, but not the scheduling of threads.
"""

from __future__ import annotations

import asyncio
import dis
import gc
import inspect
import itertools
import os
import signal
import subprocess
import sys
import tempfile
import threading
import time
import warnings
from collections import Counter, defaultdict
from collections.abc import Callable, Iterator
from concurrent.futures import Future
from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from pathlib import Path
from random import Random
from types import FrameType
from typing import Any

import attrs

import folkmoot
import folkmoot.sync
from folkmoot.primitives.maps import _modify_turns
from folkmoot.sync.runtime import thread
from tests.search.programs import blocking_calls, blocking_endings, blocking_readers
from tests.search.programs.run import Wrong
from tests.support.sync.secure_server import secure_server

WITHIN_S = 20.0
"""A wait that takes longer hangs."""
INTERRUPTS = ("ctrl-c", "time limit", "real signal")
FAULTS = (*INTERRUPTS, "call", "wake", "fork", "disconnect", "expire", "evict")
LINKS = ("shared", "certificate", "token")
"""How clients connect. The last two use TLS."""
LOSSES = (folkmoot.GrantLost, folkmoot.NotHeld, folkmoot.Fenced)
CLOSING_PROGRAM = f"""
import asyncio, sys, time, folkmoot

async def hold():
    async with folkmoot.open(sys.argv[1]) as cluster, cluster.lock(sys.argv[2]):
        loop.stop()
        await asyncio.Event().wait()

loop = asyncio.new_event_loop()
task = loop.create_task(hold())
loop.run_forever()
loop.close()
print("closed", flush=True)
time.sleep({10 * WITHIN_S})
"""


class TimeLimit(Exception):
    """Like Celery's soft time limit: unlike Ctrl-C, `except Exception` catches it."""


@attrs.frozen
class Point:
    number: int
    path: list[int]


def is_signal_point(frame: FrameType, event: str) -> bool:
    """Whether Python can run a signal handler at this profiler event, and lets it raise."""
    code, caller = frame.f_code, frame.f_back
    if code.co_name in ("__del__", "<genexpr>", "remove", "_remove"):
        return False
    if event == "return" and caller is not None:
        return dis.opname[caller.f_code.co_code[caller.f_lasti]] == "CALL_FUNCTION_EX"
    return event in ("call", "c_return")


def at_point(point: int, handler: Callable[[], object], function: Callable[[], object]) -> None:
    """Call `function`, and run `handler` at one of its signal points, if it has that many."""
    points = itertools.count()

    def profile(frame: FrameType, event: str, _: object) -> None:
        if is_signal_point(frame, event) and next(points) == point:
            sys.setprofile(None)
            handler()

    try:
        sys.setprofile(profile)
        function()
    finally:
        sys.setprofile(None)


class Rival:
    """An async client in a thread of its own, which never wakes the loop of `folkmoot.sync`."""

    def __init__(self, url: str, **options: str) -> None:
        self.url, self.options = url, options
        """The other arguments of `open()`: the certificates' directory, and a token."""
        self._loop = asyncio.new_event_loop()
        self._thread = threading.Thread(target=self._loop.run_forever, daemon=True)
        self._thread.start()
        self.cluster = folkmoot.open(url, name="rival", **options)
        self.call(self.cluster.start)

    @property
    def environment(self) -> dict[str, str]:
        """The variables with which another process can connect."""
        names = {"tls": "FOLKMOOT_TLS_DIRECTORY", "token": "FOLKMOOT_TLS_TOKEN"}
        return os.environ | {names[name]: value for name, value in self.options.items()}

    def start(self, function: Callable[[], Any]) -> Future[Any]:
        async def run() -> Any:
            return await function()

        return asyncio.run_coroutine_threadsafe(run(), self._loop)

    def call(self, function: Callable[[], Any]) -> Any:
        return self.start(function).result(WITHIN_S)

    def close(self) -> None:
        self.call(self.cluster.close)
        self._loop.call_soon_threadsafe(self._loop.stop)
        self._thread.join()
        self._loop.close()


@contextmanager
def serving(link: str = "shared") -> Iterator[Rival]:
    """Run a server for any number of programs. `link` is one of `LINKS`."""
    with tempfile.TemporaryDirectory() as folder, ExitStack() as stack:
        url, options = f"shared://{folder}/data", {}
        if link != "shared":
            url, options = stack.enter_context(secure_server(Path(folder), link == "token"))
        rival = Rival(url, **options)
        stack.callback(rival.close)
        yield rival


@attrs.frozen(kw_only=True)
class Plan:
    steps: tuple[str, ...]
    faults: tuple[str, ...]
    fault_part: float = 0.3
    length: int = 60
    threads: int = 0
    """Beside the main thread."""
    has_rival: bool = False
    has_watch: bool = False
    has_closed_loop: bool = False
    """Whether another process gets the lock, closes its event loop, and keeps running."""
    ending: blocking_endings.Plan | None = None
    reading: blocking_readers.Plan | None = None

    def only_reading(self) -> Plan:
        return Plan(steps=(), faults=(), length=0, reading=self.reading)

    def only_ending(self) -> Plan:
        return Plan(steps=(), faults=(), length=0, ending=self.ending)

    @classmethod
    def draw(cls, seed: int) -> Plan:
        random = Random(f"folkmoot blocking programs {seed}")
        faults = {random.choice(INTERRUPTS), *random.sample(FAULTS, random.choice((0, 1, 2, 4)))}
        return cls(
            steps=tuple(random.sample(sorted(STEPS), random.choice((1, 2, 3, 5)))),
            faults=tuple(sorted(faults)),
            fault_part=random.choice((0.1, 0.3, 0.6)),
            threads=random.choice((0, 0, 0, 1, 3)),
            has_rival=random.random() < 0.3,
            has_watch=random.random() < 0.15,
            ending=blocking_endings.Plan.draw(random),
            reading=blocking_readers.Plan.draw(random),
            has_closed_loop=random.random() < 0.1,
        )


class Program(blocking_calls.Calls):
    """One run. Its records only grow, so that an interruption cannot leave them inconsistent."""

    def __init__(self, rival: Rival, cluster: folkmoot.sync.Cluster, seed: int, plan: Plan) -> None:
        self.rival, self.cluster, self.plan, self.random = rival, cluster, plan, Random(seed)
        self.prefix = f"{cluster.session().cluster.client.name}/"
        self.ledger = cluster.counter_map(self.prefix + "ledger")
        self.values = cluster.map(self.prefix + "values")
        self.lock = cluster.lock(self.prefix + "lock")
        self.other_lock = cluster.lock(self.prefix + "other")
        self.mutex = cluster.mutex(self.prefix + "lock")
        self.open_resources()
        self.numbers = itertools.count(1)
        self.modified: set[int] = set()
        self.counts: Counter[str] = Counter()
        self.problems: list[str] = []
        self.acknowledged: list[str] = []
        self.grants: list[Any] = []
        self.evicted: set[int] = set()
        self.oldest: defaultdict[str, int] = defaultdict(int)
        """By key: the oldest value that a read may return."""
        self.dropped: list[BaseException | None] = []
        """Exceptions that were raised in finalizers, where Python discards them."""
        self.is_over = False

    def demand(self, is_so: object, problem: str) -> None:
        if not is_so:
            self.problems.append(problem)

    # steps

    def write(self, **options: Any) -> None:
        key = str(next(self.numbers))
        self.demand(self.ledger.add(key, **options) == 1, f"write {key} was applied twice")
        self.acknowledged.append(key)

    def timed_write(self) -> None:
        with suppress(folkmoot.OperationTimeout, folkmoot.OutcomeUnknown):
            self.write(timeout=self.random.choice((0.0005, 10)))

    def overwrite(self) -> None:
        key, number = threading.current_thread().name, next(self.numbers)
        self.values.set(key, [number, b"x" * self.random.choice((1, 1, 1, 20_000, 100_000))])
        self.oldest[key] = number

    def read(self) -> None:
        key = threading.current_thread().name
        consistency = self.random.choice(("linearizable", "sequential"))
        number, _ = self.values.get(key, (0, b""), consistency=consistency)
        self.demand(number >= self.oldest[key], f"read {number} after {self.oldest[key]}")
        self.oldest[key] = number

    def overwrite_and_read(self) -> None:
        self.overwrite()
        self.read()

    def rejected_write(self) -> None:
        with suppress(folkmoot.ConditionFailed):
            self.values.set("absent", 1, if_version=1)
            self.demand(False, "a condition was ignored")

    def holds(self, grant: Any) -> None:
        for other in self.grants[-8:]:
            is_beside = other.held and grant.held and not {other.token, grant.token} & self.evicted
            self.demand(not is_beside, f"{other!r} and {grant!r} are both held")
            self.demand(other.token != grant.token, f"{grant!r} was granted twice")
        self.grants.append(grant)
        self.counts["bodies"] += 1

    def body(self, grant: folkmoot.sync.Grant) -> None:
        self.holds(grant)
        if self.random.random() < 0.4:
            self.write(fence=grant)

    def with_lock(self) -> None:
        with self.lock as grant:
            self.body(grant)

    def fenced_write(self) -> None:
        """Only for the sweeps, in which `body` never writes."""
        with self.lock as grant:
            self.holds(grant)
            self.write(fence=grant)

    def hold(self) -> None:
        timeout = self.random.choice((None, 0, 0.001, 10))
        with suppress(folkmoot.LockTimeout), self.lock.hold(timeout=timeout, ttl=60) as grant:
            self.body(grant)

    def with_mutex(self) -> None:
        with self.mutex as grant:
            self.body(grant)

    def nested_locks(self) -> None:
        with self.other_lock, self.lock as grant:
            self.body(grant)

    def acquire(self) -> None:
        grant = self.lock.acquire()
        try:
            self.body(grant)
        finally:
            grant.release()

    def new_proxy(self) -> None:
        with self.cluster.lock(self.prefix + "third"):
            self.cluster.counter(self.prefix + "count").add()

    def new_name(self) -> None:
        """A first use of everything. The audit expects the lock to be removed afterwards."""
        key = str(next(self.numbers))
        with self.cluster.lock(f"{self.prefix}fresh/{key}").hold() as grant:
            self.cluster.map(self.prefix + "results").set(key, 53, fence=grant)

    def typed_value(self) -> None:
        """Run codecs in the calling thread, through proxies that have yet to learn the record."""
        name, key = self.prefix + "json", threading.current_thread().name
        for codec in ("json", None):
            point = Point(next(self.numbers), [53])
            self.cluster.map(name, Point, codec=codec).set(key, point)
            found = self.cluster.map(name, codec="json").get(key)
            self.demand(found == attrs.asdict(point), f"read {found} after {point}")
        self.demand(self.cluster.map(name, Point).get(key) == point, f"did not read {point}")

    # faults

    def take_step(self, name: str, fault: str = "", point: int = 0) -> None:
        raised: list[BaseException] = []

        def handler(*_: object) -> None:
            self.counts[fault] += 1
            if fault in INTERRUPTS:
                raised.append(TimeLimit() if fault == "time limit" else KeyboardInterrupt())
                raise raised[0]
            self.strike(fault)

        step, error = partial(getattr(self, name)), None
        getattr(self, f"before_{name}", int)()
        try:
            if fault == "real signal":
                self.with_signal(handler, step)
            elif fault:
                at_point(point, handler, step)
            else:
                step()
        except (Exception, KeyboardInterrupt) as found:  # noqa: BLE001 - judged below
            error = found
        self.counts["steps"] += 1
        self.counts[f"succeeded: {name}"] += error is None
        is_excused = isinstance(error, self.excused())
        if raised and raised[0] not in self.dropped and not is_excused:
            self.demand(error is raised[0], f"{name}: {raised[0]!r} became {error!r}")
        elif error is not None and not is_excused:
            self.demand(False, f"{name}, {fault or 'no fault'}: {error!r}")

    def interrupt_at(self, point: int, function: Callable[[], object]) -> None:
        at_point(point, partial(signal.default_int_handler, signal.SIGINT, None), function)

    def with_signal(self, handler: Callable[..., None], step: Callable[[], object]) -> None:
        timer, before = signal.setitimer(signal.ITIMER_REAL, 0), signal.getsignal(signal.SIGALRM)
        signal.signal(signal.SIGALRM, handler)
        try:
            try:
                signal.setitimer(signal.ITIMER_REAL, self.random.uniform(1e-5, 8e-4))
                step()
            finally:
                signal.signal(signal.SIGALRM, lambda *_: None)
        finally:
            signal.setitimer(signal.ITIMER_REAL, 0)
            time.sleep(0.0002)  # for a signal that is on its way to another thread
            signal.signal(signal.SIGALRM, before)
            signal.setitimer(signal.ITIMER_REAL, *timer)

    def excused(self) -> tuple[type[Exception], ...]:
        steps, faults = set(self.plan.steps), self.plan.faults
        # `locks()` holds one lock while it waits for the other, in either order.
        may_deadlock = "nested_locks" in steps and steps & {"both_locks", "awaited_locks"}
        errors = (folkmoot.Deadlock,) if may_deadlock and self.plan.threads else ()
        if "expire" in faults:
            return *errors, *LOSSES, folkmoot.SessionEnded, folkmoot.OutcomeUnknown
        return (*errors, *LOSSES) if "evict" in faults else errors

    def strike(self, fault: str) -> None:
        """Do what a signal handler may do without raising."""
        client = self.cluster.session().cluster.client

        async def in_loop() -> None:
            if fault == "expire":
                client.core.deadline_passed(client.now())
                client._take_turn()
            elif fault == "disconnect":
                for connection in list(client._connections._by_number.values()):
                    if connection.link is not None:
                        connection.link.abort("a fault")

        async def evict() -> None:
            lock = self.rival.cluster.lock(self.lock.name)
            if holder := (await lock.describe()).holder:
                self.evicted.add(holder.token)
                with suppress(folkmoot.NotHeld):
                    await lock.break_lock(token=holder.token)

        if fault == "call":
            # A transaction's block refuses the handler's write, as it does any other.
            with suppress(*self.excused(), *[folkmoot.UsageError] * bool(client.transactions)):
                self.write()
        elif fault == "evict":
            self.rival.call(evict)
        elif fault == "fork":
            os.waitpid(os.fork() or os._exit(0), 0)
        else:
            thread.run(in_loop, is_interruptible=False)

    # the run

    def work(self, *, is_main: bool) -> None:
        lanes = [one.loan_policy for one in (self.cluster._session, self.mutex._lock._session)]
        for _ in range(self.plan.length if is_main else self.plan.length // 4):
            name, fault = self.random.choice(self.plan.steps), ""
            if is_main and self.random.random() < self.plan.fault_part:
                fault = self.random.choice(self.plan.faults)
            if name == "acquire" and fault in INTERRUPTS:
                fault = "wake"  # no program can guard the line between `acquire()` and `try`
            for loan_policy in filter(None, lanes):
                self.counts["loans"] += loan_policy.loan is not None
                if fault:  # faults would otherwise keep the program off the direct path
                    loan_policy._pause = loan_policy._pause_left = 0
            self.take_step(name, fault, self.random.randrange(self.random.choice((30, 100, 400))))
            if fault or not is_main:
                time.sleep(self.random.random() * 0.001)

    async def compete(self) -> None:
        lock = self.rival.cluster.lock(self.lock.name)
        while not self.is_over:
            with suppress(*self.excused()):
                async with lock as grant:
                    self.holds(grant)
            await asyncio.sleep(self.random.random() * 0.005)

    @contextmanager
    def closed_loop(self) -> Iterator[None]:
        command = [sys.executable, "-c", CLOSING_PROGRAM, self.rival.url, self.lock.name]
        with subprocess.Popen(
            command, stdout=subprocess.PIPE, env=self.rival.environment
        ) as process:
            try:
                yield
                self.demand(process.stdout.readline() == b"closed\n", "no loop was closed")
                with self.lock.hold(timeout=WITHIN_S) as grant:
                    self.holds(grant)
            finally:
                process.kill()

    def run(self) -> None:
        with ExitStack() as stack:
            if self.plan.has_closed_loop:
                stack.enter_context(self.closed_loop())
            watch = stack.enter_context(self.ledger.watch()) if self.plan.has_watch else None
            competing = self.rival.start(self.compete) if self.plan.has_rival else None
            others = [
                threading.Thread(target=partial(self.work, is_main=False), daemon=True)
                for _ in range(self.plan.threads)
            ]
            for other in others:
                other.start()
            try:
                self.work(is_main=True)
            finally:
                self.is_over = True
            for other in others:
                other.join(WITHIN_S)
                self.demand(not other.is_alive(), "a thread hangs")
            if competing is not None:
                competing.result(WITHIN_S)
            if watch is not None and "expire" not in self.plan.faults:
                missing = set(self.acknowledged)
                while missing:
                    missing.discard(getattr(watch.get(timeout=WITHIN_S), "key", ""))
        self.audit()
        if self.plan.reading is not None:
            blocking_readers.Reading(self, self.plan.reading).perform()
        if self.plan.ending is not None:
            blocking_endings.Ending(self, self.plan.ending).perform()

    def audit(self) -> None:
        ledger = dict(
            self.rival.call(lambda: self.rival.cluster.counter_map(self.ledger.name).items())
        )
        self.demand(set(ledger.values()) <= {1}, "a write was applied twice")
        self.demand(set(self.acknowledged) <= set(ledger), "a write was lost")
        ends_at = time.monotonic() + self.rest_s
        while (left := self.left_over()) and time.monotonic() < ends_at:
            time.sleep(0.002)
            if any(isinstance(one, folkmoot.ResourceInfo) for one in left):
                gc.collect()  # the traceback of an interruption refers to the proxy
        self.demand(not left, f"left over: {left}")

    rest_s = WITHIN_S

    def left_over(self) -> list[object]:
        async def holders() -> list[object]:
            names = (self.prefix + name for name in ("lock", "other", "third"))
            found = [await self.rival.cluster.lock(name).describe() for name in names]
            unused = await self.rival.cluster.resources(prefix=self.prefix + "fresh/")
            others = await self.left_over_of_calls()
            return [*(one for one in found if one.holder or one.waiting), *unused, *others]

        async def requests() -> list[object]:
            sessions = self.cluster._session, self.mutex._lock._session
            clients = [one.cluster.client for one in sessions]
            if clients[0].core.targets.dropped:
                clients[0]._take_turn()  # rather than wait for its timer
            tables = [(c.requests.all(), c.requested, c.core.pipeline.in_flight) for c in clients]
            return [one for three in tables for table in three for one in table]

        turns = [*_modify_turns._TURNS.copy()]
        is_locked = self.mutex._gate().lock.locked()
        return [
            *self.rival.call(holders),
            *thread.run(requests),
            *["the mutex"] * is_locked,
            *turns,
        ]


STEPS = (
    "write",
    "timed_write",
    "overwrite",
    "read",
    "overwrite_and_read",
    "rejected_write",
    "with_lock",
    "hold",
    "with_mutex",
    "nested_locks",
    "acquire",
    "new_proxy",
    "new_name",
    "typed_value",
    *blocking_calls.STEPS,
)
_RUNS = itertools.count()


@contextmanager
def program(rival: Rival, seed: int, plan: Plan) -> Iterator[Program]:
    """Return a program with a new session. Raises Wrong at the end if it has found a problem."""
    hook = sys.unraisablehook
    with (
        folkmoot.sync.open(rival.url, name=f"p{next(_RUNS)}", **rival.options) as cluster,
        warnings.catch_warnings(),
    ):
        # An interruption can fall between creating one of these objects and using it.
        warnings.filterwarnings("ignore", ".*was never (entered|awaited)", RuntimeWarning)
        warnings.filterwarnings("ignore", ".*use of fork", DeprecationWarning)
        found = Program(rival, cluster, seed, plan)

        def note(unraisable: Any) -> None:
            # CPython cannot import `warnings` to say "never awaited" while it builds a named tuple.
            is_warning = repr(unraisable.exc_value) == "KeyError('__import__')"
            if not (is_warning and inspect.iscoroutine(unraisable.object)):
                # Tracebacks would keep proxies alive, and the audit would report their resources.
                error = unraisable.exc_value
                error.__traceback__ = error.__context__ = None
                found.dropped.append(error)

        sys.unraisablehook = note
        try:
            yield found
            # An interrupt can leave a coroutine unawaited. Collect it while its warning is ignored.
            gc.collect(2 if any(found.counts[one] for one in INTERRUPTS) else 1)
        finally:
            sys.unraisablehook = hook
    for error in found.dropped:
        found.demand(isinstance(error, KeyboardInterrupt | TimeLimit), f"unraisable: {error!r}")
    if found.problems:
        raise Wrong(f"{found.problems[0]}; {plan}")


def run(rival: Rival, seed: int, plan: Plan | None = None) -> Counter[str]:
    """Run a seed, and return what happened how often. Raises Wrong."""
    with program(rival, seed, plan or Plan.draw(seed)) as found:
        found.run()
    return found.counts
