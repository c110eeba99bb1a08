"""The end of a blocking program: its cluster closes or hands over while threads hold grants.

Each thread nests random forms of holding. Each level has its own resources, and nests take the
levels in order, so they cannot deadlock.
"""

import asyncio
import pickle  # noqa: TID251 - what a process pool does
import sys
import threading
import time
import traceback
from contextlib import ExitStack, contextmanager, suppress
from functools import partial

import attrs

import folkmoot
from folkmoot.runtime.stacks import other_stacks

LEVELS = "123"
FORMS = (
    "block",
    "bare",
    "decorator",
    "mutex",
    "acquired_mutex",
    "lease",
    "leased",
    "run",
    "campaign",
    "job",
)
ENDINGS = (
    "close",
    "close_twice",
    "hand_over",
    "fail_to_hand_over",
    "hand_over_impatiently",
    "close_during_hand_over",
)
PROMPT_S = 8.0
"""An ending that takes longer has waited for its time limit of 10 s."""
ENDED = folkmoot.GrantLost, folkmoot.NotHeld, folkmoot.ClosedError, folkmoot.SessionClosed
UNANSWERED = folkmoot.OutcomeUnknown, folkmoot.Unavailable


@attrs.frozen(kw_only=True)
class Plan:
    forms: tuple[str, ...]
    ending: str
    threads: int = 2
    copies: int = 0
    """If not 0, the threads use the first of this many pickled copies, and that copy ends."""
    nests: int = 1
    """The ending begins when this many nests were entered, or one waits for it."""
    waiting_part: float = 1.0
    """The part of the nests that hold until they are told to stop."""

    @classmethod
    def draw(cls, random):
        return cls(
            forms=tuple(random.sample(FORMS, random.choice((2, 3, 5, len(FORMS))))),
            ending=random.choice(("close", "hand_over", *ENDINGS)),
            threads=random.randint(1, 4),
            copies=random.choice((0, 0, 0, 1, 2)),
            nests=random.randint(1, 6),
            waiting_part=random.choice((0, 0.3, 1)),
        )


