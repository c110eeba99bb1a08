"""One run: rounds of steps and mishaps, each followed by rest, in which nothing may be left over.

A mishap strikes where a step waits: just after it has begun to, or when what it waits for has come
and the task has not run yet. A clock would almost never hit that second moment.
"""

from __future__ import annotations

import asyncio
import itertools
import logging
import traceback
import types
import warnings
from collections.abc import Callable, Coroutine, Generator, Iterator
from contextlib import contextmanager, suppress
from typing import Any

import anyio

import folkmoot
from folkmoot.core.protocol.client_frames import commands_header
from folkmoot.core.state.applying import outbox
from folkmoot.testing import Simulation, simulate
from tests.search.programs.applied import check_applied, recording
from tests.search.programs.plan import CANCELLATIONS, ENDS, OUTAGES, ROOMY, SESSION_S, Plan
from tests.search.programs.steps import USES, Failed, Function, audit_once
from tests.search.programs.world import LOSSES, Turn, User, World
from tests.support.low_bounds import LIMITS, PORTIONS, lowered
from tests.support.refusals import refusing

STEPS = 4
"""Each task does so many in a round."""
ROUND_S = 120.0
"""A round that takes longer hangs."""
REST_S = 15.0
LATE_S = 1.0 + SESSION_S
"""An error for a timeout may come so much later: the cluster is asked what has counted."""
ENDING_S = 5.0
"""A close or hand-over that takes longer has waited for its time limit."""
EARLY_S = 0.002
"""Clocks count milliseconds."""
HEAVY_MAX = 2
"""Outages and ends in one round."""


class Wrong(AssertionError):
    """A run has shown a problem."""


def run(seed: int, plan: Plan) -> World:
    """Run a seed. Raises Wrong, with the story in a note."""

    world: World

    async def main(simulation: Simulation) -> World:
        nonlocal world
        world = World(simulation, plan)
        world.tell(f"{plan}, low bounds: {bounds}")
        program = Run(world)
        with _complaints(world), recording(program.commands):
            await program.run()
        if world.problems:
            raise Wrong(world.problems[0])
        return world

    portions = dict(PORTIONS) if plan.low_bounds else {}
    if "nested_locks" in plan.steps:  # their deadlocks are found only within WALKED_MAX waiters
        portions.pop("primitives.base.grant_queue", None)
    tables = portions, LIMITS if plan.low_limits else {}
    with lowered(seed, *tables) as bounds, refusing(lambda frame: _is_refused(world, frame)):
        return simulate(main, seed=seed)


def _is_refused(world: World, frame: bytes) -> bool:
    """Draw whether a server is too busy for these commands. Those who check are spared."""
    part = world.plan.refused_part
    sessions = (user.cluster.client.session_id for user in world.users)
    if part and commands_header(frame)[0] in sessions and world.random.random() < part:
        world.counts["refused"] += 1
        return True
    return False


@contextmanager
def _complaints(world: World) -> Iterator[None]:
    """Take logged errors and Python's warnings for problems."""

    class Handler(logging.Handler):
        def emit(self, record: logging.LogRecord) -> None:
            world.demand(record.levelno < logging.ERROR, f"logged: {record.getMessage()}")

    handler = Handler()
    logging.root.addHandler(handler)
    try:
        with warnings.catch_warnings(record=True, action="always") as warned:
            yield
    finally:
        logging.root.removeHandler(handler)
    world.demand(not warned, f"warned: {[str(one.message) for one in warned]}")


@types.coroutine
def striking(
    step: Coroutine[Any, Any, None], at: int, is_late: bool, strike: Callable[[], None]
) -> Generator[Any, None, None]:
    """Run a coroutine, and call `strike` where it waits for the `at`-th time."""
    thrown = None
    for count in itertools.count():
        try:
            awaited = step.send(None) if thrown is None else step.throw(thrown)
        except StopIteration:
            return
        if count == at and is_late and awaited is not None:
            awaited.add_done_callback(lambda _: strike())  # so it is called before the task
        elif count == at:
            asyncio.get_running_loop().call_soon(strike)
        try:
            thrown = yield awaited
        except BaseException as error:  # noqa: BLE001 - it is for the step
            thrown = error


