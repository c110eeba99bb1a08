"""The sessions of a blocking cluster: starting, replacing and closing them.

A cluster has one client, and on `shared://` a second for its mutexes. `generated.py` has the public
class.
"""

from __future__ import annotations

import asyncio
import contextvars
import os
import weakref
from collections.abc import Awaitable, Callable
from contextlib import AsyncExitStack, suppress
from functools import partial
from types import TracebackType
from typing import TYPE_CHECKING, Any, Self, TypeVar

import anyio
import anyio.lowlevel

from folkmoot.api.closing import Closing
from folkmoot.api.surroundings import REDIRECTION, SURROUNDINGS
from folkmoot.core.client.client import Client
from folkmoot.core.diagnostics import loggers
from folkmoot.core.diagnostics.internal_members import internal
from folkmoot.core.errors import ClosedError, UsageError
from folkmoot.core.session.requests import Request
from folkmoot.core.types import ConnectionState
from folkmoot.primitives.grants.claim import Claim
from folkmoot.primitives.messaging.worker_pool import Pool, finish_jobs, pools_of, unfinished_pools
from folkmoot.sync.direct.lender import Lane
from folkmoot.sync.runtime import thread

if TYPE_CHECKING:
    from folkmoot.api.cluster import Cluster as AsyncCluster

R = TypeVar("R")

logger = loggers.general


class Session:
    """An asynchronous cluster in the event loop's thread, which is started by the first call."""

    def __init__(self, cluster: AsyncCluster) -> None:
        self.cluster = cluster
        self.process = thread.this_process()
        self._is_started = False
        self.has_failed = False
        self.is_closed = False
        """It never starts, if it has not."""
        self._start: asyncio.Task[AsyncCluster] | None = None
        self.closers: set[object] = set()
        """The threads that wait in `close()`, and the grants around those calls."""
        self.lane: Lane | None = None
        """Its access to the direct path, once it has started."""

    @property
    def is_started(self) -> bool:
        """Whether the cluster has started, so that only the event loop may touch it."""
        return self._is_started

    @property
    def is_direct(self) -> bool:
        """Whether a call can skip `perform`."""
        return self._is_started

    @property
    def must_be_replaced(self) -> bool:
        """Whether the next call needs a new session."""
        return self.has_failed

    @property
    def state(self) -> ConnectionState:
        """The state of the connection and session."""
        return self.cluster.state

    @property
    def own_clients(self) -> list[Client]:
        """The clients that certainly end when it is closed."""
        return [self.cluster.client]

    def join(self, siblings: weakref.WeakSet[Any]) -> None:
        """Make its client one of a cluster's clients, from the time that it starts."""
        self.cluster.client.siblings = siblings

    def note_proxy(self, proxy: object) -> None:
        """Note an async proxy that was created. Only a shared session needs to (`sharing.py`)."""

    def note_session_state(self) -> None:
        """Note a write that lasts as long as the session. Only a shared session needs to."""

    def back_off(self) -> None:
        """Note a call that could not use the loan that it found."""
        if self.lane is not None:
            self.lane.back_off()

    def stop_acquiring(self) -> None:
        """Prepare to close. Only a shared session needs to, because its client cannot be paused."""

    def monopolize(self) -> None:
        """Stop sharing the session with other clusters."""

    async def perform(self, function: Callable[[], Awaitable[R]], *, is_cleanup: bool) -> R:
        """Await `function()`, with the cluster started."""
        await self.start()
        return await function()

    async def start(self) -> None:
        """Start it, once; later calls wait for that. Raises what the first one raises."""
        if self._start is None:
            if self.is_closed:
                raise ClosedError(f"{self.cluster!r} was closed before its first use: open another")
            _OPEN.add(self)
            self.cluster.client.siblings.add(self.cluster.client)
            # In a context of its own: that of this call would live for as long as the cluster.
            loop, context = asyncio.get_running_loop(), contextvars.Context()
            self._start = loop.create_task(self.cluster.start(), context=context)
        try:
            await asyncio.shield(self._start)
        except Exception:
            self.has_failed = True  # the next call begins another one
            _OPEN.discard(self)
            raise
        loop_thread = self.process.thread
        if self.lane is None and loop_thread is not None and loop_thread.lender is not None:
            self.lane = Lane(loop_thread.lender, self.cluster.client)
        self._is_started = True

    async def close(self) -> None:
        """Close it. Idempotent."""
        try:
            await self.cluster.close()
        finally:  # not before: the end of the program has to wait for it
            _OPEN.discard(self)

    def on_collected(self) -> None:
        """Close it without waiting, because its cluster was garbage collected."""
        thread.run_later(partial(self._close_collected, self.close))

    async def _close_collected(self, close: Callable[[], Awaitable[None]]) -> None:
        await anyio.lowlevel.checkpoint()  # finalizers of the same collection may release first
        claims = [one for one in self.requests() if isinstance(one, Claim)]
        held = dict.fromkeys(one.title for one in claims if one.is_relied_on and one.is_held)
        if held and not self.is_closed:
            logger.warning(
                "%s was garbage collected, which releases %s. Keep a reference to the cluster or "
                "the grant for as long as you rely on it",
                repr(self.cluster),
                ", ".join(held),
            )
        await close()

    def requests(self) -> list[Request]:
        """Return the open requests that its calls have made."""
        return self.cluster.client.requests.all() if self.is_started else []