class Ending:
    def __init__(self, program, plan):
        self.plan, self.rival, self.random = plan, program.rival, program.random
        self.counts, self.demand, self.prefix = program.counts, program.demand, program.prefix
        self.copies = [pickle.loads(pickle.dumps(program.cluster)) for _ in range(plan.copies)]
        self.cluster = self.copies[0] if self.copies else program.cluster
        self.result = self.cluster.value(self.prefix + "result")
        self.is_due, self.has_begun = threading.Event(), threading.Event()
        self.is_over = False
        self.threads, self.leases, self.inside, self.rival_holds = [], [], [], set()
        self.reserved = set()
        """The names that the heir must receive."""

    # critical sections

    def section(self, name, grant, inner, *, is_inherited=True):
        """Run code that every ending has to wait for. `inner` gets the grant that tells it."""
        self.demand(name not in (*self.inside, *self.rival_holds), f"two hold {name}")
        self.inside.append(name)
        self.demand(not self.is_over, f"{name} was entered after the end")
        self.counts["bodies"] += 1
        try:
            inner(grant)
        finally:
            if self.has_begun.is_set():
                self.final_write(name, grant)
            if is_inherited and "handed over" in repr(grant):
                self.reserved.add(name)
            self.inside.remove(name)

    def final_write(self, name, grant):
        time.sleep(self.random.random() * 0.02)
        try:
            try:
                self.result.set(0, fence=grant)
            except folkmoot.GrantLost:  # this tells a thread that had not noticed
                self.result.set(0, fence=grant)
        except folkmoot.FolkmootError as error:
            self.demand(False, f"the final write under {name} raised {error!r} in {_nest()}")
        self.counts["final writes"] += 1

    def work(self, grant):
        self.counts["nests"] += 1
        if self.counts["nests"] >= self.plan.nests:
            self.is_due.set()
        if self.random.random() >= self.plan.waiting_part:
            time.sleep(self.random.random() * 0.002)
            return
        self.is_due.set()
        self.has_begun.wait()
        if grant is not None:
            self.demand(grant.lost.wait(PROMPT_S), f"{grant} was not told in {_nest()}")

    # forms

    def block(self, name, inner):
        with self.cluster.lock(name) as grant:
            self.section(name, grant, inner)

    def bare(self, name, inner):
        grant = self.cluster.lock(name).acquire()
        try:
            inner(None)
        finally:
            grant.release()

    def decorator(self, name, inner):
        self.cluster.exclusive(name)(self.section)(name, None, inner)

    def mutex(self, name, inner):
        with self.cluster.mutex(name) as grant:
            self.section(name, grant, inner)

    def acquired_mutex(self, name, inner):
        mutex = self.cluster.mutex(name, reentrant=self.random.random() < 0.3)
        mutex.acquire()
        try:
            self.section(name, mutex.grant, inner)
        finally:
            mutex.release()

    def new_lease(self):
        lease = self.cluster.lease(60)
        self.leases.append(lease.number)
        return lease

    def lease(self, name, inner):
        with self.new_lease() as lease:
            grant = self.cluster.lock(name).acquire(lease=lease)
            self.section(name, grant.fence, lambda _: inner(lease))

    def leased(self, name, inner):
        with self.cluster.lock(name).hold(lease=self.new_lease()) as grant:
            self.section(name, grant, inner, is_inherited=False)

    def run(self, name, inner):
        election = self.cluster.election(f"{name} election")
        election.run(lambda term: self.section(election.name, term, inner))

    def campaign(self, name, inner):
        election, done = self.cluster.election(f"{name} election"), threading.Event()

        def on_elected(term):
            with self.judged():
                self.section(election.name, term, inner)
            done.set()

        def on_lost(term):
            self.section(election.name, term, lambda _: None)

        with election.campaign(on_elected=on_elected, on_lost=on_lost):
            while not (done.wait(0.02) or self.has_begun.is_set()):
                pass

    def job(self, name, inner):
        queue = self.cluster.queue(f"{name} queue")
        queue.put(0)
        with queue.take() as task:
            self.section(f"{name} job {task.id}", task, inner, is_inherited=False)

    # endings

    def close(self):
        self.cluster.close()
        self.check_awaited("close()")

    def close_twice(self):
        self.start(self.close)
        time.sleep(self.random.random() * 0.005)
        self.close()

    def hand_over(self):
        with self.cluster.hand_over() as offer:
            self.check_awaited("hand_over()")
        names = self.rival.call(lambda: self.rival.cluster.take_over(offer))
        self.demand(self.reserved <= set(names), f"the heir got {names}, not {self.reserved}")
        self.counts["taken over"] += len(self.reserved)

    def fail_to_hand_over(self, **options):
        with suppress(InterruptedError), self.cluster.hand_over(**options):
            self.check_awaited("hand_over()")
            raise InterruptedError

    def hand_over_impatiently(self):
        with suppress(folkmoot.OperationTimeout, *UNANSWERED):
            self.fail_to_hand_over(timeout=0.005)
        self.close()

    def close_during_hand_over(self):
        self.start(lambda: time.sleep(self.random.random() * 0.01) or self.close())
        with suppress(folkmoot.UsageError, *ENDED, *UNANSWERED):
            self.fail_to_hand_over()

    def check_awaited(self, call):
        self.is_over = True
        self.demand(not self.inside, f"{call} did not wait for {self.inside}")

    # the run

    @contextmanager
    def judged(self):
        try:
            yield
        except Exception as error:  # noqa: BLE001 - reported as a problem
            is_excused = self.has_begun.is_set() and isinstance(error, ENDED + UNANSWERED)
            self.demand(
                is_excused, f"{error!r} in {_names(traceback.walk_tb(error.__traceback__))}"
            )

    def start(self, function):
        self.threads.append(threading.Thread(target=self.judged()(function), daemon=True))
        self.threads[-1].start()

    def nest(self, levels, grant=None):
        if levels:
            form = self.random.choice(self.plan.forms)
            self.counts[f"form: {form}"] += 1
            getattr(self, form)(self.prefix + levels[0], partial(self.nest, levels[1:]))
        else:
            self.work(grant)

    def hold_repeatedly(self):
        while not self.is_over:
            self.nest(sorted(self.random.sample(LEVELS, self.random.randint(1, 3))))

    async def compete(self):
        """Wait for every lock and election once. This ends only if nothing stays held."""

        async def hold(name, block):
            async with block:
                self.rival_holds.add(name)
                self.demand(name not in self.inside, f"the rival got {name} during its section")
                await asyncio.sleep(0.001)
                self.rival_holds.remove(name)

        cluster = self.rival.cluster
        async with asyncio.TaskGroup() as tasks:
            for name in (self.prefix + level for level in LEVELS):
                lock, election = cluster.lock(name), cluster.election(f"{name} election")
                tasks.create_task(hold(name, lock.hold(timeout=2 * PROMPT_S)))
                tasks.create_task(hold(election.name, election.lead(timeout=2 * PROMPT_S)))

    def report_delay(self):
        nests = [_nest(stack[-1]) for stack in other_stacks()]
        self.demand(False, f"the ending hangs: {[one for one in nests if 'nest' in one]}")

    def perform(self):
        with ExitStack() as stack:
            for copy in self.copies:
                stack.enter_context(copy)
            for _ in range(self.plan.threads):
                self.start(self.hold_repeatedly)
            self.demand(self.is_due.wait(PROMPT_S), "no thread has got a grant")
            competing = self.rival.start(self.compete)
            time.sleep(self.random.random() * 0.01)
            self.end()
            for number in self.leases:
                self.rival.call(partial(self.rival.cluster.revoke_lease, number))
            try:
                competing.result()
                self.rival.call(self.compete)
            except ExceptionGroup as errors:
                self.demand(False, f"left over: {errors.exceptions}")
            for copy in self.copies[1:]:
                copy.value(self.result.name).set(0)

    def end(self):
        watchdog = threading.Timer(PROMPT_S, self.report_delay)
        watchdog.start()
        self.counts[self.plan.ending] += 1
        self.has_begun.set()
        try:
            getattr(self, self.plan.ending)()
        except folkmoot.FolkmootError as error:
            self.demand(False, f"{self.plan.ending} raised {error!r}")
            self.close()
        for thread in self.threads:
            thread.join(PROMPT_S + 1)
        watchdog.cancel()


def _names(frames):
    return " ".join(frame.f_code.co_name for frame, _ in frames)


def _nest(frame=None):
    """Return the functions that a thread is in, innermost first."""
    return _names(traceback.walk_stack(frame or sys._getframe(1))).split(" hold_repeatedly")[0]