class Run:
    def __init__(self, world: World) -> None:
        self.world, self.plan, self.random = world, world.plan, world.random
        self.simulation = world.simulation
        self.operator: User
        self._tasks: dict[asyncio.Task[None], User] = {}
        self._companions: dict[asyncio.Task[None], User] = {}
        self.commands: dict[asyncio.Task[None], list[Any]] = {}
        """The commands of each running step."""
        self._heavy_left = 0
        self._calm_at = 0.0

    async def run(self) -> None:
        world = self.world
        self.operator = world.operator = await self._start(ROOMY)
        world.follow_up = lambda function: self._spawn(self.operator, function())
        world.users = [await self._start(self.plan.outbox_max) for _ in range(self.plan.processes)]
        for world.round in range(self.plan.rounds):
            await self._round()
            if world.problems:
                return
        for audit in dict.fromkeys(USES[name].audit for name in self.plan.steps):
            if audit is not None:
                await audit(Turn(world, await self._inspector()))
        await audit_once(Turn(world, self.operator))

    async def _inspector(self) -> User:
        """Return who makes a check. Under low limits, the operator may have too much open."""
        return await self._start(ROOMY) if self.plan.low_limits else self.operator

    async def _start(self, outbox_max: int) -> User:
        started: asyncio.Future[User] = asyncio.get_running_loop().create_future()

        async def live() -> None:
            config = folkmoot.ClientConfig(session_timeout_s=SESSION_S, outbox_max=outbox_max)
            async with folkmoot.open(config=config, name=process.name) as cluster:
                await cluster.wait_ready()
                started.set_result(User(process, cluster))
                await anyio.sleep_forever()

        process = self.simulation.start(live, name=f"p{len(self.simulation.processes)}")
        return await started

    def _spawn(self, user: User, coroutine: Coroutine[Any, Any, None]) -> None:
        """Run it in a process; the round waits for it."""
        self._tasks[asyncio.create_task(coroutine, context=user.context.copy())] = user

    async def _round(self) -> None:
        world = self.world
        world.resting, self._heavy_left = asyncio.Event(), HEAVY_MAX
        for user in world.users:
            self._begin_work(user)
        await self._wait_for(self._tasks)
        await asyncio.sleep(max(self._calm_at - self.simulation.time, 0))
        world.resting.set()
        await self._wait_for(self._companions)
        await self._wait_for(self._tasks)
        if not world.problems:
            await self._rest()

    def _begin_work(self, user: User) -> None:
        uses = [USES[name] for name in self.plan.steps]

        async def work() -> None:
            for _ in range(STEPS):
                await asyncio.sleep(self.random.random() * 0.004)
                if not user.is_ending:
                    await self._take_turn(user, self.random.choice(uses).step, may_strike=True)

        for _ in range(self.plan.tasks):
            self._spawn(user, work())
        for companion in (use.companion for use in uses if use.companion):
            turn = self._take_turn(user, companion, may_strike=False)
            self._companions[asyncio.create_task(turn, context=user.context.copy())] = user

    async def _wait_for(self, tasks: dict[asyncio.Task[None], User]) -> None:
        ends_at = self.simulation.time + ROUND_S
        while left := [
            one for one, user in tasks.items() if not (one.done() or user.process.is_killed)
        ]:
            if self.simulation.time > ends_at:
                hanging = [_where(one) for one in asyncio.all_tasks() if "step" in one.get_name()]
                self.world.demand(False, f"steps hang: {sorted(hanging)}")
                return
            await asyncio.wait(left, timeout=1)
        for task in [one for one in tasks if one.done()]:
            del tasks[task]
            if error := task.exception():
                self.world.demand(False, f"a mishap has raised {error!r} at {_raised_at(error)}")

    # steps

    async def _take_turn(self, user: User, function: Function, *, may_strike: bool) -> None:
        """Run one step in a task of its own, and judge how it ends."""
        world, turn, scope = self.world, Turn(self.world, user), anyio.CancelScope()
        name = f"step {world.number()} of {user.process.name}, {_name_of(function)}"
        is_struck = may_strike and self.random.random() < self.plan.mishap_part
        mishap = self.random.choice(self.plan.mishaps) if is_struck and self.plan.mishaps else ""
        at = self.random.choice((0, 0, 1, 1, 2, 3, 4, 6)) if mishap else -1

        def strike() -> None:
            if not (task.done() or user.process.is_killed) and self._may_strike(mishap, turn):
                world.tell(f"{name}: {mishap}")
                world.counts[mishap] += 1
                self._strike(mishap, turn, task, scope)

        async def step() -> None:
            world.tell(f"{name} begins")
            with scope:
                await striking(function(turn), at, self.random.random() < 0.5, strike)  # type: ignore[arg-type]

        task = asyncio.create_task(step(), name=name)
        self.commands[task] = []
        await asyncio.wait([task])
        error = None if task.cancelled() else task.exception()
        check_applied(world, name, error, self.commands.pop(task))
        world.tell(f"{name} ends: {'cancelled' if task.cancelled() else repr(error)}")
        world.counts["steps"] += 1
        if task.cancelled():
            world.demand(task.cancelling(), f"{name} has raised a cancellation of its own")
        elif error is None:
            world.demand(not task.cancelling(), f"{name} has swallowed a cancellation")
            world.counts[f"succeeded: {_name_of(function)}"] += 1
        else:
            self._judge(name, turn, error)

    def _judge(self, name: str, turn: Turn, error: BaseException) -> None:
        plan, user = self.plan, turn.user
        excused: list[type[Exception]] = [Failed, *turn.excused]
        if plan.outbox_max < ROOMY or plan.refused_part:
            excused.append(folkmoot.Overloaded)
        if outbox.BATCH_EVENTS_MAX == 0 and "changes come faster" in str(error):
            excused.append(folkmoot.Overloaded)  # nearly each change cuts a watch then
        if plan.low_limits:
            excused.append(folkmoot.LimitExceeded)
        if plan.has("delete"):
            excused.append(folkmoot.ResourceDeleted)
        if plan.has(OUTAGES, "delete", "evict") or user.is_ending:
            excused += LOSSES
        if plan.has("hand over"):  # what is taken over comes before those who have waited
            excused.append(folkmoot.Deadlock)
        if plan.has(OUTAGES) or user.is_ending:
            excused += [folkmoot.SessionEnded, folkmoot.Unavailable, folkmoot.OutcomeUnknown]
        if user.is_ending:
            excused.append(folkmoot.ClosedError)
        if not isinstance(error, tuple(excused)):
            self.world.demand(False, f"{name} has raised {error!r} at {_raised_at(error)}")
        is_free = user.stalls == turn.stalls and not user.is_ending
        if isinstance(error, folkmoot.OperationTimeout) and turn.due is not None and is_free:
            late_s = self.simulation.time - turn.due
            self.world.demand(
                -EARLY_S < late_s < LATE_S, f"{name}: a timeout is {late_s:.3f} s late"
            )

    # mishaps

    def _may_strike(self, mishap: str, turn: Turn) -> bool:
        if mishap in OUTAGES | ENDS:
            is_possible = mishap != "kill leader" or self.simulation.leader is not None
            return is_possible and self._heavy_left > 0 and not turn.user.is_ending
        return mishap != "delete" or bool(turn.used)

    def _strike(
        self, mishap: str, turn: Turn, task: asyncio.Task[None], scope: anyio.CancelScope
    ) -> None:
        user = turn.user
        if mishap == "cancel scope":
            scope.cancel()
        elif mishap in CANCELLATIONS:
            task.cancel()
            if mishap == "cancel twice":
                asyncio.get_running_loop().call_later(turn.moment() / 10, task.cancel)
        elif mishap == "delete":
            self._spawn(self.operator, self._delete(self.random.choice(turn.used).name))
        elif mishap == "evict":
            self._spawn(self.operator, self._evict())
        else:
            self._heavy_left -= 1
            self._outage(mishap, user) if mishap in OUTAGES else self._end(mishap, user)

    def _outage(self, mishap: str, user: User) -> None:
        simulation = self.simulation
        seconds = SESSION_S * self.random.choice((0.02, self.random.uniform(0.7, 1.1), 1.5))
        self._calm_at = max(self._calm_at, simulation.time + seconds)
        if mishap == "pause":
            user.stalls += 1
            simulation.pause(user.process, seconds)
        elif mishap == "partition":
            simulation.partition(user.process, seconds=seconds)
        elif mishap == "lose replies":
            self._lose_replies(user, seconds)
        elif mishap == "slow":
            simulation.slow(user.process, self.random.choice((10, 100, 500)), seconds)
        else:
            simulation.kill_leader(back_after=seconds)

    def _lose_replies(self, user: User, seconds: float) -> None:
        """Let the next requests arrive, but not their replies, and then cut the process off."""
        network, name = self.simulation._network, user.process.name

        async def outage() -> None:
            await asyncio.sleep(0.02)
            self.simulation.partition(user.process, seconds=seconds - 0.02)
            network.heal(name)

        for node in 1, 2, 3:
            network.cut(f"node-{node}", name, one_way=True)
        self._spawn(self.operator, outage())

    async def _delete(self, name: str) -> None:
        with suppress(folkmoot.OutcomeUnknown, folkmoot.SessionExpired):
            await self.operator.cluster.delete(name)

    async def _evict(self) -> None:
        turn = Turn(self.world, self.operator)
        with suppress(folkmoot.CommandError, folkmoot.OutcomeUnknown, folkmoot.SessionExpired):
            lock = turn.proxy("lock", self.random.choice("ab"))
            if holder := (await lock.describe()).holder:
                self.world.evicted.add(holder.token)
                await lock.break_lock(token=holder.token)
            for shared in turn.proxy("semaphore"), turn.proxy("read_write_lock"):
                for holder in (await shared.describe()).holders[:1]:
                    self.world.evicted.add(holder.token)
                    await shared.evict(holder.token)
            if leader := await turn.proxy("election").leader():
                self.world.evicted.add(leader.token)
                await turn.proxy("election").evict(leader)

    def _end(self, mishap: str, user: User) -> None:
        user.is_ending = True
        self.world.users.remove(user)
        if mishap == "kill":
            self.simulation.kill(user.process)
            self._spawn(self.operator, self._replace(""))
        else:
            self._spawn(user, self._leave(mishap, user))

    async def _leave(self, mishap: str, user: User) -> None:
        """Close or hand over, sometimes while another task closes too."""
        offer, began = "", self.simulation.time
        is_raced, timeout = self.random.choice([(False, 10)] * 4 + [(True, 10), (False, 0.01)])
        if is_raced:
            self._spawn(user, self._close(user, after_s=self.random.random() * 0.02))
        is_disturbed = self.plan.has(OUTAGES, "delete") or is_raced or timeout < 1
        with suppress(Failed, folkmoot.FolkmootError if is_disturbed else folkmoot.Overloaded):
            if mishap != "close":
                async with user.cluster.hand_over(within=1, timeout=timeout) as offered:
                    self._check_awaited(user, "hand_over()")
                    for proxy in list(user.proxies.values())[:2]:  # it may use them to write
                        await proxy.describe()
                    if mishap == "fail to hand over":
                        raise Failed
                    offer = offered
        await self._close(user)
        took_s = self.simulation.time - began
        is_prompt = took_s < ENDING_S or not self.plan.is_orderly
        self.world.demand(is_prompt, f"{mishap} of {user.process.name} took {took_s:.1f} s")
        self._spawn(self.operator, self._replace(offer))

    async def _close(self, user: User, after_s: float = 0) -> None:
        if after_s:
            await asyncio.sleep(after_s)
        await user.cluster.close()
        self._check_awaited(user, "close()")

    def _check_awaited(self, user: User, call: str) -> None:
        if self.plan.is_orderly:
            self.world.demand(not user.sections, f"{call} of {user.process.name} did not wait")

    async def _replace(self, offer: str) -> None:
        user = await self._start(self.plan.outbox_max)

        async def begin() -> None:
            if self.random.random() < 0.5:
                self._begin_work(user)
                await asyncio.sleep(self.random.random() * 0.01)
                await take_over()
            else:
                await take_over()
                self._begin_work(user)

        async def take_over() -> None:
            with suppress(folkmoot.FolkmootError):
                if offer and await user.cluster.take_over(offer, within=0.2):
                    self.world.counts["taken over"] += 1

        self.world.users.append(user)
        self._spawn(user, begin())

    # rest

    async def _rest(self) -> None:
        """All tasks have ended: soon no session owns anything, and no client waits for anything."""
        pause_s, ends_at = 0.02, self.simulation.time + REST_S
        inspector = await self._inspector()
        while left := await self._left_over(inspector):
            if self.simulation.time > ends_at:
                self.world.demand(False, f"left over: {left}")
                return
            await asyncio.sleep(pause_s)
            pause_s = min(2 * pause_s, 1.0)

    async def _left_over(self, inspector: User) -> list[object]:
        left: list[object] = []
        try:
            for tidy in filter(None, (USES[name].tidy for name in self.plan.steps)):
                await tidy(Turn(self.world, inspector))
            await inspector.cluster.value("now").set(0)  # so its server is not behind
            for session in await inspector.cluster.client.admin("owners", 0, "", 50):
                left += [(session["name"], one) for one in session["owns"]]
        except (folkmoot.OutcomeUnknown, folkmoot.SessionEnded, folkmoot.ResourceDeleted) as error:
            left.append(error)
        for user in self.world.users:
            client = user.cluster.client
            left += [
                *client.requests.all(),
                *client.requested,
                *client.stopped_blocks,
                *client.guarding.values(),
            ]
            stats = user.cluster.stats()
            if client.open_choices or stats.waiting or stats.in_flight:
                left.append(stats)
        return left


def _name_of(function: Any) -> str:
    return str(getattr(function, "func", function).__name__)


def _raised_at(error: BaseException) -> str:
    return " < ".join(
        f"{one.name}:{one.lineno}" for one in reversed(traceback.extract_tb(error.__traceback__))
    )


def _where(task: asyncio.Task[Any]) -> str:
    """A step's name, and the functions in which it waits."""
    names, inner = [task.get_name()], task.get_coro()
    while frame := getattr(inner, "cr_frame", None) or getattr(inner, "gi_frame", None):
        names.append(f"{frame.f_code.co_name}:{frame.f_lineno}")
        inner = getattr(inner, "cr_await", None) or frame.f_locals.get("step")
    return " > ".join(names)