_OPEN: set[Session] = set()
"""Those that run; they are closed when the program ends."""


def open_sessions() -> list[Session]:
    """Return those of this process that run. In the event loop."""
    return [session for session in _OPEN if session.process is thread.this_process()]


async def _close_together(sessions: list[Session]) -> None:
    """Close the sessions of one cluster, after the holders of all have ended."""
    clients = [client for session in sessions for client in session.own_clients]
    closing = Closing(
        lambda: [one for session in sessions for one in session.requests()],
        clients,
        sessions[0].closers,
    )
    closing.exclude_caller()
    for session in sessions:
        session.stop_acquiring()
    async with closing.holders_ended(), AsyncExitStack() as stack:
        for session in sessions:
            session.is_closed = True
            stack.push_async_callback(session.close)


async def close_all() -> None:
    """Close every cluster that runs in this process. A job or a cleanup may use any of them."""
    await finish_jobs(worker_pools())
    closing = Closing(
        lambda: [one for session in open_sessions() for one in session.requests()],
        [session.cluster.client for session in open_sessions() if session.is_started],
    )
    async with closing.holders_ended():
        for session in (sessions := open_sessions()):
            session.is_closed = True
        await asyncio.gather(*(session.close() for session in sessions), return_exceptions=True)


def _on_collected(session: Session) -> None:
    """Nobody has the cluster any more."""
    if session.process is thread.this_process():
        session.on_collected()


_CLUSTERS: weakref.WeakSet[Any] = weakref.WeakSet()
"""All that were opened in this process, and still are somewhere."""


def embedded_clusters() -> list[Any]:
    """Return those of this process that live in it."""
    return [cluster for cluster in _CLUSTERS.copy() if cluster.session().cluster.is_embedded]


def worker_pools() -> list[Pool]:
    """Return the queue workers of all blocking clusters in this process."""
    return [pool for pool in unfinished_pools() if isinstance(pool.owner, ClusterBase)]


def _refuse_in_simulation() -> None:
    if SURROUNDINGS.get() is not None:
        raise UsageError(
            "folkmoot.sync cannot be simulated, as time in threads is real: test what uses it with "
            "the fixture folkmoot_servers"
        )


