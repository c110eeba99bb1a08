"""The session of a blocking cluster: starting, replacing and closing it.

`generated.py` has the public class.
"""

from __future__ import annotations

import asyncio
import contextvars
import os
import weakref
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from types import TracebackType
from typing import TYPE_CHECKING, Any, Self, TypeVar

import anyio
import anyio.lowlevel

from folkmoot.api.closing import Closing
from folkmoot.api.surroundings import REDIRECTION, SURROUNDINGS
from folkmoot.client.first_call import (
    is_from_local_limit,
    wait_for_limits,
)
from folkmoot.client.session.requests import Request
from folkmoot.core.diagnostics.internal_members import internal
from folkmoot.core.errors import ClosedError, TooLarge, UsageError
from folkmoot.core.types import ConnectionState
from folkmoot.primitives.grants.claim import Claim
from folkmoot.primitives.messaging.worker_pool import Pool, finish_jobs, pools_of, unfinished_pools
from folkmoot.runtime import loggers
from folkmoot.sync.direct.lender import LoanPolicy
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
        """Whether the session was closed. A session that is closed before it starts can never
        start.
        """
        self._start: asyncio.Task[AsyncCluster] | None = None
        self.closers: set[object] = set()
        """The threads that are waiting in `close()`, and the grants whose blocks enclose those
        calls. The close must not wait for these.
        """
        self.loan_policy: LoanPolicy | None = None
        """Lends the session's socket to calling threads, so that they can bypass the event loop.
        None before the session starts, for a copy that shares a session, and on unsupported
        platforms.
        """

    @property
    def is_started(self) -> bool:
        """Whether the cluster has started, so that only the event loop may touch it."""
        return self._is_started

    @property
    def is_direct(self) -> bool:
        """Whether a call can skip `perform()`, because the cluster has already started."""
        return self._is_started

    @property
    def must_be_replaced(self) -> bool:
        """Whether the next call needs a new session."""
        return self.has_failed

    @property
    def state(self) -> ConnectionState:
        """The state of the connection and session."""
        return self.cluster.state

    def note_proxy(self, proxy: object) -> None:
        """Handle a new async proxy. Only a shared session (`workers/sharing.py`) needs this
        hook.
        """

    def note_session_state(self) -> None:
        """Handle a write that lasts as long as the session, such as one with `owned=True`.

        Only a shared session (`workers/sharing.py`) needs this hook.
        """

    def back_off(self) -> None:
        """Record that a thread tried to use the socket itself, but needed the event loop after all.

        If that keeps happening, calls go straight to the event loop for a while.
        """
        if self.loan_policy is not None:
            self.loan_policy.back_off()

    def monopolize(self) -> None:
        """Stop sharing the session with other copies of the cluster, before a hand-over.

        Only a shared session (`workers/sharing.py`) needs this hook.
        """

    async def perform(self, function: Callable[[], Awaitable[R]], *, is_cleanup: bool) -> R:
        """Await `function()`, with the cluster started."""
        await self.start()
        return await function()

    async def start(self) -> None:
        """Start the cluster. All calls share one attempt, and raise its error if it fails."""
        if self._start is None:
            if self.is_closed:
                raise ClosedError(f"{self.cluster!r} was closed before its first use: open another")
            _OPEN.add(self)
            # Use an empty context. The cluster's tasks would otherwise keep the first caller's
            # context variables alive.
            loop, context = asyncio.get_running_loop(), contextvars.Context()
            self._start = loop.create_task(self.cluster.start(), context=context)
        try:
            await asyncio.shield(self._start)
        except Exception:
            self.has_failed = True  # the next call creates a new session
            _OPEN.discard(self)
            raise
        loop_thread = self.process.thread
        if self.loan_policy is None and loop_thread is not None and loop_thread.lender is not None:
            self.loan_policy = LoanPolicy(loop_thread.lender, self.cluster.client)
        self._is_started = True

    async def close(self) -> None:
        """Close the async cluster. Idempotent."""
        try:
            await self.cluster.close()
        finally:  # stay in `_OPEN` until now, so that the program's exit waits for this close
            _OPEN.discard(self)

    def on_collected(self) -> None:
        """Close the session without waiting, because its blocking cluster was garbage collected."""
        thread.run_later(partial(self._close_collected, self.close))

    async def _close_collected(self, close: Callable[[], Awaitable[None]]) -> None:
        # Let other finalizers of the same garbage collection release their grants first.
        await anyio.lowlevel.checkpoint()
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
        """Return the session's open requests, such as claims and watches."""
        return self.cluster.client.requests.all() if self.is_started else []


