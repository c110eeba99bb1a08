"""Drives one session: connects `core/session/session.py` to an event loop and a transport.

Each turn takes the received frames, advances the timers and performs the session's effects. Tasks
queue operations between turns, so those of one event loop iteration share a frame. A turn never
awaits, so cancelling a task cannot leave a partial change.

Use from another event loop or process raises `UsageError`.
"""

from __future__ import annotations

import logging
import random
import secrets
from abc import ABC, abstractmethod
from asyncio import CancelledError
from collections.abc import Callable, Coroutine, Sequence
from contextlib import AbstractContextManager, suppress
from types import TracebackType
from typing import Any, Generic, Protocol, Self, TypeVar
from weakref import WeakSet, WeakValueDictionary

import anyio
from anyio.abc import TaskGroup

from folkmoot.core.client.blocks import MultiMap, TaskBlocks
from folkmoot.core.client.connections import Connections
from folkmoot.core.client.observers import ConnectionReady, StateChanges
from folkmoot.core.client.open_transactions import OpenTransactions
from folkmoot.core.client.process_check import LoopOwner, default_name
from folkmoot.core.client.session_proofs import SessionProofs
from folkmoot.core.client.telemetry import Recorder, Telemetry
from folkmoot.core.client.unreported import UnreportedLosses
from folkmoot.core.config import ClientConfig, LimitsConfig
from folkmoot.core.diagnostics import loggers
from folkmoot.core.diagnostics.unapplied import report_unapplied
from folkmoot.core.errors import (
    ClosedError,
    FolkmootError,
    Overloaded,
    UsageError,
)
from folkmoot.core.protocol.choice import numbers
from folkmoot.core.protocol.client_frames import SECRET_BYTES
from folkmoot.core.runtime import real_time
from folkmoot.core.runtime.loop_clock import loop_clock
from folkmoot.core.runtime.wakeup import Waiter, Wakeup, soon_caller
from folkmoot.core.session.addresses import NEVER
from folkmoot.core.session.effects import ClientSession, SessionEffects, StateChange
from folkmoot.core.session.events import Event
from folkmoot.core.session.pipeline import Command, SentOperation
from folkmoot.core.session.queries import Query
from folkmoot.core.session.requests import Request, RequestTable
from folkmoot.core.session.session import SessionClient
from folkmoot.core.session.timeouts import Pending, Timeouts
from folkmoot.core.types import ConnectionState, Duration, SessionLifetime, seconds
from folkmoot.transport import shelter
from folkmoot.transport.link import Transport
from folkmoot.transport.shelter import SHELTER, shelter_task

logger = loggers.client

SMALL_BYTES = 2048
"""An operation of so many bytes fits into a frame, whatever `frame_bytes_max` is."""
CLOSE_TIMEOUT_S = 1.0
"""How long leaving a client waits for the cluster to close its session, which else ends by itself
later.
"""
_CLOSED = ConnectionState.CLOSED  # a faster lookup
_LOOKS = 12
"""So often within a session's timeout the loop turns at least, to notice that it stood still."""
_LOOK_MIN_S = 0.05
_NAME_CHARACTERS_MAX = 256


Handle = TypeVar("Handle")


class Leaving(Protocol):
    """A close or hand-over that has begun (`Pause` in `primitives/grants/drain.py`)."""

    @property
    def has_ended(self) -> bool:
        """Whether its outcome is known."""

    def covers(self, request: Request) -> bool:
        """Return whether the request was a grant when it began."""

    def stop_latecomer(self, request: Request) -> None:
        """Stop a caller that is only now entering the critical section of such a grant."""

    async def wait_to_report(self) -> None:
        """Wait before a loss is raised."""

    async def wait_to_acquire(self) -> bool:
        """Wait for its end. Return True instead if the caller may acquire meanwhile."""