@internal("session", "run", "clean_up", "make")
class ClusterBase:
    """A cluster as threads use it: started by its first use, or by `with`.

    In a fork it goes on with a session of its own, and leaves its parent's alone.
    """

    def __init__(
        self,
        cluster: AsyncCluster,
        _session_type: type[Session] = Session,
        _siblings: weakref.WeakSet[Any] | None = None,
    ) -> None:
        _refuse_in_simulation()
        self._siblings = weakref.WeakSet[Any]() if _siblings is None else _siblings
        self._mutex_client: ClusterBase | None = None
        """On `shared://`, a second client whose session has the process lifetime."""
        self._session_type = _session_type
        self._adopt(cluster)
        _CLUSTERS.add(self)

    def _adopt(self, cluster: AsyncCluster) -> None:
        self._session = session = self._session_type(cluster)
        self._finalizer = weakref.finalize(self, _on_collected, session)
        self._finalizer.atexit = False
        session.join(self._siblings)

    def _client_for_mutexes(self) -> ClusterBase:
        session = self.session()
        with thread.this_process().lock:
            if self._mutex_client is None and not session.is_closed:
                second = session.cluster._with_process_lifetime()  # noqa: SLF001
                if second is not None:  # copies of a cluster share this session too
                    self._mutex_client = ClusterBase(second, self._session_type, self._siblings)
            return self._mutex_client or self

    def _sessions(self) -> list[Session]:
        """Return the sessions of all its clients, the main one first."""
        return [one.session() for one in (self, self._mutex_client) if one is not None]

    def session(self) -> Session:
        """Return the session of this process.

        Raises UsageError in a fork of a process that has the cluster in its own memory.
        """
        process, session = thread.this_process(), self._session
        if session.process is not process or session.must_be_replaced:
            with process.lock:
                session = self._session
                if session.process is not process:
                    self._adopt(self._for_fork(session))
                elif session.must_be_replaced:
                    if session.has_failed:  # or each retry of the start would keep a client
                        self._finalizer.detach()
                    self._adopt(session.cluster.again())
                    self._session.is_closed = session.is_closed  # it was closed while it started
        return self._session

    @property
    def _async(self) -> AsyncCluster:
        """The counterpart, in this process."""
        return self.session().cluster

    @staticmethod
    def _for_fork(session: Session) -> AsyncCluster:
        # In a test, `memory://` replaces the application's URL, and a fork reaches the same server.
        is_replacement = REDIRECTION.is_active and session.cluster._data_dir is None  # noqa: SLF001
        if session.cluster.is_embedded and not is_replacement:
            raise UsageError(
                f"{session.cluster!r} belongs to process {session.process.pid}, and this is its "
                f"fork {os.getpid()}: locks in one process do not exclude other processes. Share "
                "a directory (shared://./data) or servers (folkmoot://...), or open a cluster in "
                "each process after the fork if they should be separate"
            )
        return session.cluster.again()

    def run(
        self,
        function: Callable[[], Awaitable[R]],
        undo: Callable[[R], Awaitable[object]] | None = None,
        *,
        is_interruptible: bool = True,
    ) -> R:
        """Await `function()` in the event loop, with the cluster started. See `thread.run`."""
        session = self.session()
        _refuse_in_simulation()
        thread.warn_of_blocking()
        if session.is_direct:
            return thread.run(function, undo, is_interruptible=is_interruptible)

        def perform() -> Awaitable[R]:  # the session may have been replaced meanwhile
            return self.session().perform(function, is_cleanup=not is_interruptible)

        return thread.run(perform, undo, is_interruptible=is_interruptible)

    def clean_up(self, function: Callable[[], Awaitable[object]]) -> None:
        """Await `function()`, which gives something back, whatever was lost meanwhile.

        Where the garbage collector asks for it in the event loop's own thread, nothing waits.
        """
        if thread.is_in_loop():
            thread.run_later(function)
        else:
            self.run(function, is_interruptible=False)

    def make(self, function: Callable[[], R]) -> R:
        """Call `function()`, which uses what the event loop owns, and does no I/O."""
        return thread.evaluate(function) if self.session().is_started else function()

    def start(self) -> Self:
        """Start connecting now instead of on first use. Does not wait for a connection.

        Returns:
            This cluster.
        """

        async def nothing() -> None: ...

        self.run(nothing)
        return self

    def close(self) -> None:
        """Close the session, release its grants and stop any embedded server. Idempotent.

        This also happens at exit, and when the object is garbage collected.
        """
        process = thread.this_process()
        if self._session.process is not process and self._session.cluster.is_embedded:
            return  # it is the parent's
        if (pools := pools_of(self)) and not thread.is_in_loop():
            closers = self.session().closers
            closers.add(thread.this_caller())
            with suppress(ClosedError):  # the program has ended
                thread.run(partial(finish_jobs, pools, closers), is_interruptible=False)
        with process.lock:
            sessions = self._sessions()
            is_in_use = any(session.is_started for session in sessions)
            for session in sessions:  # a holder may yet start the other one, for its final write
                session.is_closed |= not is_in_use or len(sessions) == 1
        close = partial(_close_together, sessions) if sessions[1:] else sessions[0].close
        if thread.is_in_loop():  # the garbage collector has called this
            thread.run_later(close)
        elif process.thread is not None:
            with suppress(ClosedError):  # the program has ended
                thread.run(close, is_interruptible=False)

    def __enter__(self) -> Self:
        return self.start()

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        self.close()

    @property
    def state(self) -> ConnectionState:
        """The current state of the connection and session."""
        return self.session().state

    def __repr__(self) -> str:
        return repr(self._session.cluster)

    def _blocking_proxy(self, kind: type, args: tuple[Any, ...], options: dict[str, Any]) -> Any:
        """Return the blocking form of a custom proxy. The public class implements it."""
        raise NotImplementedError