_OPEN: set[Session] = set()
"""The sessions that are starting or running. They are closed when the program exits."""


def open_sessions() -> list[Session]:
    """Return this process's starting and running sessions. Call this in the event loop."""
    return [session for session in _OPEN if session.process is thread.this_process()]


async def close_all() -> None:
    """Close every blocking cluster in this process.

    Jobs and grant holders are stopped before any session closes, because they may use any cluster.
    """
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
    """Handle the garbage collection of a blocking cluster, unless the session is a parent
    process's.
    """
    if session.process is thread.this_process():
        session.on_collected()


_CLUSTERS: weakref.WeakSet[Any] = weakref.WeakSet()
"""All blocking clusters that have not been garbage collected, including closed ones."""


def embedded_clusters() -> list[Any]:
    """Return the blocking clusters whose server is embedded in this process."""
    return [cluster for cluster in _CLUSTERS.copy() if cluster.session().cluster.is_embedded]


def worker_pools() -> list[Pool]:
    """Return the unfinished queue and schedule workers of this process's blocking clusters."""
    return [pool for pool in unfinished_pools() if isinstance(pool.owner, ClusterBase)]


def _refuse_in_simulation() -> None:
    if SURROUNDINGS.get() is not None:
        raise UsageError(
            "folkmoot.sync cannot be simulated, because threads run in real time: test this code "
            "with the fixture folkmoot_servers"
        )


@internal("session", "run", "clean_up", "make")
class ClusterBase:
    """Base class of the blocking `Cluster`. Its session starts on first use, or on entering `with`.

    A forked child opens its own session, and never touches its parent's.
    """

    def __init__(self, cluster: AsyncCluster, _session_type: type[Session] = Session) -> None:
        _refuse_in_simulation()
        self._session_type = _session_type
        self._adopt(cluster)
        _CLUSTERS.add(self)

    def _adopt(self, cluster: AsyncCluster) -> None:
        self._session = session = self._session_type(cluster)
        self._finalizer = weakref.finalize(self, _on_collected, session)
        self._finalizer.atexit = False

    def session(self) -> Session:
        """Return the current session, after replacing one that belongs to a parent process or has
        become unusable.

        Raises `UsageError` in a forked child if the cluster's server is embedded in the parent.
        """
        process, session = thread.this_process(), self._session
        if session.process is not process or session.must_be_replaced:
            with process.lock:
                session = self._session
                if session.process is not process:
                    self._adopt(self._for_fork(session))
                elif session.must_be_replaced:
                    # Without this, the finalizers would keep one client alive for each failed
                    # start.
                    if session.has_failed:
                        self._finalizer.detach()
                    self._adopt(session.cluster.again())
                    # `close()` may have been called during the failed start.
                    self._session.is_closed = session.is_closed
        return self._session

    @property
    def _async(self) -> AsyncCluster:
        """The async cluster that this object wraps in the current process."""
        return self.session().cluster

    @staticmethod
    def _for_fork(session: Session) -> AsyncCluster:
        # The pytest plugin redirects the cluster to a test server, which a forked child can also
        # reach. A `memory://` cluster therefore stays usable after a fork in that case.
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
        """Await a release or other cleanup in the event loop, even if an enclosing grant is lost.

        A finalizer may call this in the loop's own thread. The cleanup is then only scheduled.
        """
        if thread.is_in_loop():
            thread.run_later(function)
        else:
            self.run(function, is_interruptible=False)

    def make(self, function: Callable[[], R]) -> R:
        """Call a function that uses the async client's state but does no I/O, and return its
        result.

        Once the cluster has started, the event loop owns that state, so the function runs there.
        If a key or value exceeds the local limit, this waits for the cluster's and tries again.
        """
        try:
            return thread.evaluate(function) if self.session().is_started else function()
        except TooLarge as error:
            may_wait = is_from_local_limit(error) and not thread.is_in_loop()
            if not (may_wait and self.run(lambda: wait_for_limits(self.session().cluster.client))):
                raise
        return thread.evaluate(function)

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
            return  # the embedded server belongs to the parent process
        if (pools := pools_of(self)) and not thread.is_in_loop():
            closers = self.session().closers
            closers.add(thread.this_caller())
            with suppress(ClosedError):  # the program has ended
                thread.run(partial(finish_jobs, pools, closers), is_interruptible=False)
        with process.lock:
            session = self.session()
            session.is_closed = True
        if thread.is_in_loop():  # the garbage collector has called this
            thread.run_later(session.close)
        elif process.thread is not None:
            with suppress(ClosedError):  # the program has ended
                thread.run(session.close, is_interruptible=False)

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