class SessionDriver(ABC, Generic[Handle]):
    """One session on one connection.

    - `state` and `session_id` change only between two turns of the application's tasks.
    """

    def __init__(
        self,
        addresses: Sequence[str] = (),
        transport: Transport | None = None,
        config: ClientConfig | None = None,
        rng: random.Random | None = None,
    ) -> None:
        self.config = config or ClientConfig()
        self.random = rng or random.Random()
        self.telemetry: Telemetry | None = None
        """Set it before the first resource is asked for."""
        self.cluster: Any = None
        """The `Cluster` that uses it, with which its proxies are pickled."""
        self.recorder: Recorder | None = None
        """Set it before the client is entered."""
        self.proofs: SessionProofs | None = None
        """Set it before the client is entered, to request the process lifetime."""
        if len(self.config.name) > _NAME_CHARACTERS_MAX:
            report_unapplied("client_name", self.config.name, _NAME_CHARACTERS_MAX)
        self.name = (self.config.name or default_name())[:_NAME_CHARACTERS_MAX]
        self._transport = transport
        self.core = SessionClient(
            addresses,
            self.config,
            self.random,
            lambda: secrets.token_bytes(SECRET_BYTES),
            self.name,
        )
        self.numbers = numbers()
        """Names for what proxies ask of machines."""
        self.open_choices: set[int] = set()
        """The choices of the `wait_any` calls in progress."""
        self.requests = RequestTable(self.core.pipeline)
        self.requested = MultiMap[Request]()
        """Open claims, by resource and a weak reference to the task or thread that made them."""
        self.leases: WeakValueDictionary[tuple[int, bytes], Request] = WeakValueDictionary()
        """What is known of the leases in use, by number and secret."""
        self.guarding = TaskBlocks()
        self.stopped_blocks: set[Request] = set()
        """Lost grants whose blocks are still running."""
        self.default_timeout_s = self.config.operation_timeout_s or None
        self.unreported = UnreportedLosses()
        self.transactions = OpenTransactions()
        self._issued_at_turn = 0
        self._observers: dict[StateChanges, None] = {}
        self._ready: dict[ConnectionReady, None] = {}
        self._timeouts = Timeouts()
        self._attachments = Connections(self._take_turn)
        self._is_turn_asked = False
        self.collector: Callable[[Any], None] | None = None
        """Takes the commands that are to be sent together, while they are issued."""
        self.waiter_type: type[Waiter[Any]] = Waiter
        """What a command's answer is waited for in; a collector may want another."""
        self.scope_type = anyio.CancelScope
        """Once running, the backend's own class, which does not detect the backend on each call."""
        self.is_ending = False
        """The program ends around its threads: they begin no new job (folkmoot/sync/grant.py)."""
        self.leaving: Leaving | None = None
        self.siblings: WeakSet[SessionDriver[Handle]] = WeakSet()
        """The clients of its blocking cluster, which has a second one for mutexes on shared://."""
        self.has_taken_over = False
        """Whether its session may have grants from a hand-over that it has not acquired yet."""
        self._tasks: TaskGroup | None = None
        self._started: dict[Waiter[None], object] = {}
        """The end of each task from `start_task`, and what it runs for."""
        self._due = NEVER
        self._turned_at = NEVER
        self._holding_check_at = -NEVER
        self._overdue: ClientSession | None = None
        self._look_s = max(self.config.session_timeout_s / _LOOKS, _LOOK_MIN_S)
        self._failure: Exception | None = None
        self.server_failure: Callable[[], object] = lambda: None
        """Returns what has stopped the embedded server, if anything."""
        self._running = False
        self._was_entered = False
        self._why_closed = "it was left"
        self.implicit_close = ""
        """Why it is being closed, if the application did not ask for that."""
        self._unserved_since: float | None = None
        self.sessions_lost = 0
        """How many have ended against its will."""
        self._home = LoopOwner()
        self._directory: Handle

    # entering and leaving

    def use(self, addresses: Sequence[str], transport: Transport) -> None:
        """Say where to connect, and how, before the client is entered."""
        self.core.connector.addresses.cluster.given = list(dict.fromkeys(addresses))
        self._transport = transport

    async def __aenter__(self) -> Self:
        """Start to connect. Does not wait for the network."""
        if self._was_entered:
            raise UsageError("a client is entered once: make another one")
        if self._transport is None or not self.core.connector.addresses.cluster.given:
            raise UsageError("a client needs a transport and at least one address")
        self._was_entered = True
        self._home.enter()
        self._shelter = SHELTER.get()
        self._now = loop_clock()
        self._unserved_since = self._now()
        self._wakeup = Wakeup()
        self._call_soon = soon_caller(self._wakeup)
        self._closed: Waiter[None] = Waiter()
        self._loop_scope = anyio.CancelScope(shield=True)
        self.scope_type = type(self._loop_scope)
        tasks = anyio.create_task_group()
        await tasks.__aenter__()
        self._tasks = tasks
        self._running = True
        tasks.start_soon(self._run)
        return self

    async def __aexit__(
        self,
        exc_type: type[BaseException] | None,
        exc: BaseException | None,
        traceback: TracebackType | None,
    ) -> bool | None:
        """Send what was issued, close the session, for a bounded time, and stop."""
        assert self._tasks is not None, "left before it was entered"
        await self.leave(hurried=exc is not None and not isinstance(exc, Exception))
        self._loop_scope.cancel()
        if self._started:
            self._tasks.start_soon(self._report_survivors)
        self._tasks.cancel_scope.cancel()
        try:
            if exc is None or isinstance(exc, Exception):
                await self._tasks.__aexit__(None, None, None)  # or it would come out in a group
                return None
            return await self._tasks.__aexit__(exc_type, exc, traceback)
        except BaseExceptionGroup as group:
            if len(group.exceptions) == 1:  # the loop's own: a bug, or a listener's
                raise group.exceptions[0] from None
            raise

    async def leave(self, *, hurried: bool = False) -> None:
        """Send what was issued and close the session, for a bounded time. Idempotent.

        Guards are told first: the cluster passes on what they hold before its answer is here.
        `hurried`: do not connect again for it.
        """
        if self._running and not self._home.is_fork:
            self.requests.closing()
            self._running = False
            self.core.close(self._now(), hurried=hurried)
            self._wakeup.set()
            with real_time.move_on_after(CLOSE_TIMEOUT_S, shield=True):
                await self._closed.wait()

    def end(self, cause: str) -> None:
        """Stop at once, as there is nothing any more to connect to; all that waits is told why."""
        self._running = False
        self.core.abandon(cause, self._now())
        self._wakeup.set()

    # what applications see

    @property
    def state(self) -> ConnectionState:
        """What is known of the session; CLOSED in a fork, which has none."""
        return ConnectionState.CLOSED if self._home.is_fork else self.core.state

    @property
    def limits(self) -> LimitsConfig:
        """What the servers take; until one has said so, what the configuration says."""
        return self.core.traffic.limits

    @property
    def session_id(self) -> int:
        """The session's id; 0 while there is none that may own anything."""
        session = self.core.session
        return 0 if session.doomed else session.id

    @property
    def session_lifetime(self) -> SessionLifetime | None:
        """The lifetime that the server gave the current session, or None without a session."""
        if not self._running or self._home.is_fork or not self.session_id:
            return None
        return "heartbeat" if self.core.signs.can_time_out else "process"

    def is_overdue(self) -> bool:
        """Whether the current session has passed its local deadline. See `has_expired`."""
        self._home.check_process()
        session = self.core.session
        return session.owns and self.has_expired(session.id)

    def session_remaining(self) -> float:
        """Return the seconds until the session's local deadline, or 0 without a live session."""
        if not self._running or not self.core.session.owns or self.is_overdue():
            return 0.0
        return max(0.0, self.core.signs.local_deadline - self._now())

    def has_expired(self, session_id: int) -> bool:
        """Whether that session has ended or passed its local deadline. Safe from any thread.

        Once true, it stays true and the session ends, even if an unread acknowledgement would
        have extended the deadline. Raises UsageError in a forked process.
        """
        if self._home.is_fork:
            self._home.check_process()
        # The loop may replace the session at any point. Reading it last proves that the deadline
        # was that of this session.
        is_late = self._now() >= self.core.signs.local_deadline
        session = self.core.session
        if session.id != session_id or session.doomed:
            return True
        if is_late:
            self._overdue = session
        return self._overdue is session

    @property
    def directory(self) -> Handle:
        """The directory of all resources."""
        return self._directory

    async def wait_ready(self, timeout: Duration | None = None) -> None:
        """Wait until there is a session. Raises OperationTimeout naming the addresses and what went
        wrong.
        """
        self._check()
        if self.state is ConnectionState.CONNECTED:
            return
        ready = ConnectionReady(self.describe_connection)
        self._ready[ready] = None
        try:
            if timeout is not None:
                self.expire_after(ready, seconds(timeout))
            await ready.waiter.wait()
        finally:
            self._ready.pop(ready, None)
            ready.waiter.set_result(None)  # or it would stay among the timeouts

    def states(self) -> StateChanges:
        """Observe changes of state: `async with client.states() as changes: async for change in
        changes`.
        """
        return StateChanges(self._observers, lambda: self.state is ConnectionState.CLOSED)

    async def sleep(self, duration_s: float) -> None:
        """Sleep, but raise ClosedError once the client is closed: nothing else wakes a thread."""
        with real_time.move_on_after(duration_s):
            async with self.states() as changes:
                async for _ in changes:
                    pass
            self._check()

    def enclosing_grants(self) -> list[Request]:
        """Return the grants of this client whose blocks enclose the caller."""
        found = [one for one in self.guarding.enclosing() if isinstance(one, Request)]
        return [one for one in found if self.requests.find(one.resource, one.key) is one]

    async def decided(self) -> None:
        """Wait for the outcome of a close or hand-over, unless that waits for the caller."""
        if self.leaving is not None:
            await self.leaving.wait_to_report()

    async def stay(self) -> None:
        """Wait until the caller may acquire. Raises ClosedError after a close or hand-over."""
        while self.leaving is not None and not await self.leaving.wait_to_acquire():
            self._check()

    @property
    def guards(self) -> tuple[Request, ...]:
        """All grants that have not ended."""
        return tuple(one for one in self.requests.all() if one.is_granted)

    @property
    def guard_count(self) -> int:
        """How many locks and leaderships are held."""
        return len(self.guards)

    def unserved_s(self) -> float:
        """Return for how long it has run without being connected, or 0."""
        return 0.0 if self._unserved_since is None else self._now() - self._unserved_since

    def describe_connection(self) -> str:
        """Where the client is connected, or has tried to, and what went wrong there."""
        return self.core.connector.describe()

    def __repr__(self) -> str:
        where = self.describe_connection()
        return f"<Client {self.state.value}, session {self.session_id or 'none'}, {where}>"

    # what resources and calls use

    def issue(self, call: Command) -> None:
        """Queue a command. Raises as `ResourceHandle.send` says."""
        self._check()
        if self.collector is not None:
            self.collector(call)
            return
        pipeline = self.core.pipeline
        if len(pipeline.outbox) >= self.config.outbox_max:
            raise self._overloaded(len(pipeline.outbox))
        if len(call.body) > SMALL_BYTES or not call.target.known:
            self._check_size(call)
        pipeline.issue(call)
        if not self._is_turn_asked:
            self._is_turn_asked = True
            self._call_soon(self._take_turn)

    def issue_urgent(self, call: Command) -> None:
        """Queue a command from the client's own loop, even if the outbox is full."""
        self.core.issue(call)
        self._wakeup.set()

    def cancel(self, call: Command) -> None:
        """Ask the server to drop a command that was sent, because its caller has given up."""
        if call.sequence and not call.answered and self._running and not self._home.is_fork:
            self.core.cancel(call)
            self._wakeup.set()

    def collect(
        self, collector: Callable[[Any], None] | None, waiter_type: type[Waiter[Any]] = Waiter
    ) -> None:
        """Hand over what is issued, rather than send it; until it is called with None."""
        assert collector is None or self.collector is None, "commands are collected already"
        self.collector, self.waiter_type = collector, waiter_type
        # Collected commands share the timeout of their transaction.
        self.default_timeout_s = None if collector else self.config.operation_timeout_s or None

    def start_task(self, function: Callable[[], Coroutine[Any, Any, None]]) -> None:
        """Run a task that is cancelled when the client is left. It must not raise.

        The application can cancel it too, unless it calls `shelter_task()`.
        """
        self._check()
        assert self._tasks is not None, "runs, and was never entered"
        self._tasks.start_soon(self._run_task, function)

    async def _run_task(self, function: Callable[[], Coroutine[Any, Any, None]]) -> None:
        SHELTER.set(self._shelter)
        self._started[ended := Waiter[None]()] = getattr(function, "__self__", function)
        try:
            with suppress(CancelledError):  # or cancelling this task would cancel the whole group
                await function()
        finally:
            del self._started[ended]
            ended.set_result(None)

    async def _report_survivors(self) -> None:
        """Name the tasks that resist cancellation. No task group or event loop can abandon them."""
        with real_time.move_on_after(shelter.CLEANUP_TIMEOUT_S, shield=True):
            for ended in tuple(self._started):
                await ended.wait()
        for owner in dict.fromkeys(map(repr, self._started.values())):
            self.warn(
                f"the session has ended, but close() is still waiting for {owner}, whose function "
                "ignores cancellation: let it propagate, and give its blocking calls a timeout"
            )

    def warn(self, text: str) -> None:
        """Log what goes wrong where no caller could be told."""
        logger.warning("%s", text)

    def check_alone(self, what: str) -> None:
        """Raise UsageError in a transaction: `what` is more than one command."""
        if self.collector is not None:
            raise _several(what)

    def issue_together(self, calls: Sequence[Command]) -> None:
        """Queue commands that leave in one frame."""
        waiting = len(self.core.pipeline.outbox) + len(calls) - 1
        if waiting >= self.config.outbox_max:
            raise self._overloaded(waiting)
        self.core.issue_together(calls)
        if not self._is_turn_asked:
            self._is_turn_asked = True
            self._call_soon(self._take_turn)

    def read(self, call: Query) -> None:
        """Queue a read."""
        core = self.core
        self._check()
        if self.collector is not None:
            raise UsageError(
                f"{call.target!r}: a read cannot be part of a transaction. Read before, and "
                "let a condition such as if_version= guard the write"
            )
        if len(core.reads.queued) >= self.config.outbox_max:
            raise self._overloaded(len(core.reads.queued))
        if len(call.body) > SMALL_BYTES or not call.target.id:
            self._check_size(call)
        core.read(call)
        if not self._is_turn_asked:
            self._is_turn_asked = True
            self._call_soon(self._take_turn)

    def expire_after(self, pending: Pending, timeout_s: float) -> None:
        """Call `pending.run_out()` after so long, unless it is done by then."""
        if self._timeouts.add(self._now() + timeout_s, pending) and self._timeouts.due < self._due:
            self._wakeup.set()

    def release_scope(self) -> AbstractContextManager[object]:
        """Return a shield for awaiting a release, which lasts at most about a session timeout."""
        if self.core.signs.can_time_out:
            return self.scope_type(shield=True)
        return real_time.move_on_after(self.config.session_timeout_s, shield=True)

    @staticmethod
    def new_secret(size_bytes: int) -> bytes:
        """Return random bytes that nobody can predict."""
        return secrets.token_bytes(size_bytes)

    def now(self) -> float:
        """Return the time on the clock of deadlines. Safe from any thread, once it has started."""
        return self._now()

    @property
    def is_running(self) -> bool:
        """Whether it accepts operations."""
        return self._running

    @property
    def has_ended(self) -> bool:
        """Whether it was started, and will never accept an operation again."""
        return self._was_entered and (not self._running or self.core.state is _CLOSED)

    @property
    def failure(self) -> FolkmootError | None:
        """Why it has ended without being closed, such as a replaced cluster. Otherwise None."""
        if (error := self.server_failure()) is not None:
            return ClosedError(f"the embedded server has stopped: {error}")
        if self._failure is not None:
            return ClosedError(f"the client has stopped after an error: {self._failure!r}")
        return self.core.connector.addresses.why_to_end()

    def check_running(self) -> None:
        """Raise unless the caller may issue operations."""
        self._check()

    def check_process(self) -> None:
        """Raise UsageError in a fork of the process that entered the client. Any thread may ask."""
        self._home.check_process()

    def log_error(self, what: str, error: BaseException) -> None:
        """Log that the user's own code has failed where nobody would hear of it."""
        logger.error("%s has failed: %r", what, error, exc_info=error)

    def _check(self) -> None:
        # The core ends a turn before the loop does: what came in between would never be answered.
        if not self._running or self.core.state is _CLOSED:
            if self._was_entered:
                raise self.core.closed(f"is closed ({self._why_closed}): nothing was sent")
            raise UsageError(
                "this client is not running yet: use it inside `async with`, or "
                "`await cluster.start()` first"
            )
        self._home.check()

    def _check_size(self, operation: SentOperation) -> None:
        too_large = self.core.traffic.too_large(operation)
        if too_large is not None:
            raise too_large

    def _overloaded(self, waiting: int) -> Overloaded:
        return Overloaded(
            f"{waiting} operations of this client wait to be sent, as many as outbox_max "
            f"allows; it is {self.state.value}"
        )

    # the loop

    async def _run(self) -> None:
        """Turn until closed. Shielded: a cancelled body still needs the session to be closed."""
        shelter_task()
        core, tasks, transport = self.core, self._tasks, self._transport
        assert tasks is not None, "runs, and was never entered"
        assert transport is not None, "connecting without a transport"
        core.start()
        try:
            with self._loop_scope:
                while not self._home.is_fork:
                    self._check_holding()
                    now = self._turn()
                    if core.state is ConnectionState.CLOSED:
                        break
                    self._attachments.start(tasks, transport, self.config)
                    self._due = due = self._next_due()
                    await self._wakeup.wait(None if due == NEVER else max(due - now, 0.0))
                    if self._failure is not None:
                        raise self._failure
        except Exception as error:
            self._failure = error
            raise
        finally:
            self._running = False
            if self._home.is_fork:
                self._attachments.forget()
            core.abandon("the client was left", self._now())
            self._perform(core.effects(self._now()))
            if self.proofs is not None:
                self.proofs.close()
            self._closed.set_result(None)

    def _check_holding(self) -> None:
        """Tell the session whether it holds anything. Polling keeps this out of each acquire."""
        now = self._now()
        if now >= self._holding_check_at and self.core.connector.addresses.keep_alive_s < NEVER:
            self._holding_check_at = now + self._look_s / 4
            requests = self.requests.all()
            self.core.set_holding(any(one.is_granted or one.is_relied_on for one in requests))

    def _next_due(self) -> float:
        return min(self.core.due_at, self._timeouts.due, self._turned_at + self._look_s)

    def _notice_standstill(self, stood_s: float) -> None:
        """Say that the event loop stood still for long: the common way to lose a lock."""
        timeout_s = self.config.session_timeout_s
        self.core.stood_still(self._turned_at, stood_s)
        if stood_s >= timeout_s / 3 and self.core.local_deadline != NEVER:
            logger.warning(
                "the event loop stalled for %.1f s; after %g s locks and leaderships are lost. "
                "Either the process was paused, or a call kept the GIL (run it in another "
                "process), or async code blocked (run it with anyio.to_thread.run_sync)",
                stood_s,
                timeout_s,
                extra={"folkmoot_event": "standstill", "folkmoot_seconds": stood_s},
            )

    def _take_for_next_session(self, now: float) -> Sequence[Command]:
        """Set aside the commands issued since the last turn, if a pause has cost the session.

        Not if anything was held: the code that issued them may have relied on it.
        """
        core = self.core
        if now < core.local_deadline or self._overdue is core.session or not self._running:
            return ()
        if self.stopped_blocks or any(one.is_relied_on for one in self.requests.all()):
            return ()
        self._overdue = core.session
        return core.pipeline.take_issued_after(self._issued_at_turn)

    def _take_turn(self) -> None:
        """Take a turn now, as a link has brought something, or tasks have issued something: one
        task switch less than by waking the loop.

        What fails here is not the link's fault: it comes out of the loop.
        """
        if self._home.is_fork:
            return
        try:
            self._turn()
        except Exception as error:  # noqa: BLE001 - raised in the loop
            self._failure = error
        core, due = self.core, self._due
        is_over = self._failure is not None or core.state is _CLOSED
        if is_over or core.due_at < due or self._timeouts.due < due:
            self._wakeup.set()

    def _turn(self) -> float:
        """Take what has arrived, let time pass, and do what follows from both."""
        core, self._is_turn_asked = self.core, False
        now = self._now()
        stood_s, self._turned_at = now - self._turned_at, now
        carried: Sequence[Command] = ()
        if stood_s > 2 * self._look_s:
            self._notice_standstill(stood_s)
            carried = self._take_for_next_session(now)
        if now >= self._timeouts.sweep_due:
            self._timeouts.sweep(now)
        if core.targets.dropped:
            for target in core.targets.take_dropped():
                core.traffic.release(target)
        attachments = self._attachments
        if attachments.inbox or now >= attachments.look_at:
            attachments.feed(core, now)
        if self._overdue is core.session:
            core.deadline_passed(now)
        if now >= core.due_at:
            core.tick(now)
        if carried:
            core.issue_carried(carried)
        self._issued_at_turn = core.pipeline.issued
        if now >= self._timeouts.due:
            self._timeouts.run(now)
        if self.proofs is not None and self._running:
            self.proofs.follow(core.session)
        self._perform(core.effects(now))
        if self.proofs is not None and not self.stopped_blocks:
            self.proofs.release_ended()
        return now

    def _perform(self, effects: SessionEffects) -> None:
        if self.recorder is not None and not self._home.is_fork:
            self.recorder.record(effects)
        if effects.send:
            self._attachments.send(effects.send)
        if (effects.connect or effects.disconnect) and self._attachments.perform(effects):
            self._wakeup.set()
        for warning in effects.warnings:
            logger.warning("%s", warning, extra={"folkmoot_event": "outage"})
        for operation in effects.answers:
            operation.finished()
        for request in effects.admin:
            request.finished()
        for notice in effects.notices:
            if isinstance(notice, Event):
                self._publish(notice)
            else:
                self._announce(notice)

    @abstractmethod
    def _publish(self, event: Event) -> None:
        """Deliver an event to its resource."""

    @abstractmethod
    def _notify_resources(self, state: ConnectionState, cause: str) -> None:
        """Report a change of state to the resources' listeners."""

    def _announce(self, change: StateChange) -> None:
        state, cause = change.state, change.cause
        level = logging.WARNING if state is ConnectionState.EXPIRED else logging.INFO
        fields = {
            "folkmoot_event": "session",
            "folkmoot_session": change.session_id,
            "folkmoot_state": state.value,
            "folkmoot_cause": cause,
        }
        name = change.session_id or "none"
        what = "was lost" if state is ConnectionState.EXPIRED else f"is {state.value}"
        logger.log(level, "session %s %s: %s", name, what, cause, extra=fields)
        wanted_s, given_s = self.config.session_timeout_s, self.core.signs.timeout_s
        if state is ConnectionState.CONNECTED and abs(wanted_s - given_s) > 0.001:
            bound = "max" if given_s < wanted_s else "min"
            report_unapplied("session_timeout", wanted_s, given_s, bound)
        self.sessions_lost += state is ConnectionState.EXPIRED
        if state is ConnectionState.CLOSED:
            self._why_closed = self.implicit_close or cause
        if state is ConnectionState.CONNECTED:
            self._unserved_since = None
        elif self._unserved_since is None:
            self._unserved_since = self._now()
        self.requests.state_changed(change)
        self._notify_resources(state, cause)
        for observer in tuple(self._observers):
            observer.add(change)
        for ready in tuple(self._ready):
            ready.announce(state, self.core.closed)


def _several(what: str) -> UsageError:
    """Say that something is more than one command, and so can be no part of a transaction."""
    return UsageError(f"{what} is not a single command: it cannot be done in a transaction")
