"""What the classes of `folkmoot.sync` stand on: each has an asynchronous COUNTERPART, which does
the work in the event loop's thread (`thread.py`).

`generated.py` has the classes themselves, made from the asynchronous ones.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from types import TracebackType
from typing import TYPE_CHECKING, Any, Generic, Self, TypeVar

import anyio
import anyio.lowlevel

from folkmoot.core.diagnostics import loggers
from folkmoot.core.diagnostics.usage_hints import instead
from folkmoot.core.errors import ClosedError, FolkmootError, OperationTimeout, UsageError
from folkmoot.core.session.loan import NeedsLoop
from folkmoot.core.types import Duration, seconds
from folkmoot.primitives.base.proxy_recipe import recipe_of
from folkmoot.sync.cluster import (
    ClusterBase,
    Session,
    embedded_clusters,  # noqa: F401 - a released import path
    open_sessions,  # noqa: F401
)
from folkmoot.sync.direct.calls import DirectCall, borrow, may_call_directly
from folkmoot.sync.direct.patches import methods_of
from folkmoot.sync.runtime import thread
from folkmoot.sync.runtime.statement import unless_left, watched

if TYPE_CHECKING:
    from folkmoot.api.cluster import Cluster as AsyncCluster
    from folkmoot.sync.direct.loan import Loan

A = TypeVar("A")
R = TypeVar("R")
T = TypeVar("T")

logger = loggers.general

RESPONSE_WAIT_S = 1.0
"""So long a reader with a shorter timeout waits for the answer to a question of its own."""


def queue_call(cluster: ClusterBase, function: Callable[[], Awaitable[R]]) -> R:
    """Start a revocation or deletion for a finalizer in the loop's thread, which cannot wait.

    Returns None in place of the result, and logs any error.
    """

    async def perform() -> None:
        try:
            if not (session := cluster.session()).is_started:
                await session.start()
            await function()
        except FolkmootError as error:
            logger.warning("a call that a finalizer made has failed: %s", str(error))

    thread.run_later(perform)
    return None  # type: ignore[return-value]


def enter(cluster: ClusterBase, entered: object, counterpart: Any) -> None:
    """Enter the counterpart for `with entered`, whose `__exit__` is `watched`. It is left wherever
    Ctrl-C strikes.
    """

    async def leave(_: object = None) -> None:
        await counterpart.__aexit__(None, None, None)

    undo = unless_left(entered)
    cluster.run(counterpart.__aenter__, leave)
    undo.append(lambda: thread.run_later(leave))


class Proxy(Generic[A]):
    """One resource, as its type is used. Any number of threads may share it."""

    def __init__(self, cluster: ClusterBase, make: Callable[[AsyncCluster], A]) -> None:
        self._cluster = cluster
        self._make = make
        self._bind(cluster.session())
        self._run = cluster.run

    def _bind(self, session: Session) -> None:
        self._counterpart = self._create(session)
        session.note_proxy(self._counterpart)
        self._direct_methods = (
            methods_of(self._counterpart) if may_call_directly(self._counterpart) else None
        )
        self._session = session

    def _create(self, session: Session) -> A:
        """Return a new counterpart. Any thread may create a built-in one."""
        return self._make(session.cluster)

    def _borrow(self) -> Loan | None:
        """Return the loan of its session, if the calling code may use one now."""
        session, methods = self._session, self._direct_methods
        if methods is None or session.lane is None or methods.are_patched():
            return None
        return borrow(session.lane, session.process)

    def _run_method(self, method: Callable[[A], Awaitable[R]], *, is_simple: bool = True) -> R:
        """Await a method of the counterpart, on the direct path if it is a single operation."""
        if (process := self._session.process).written_at_exit is not None:
            process.note_write(self.name)
        if is_simple and (loan := self._borrow()) is not None:
            counterpart: Any = self._counterpart
            try:
                result: R = DirectCall(loan, counterpart._resource).run(method, counterpart)  # noqa: SLF001
            except NeedsLoop:
                self._session.back_off()
            else:
                return result
        return self._run(lambda: method(self._async))

    @property
    def _async(self) -> A:
        """The counterpart, in the session of this process."""
        session = self._cluster.session()
        if session is not self._session:
            self._bind(session)
        return self._counterpart

    @property
    def name(self) -> str:
        """The resource's name."""
        counterpart: Any = self._counterpart
        return str(counterpart.name)

    @property
    def cluster(self) -> Any:
        """The cluster that it belongs to."""
        return self._cluster

    def __repr__(self) -> str:
        return repr(self._counterpart)

    def __reduce__(self) -> tuple[Any, ...]:
        return type(self), (self._cluster, recipe_of(self._counterpart, self._session.cluster))

    def _owning(self, owned: bool) -> bool:
        """Pass on a write's `owned` argument."""
        if owned:
            self._cluster.session().note_session_state()
        return owned

    def _blocking_proxy(self, kind: type, args: tuple[Any, ...], options: dict[str, Any]) -> Any:
        """Return the blocking form of a custom proxy whose first argument is this object."""
        return self._cluster._blocking_proxy(kind, args, options)  # noqa: SLF001 - of this module


@instead(
    {
        "async with": "with ... as items:",
        "async for": "for item in items:",
        "await": "item = next(items)",
    }
)
class Reader(Generic[A, T]):
    """An iterator over what happens, to be entered with `with`. One thread reads at a time."""

    def __init__(self, cluster: ClusterBase, make: Callable[[], A]) -> None:
        self._cluster = cluster
        self._run = cluster.run
        self._make = make
        self._async = cluster.make(make)
        self._process = thread.this_process()
        self._buffered: tuple[T] | None = None
        """What was read, until the thread has it: Ctrl-C must not lose it on the way."""
        self._reading: tuple[thread.Call[Any], asyncio.Event] | None = None
        """The read that is under way, and what is set when it has ended."""
        self._is_entered = False

    def __enter__(self) -> Self:
        self._is_entered = True
        enter(self._cluster, self, self._async)
        return self

    @watched
    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        self.close()

    def close(self) -> None:
        """Close the reader from any thread, and end any iteration. Idempotent."""
        reader: Any = self._async
        if self._process is thread.this_process():  # a fork holds nothing of its parent's
            self._cluster.clean_up(lambda: reader.__aexit__(None, None, None))

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> T:
        if self._buffered is None:
            try:
                self._run(self._read)
            except StopAsyncIteration:
                raise StopIteration from None
        buffered, self._buffered = self._buffered, None
        assert buffered is not None, f"{self!r} has read nothing"
        return buffered[0]

    def get(self, *, timeout: Duration | None = None) -> T:
        """Wait for the next item.

        Args:
            timeout: Seconds to wait. `None` means no limit. A reader that must query the cluster
                can take up to a second, even with a shorter timeout.

        Returns:
            The next event or message.

        Raises:
            OperationTimeout: The timeout expired. No item is lost.
            ClosedError: The reader is closed.
        """
        timeout_s = None if timeout is None else seconds(timeout)

        async def read() -> None:
            limit = asyncio.timeout(None)
            timer = asyncio.create_task(self._time_out(limit, timeout_s or 0))
            try:
                async with limit:
                    await self._read()
            except TimeoutError:  # here, as in the thread it may come from a signal's handler
                if not limit.expired():
                    raise
                raise OperationTimeout(f"{self!r}: nothing arrived within the timeout") from None
            finally:
                timer.cancel()

        if self._buffered is None:
            try:
                self._run(self._read if timeout_s is None else read)
            except StopAsyncIteration:
                raise ClosedError(f"{self!r} was closed") from None
        buffered, self._buffered = self._buffered, None
        assert buffered is not None, f"{self!r} has read nothing"
        return buffered[0]

    async def _time_out(self, limit: asyncio.Timeout, timeout_s: float) -> None:
        """End a read, but not amid its question: one that polls would never hear the answer."""
        reader: Any = self._async
        await asyncio.sleep(timeout_s)
        with anyio.move_on_after(RESPONSE_WAIT_S - timeout_s):
            while reader._is_asking:  # noqa: ASYNC110, SLF001 - its other half
                await asyncio.sleep(0.001)
        limit.reschedule(0)

    async def _read(self) -> None:
        if not self._is_entered:
            raise UsageError(f"{self!r}: enter it first, with `with ... as items:`")
        # One that Ctrl-C has interrupted goes on for a moment, and may still get something.
        while self._reading is not None and self._reading[0].is_abandoned:
            await self._reading[1].wait()
        if self._buffered is not None:
            return
        reader: Any = self._async
        this_read = thread.present_call(), asyncio.Event()
        self._reading = (
            self._reading or this_read
        )  # beside another thread's, the counterpart refuses it
        try:
            self._buffered = (self._item(await reader.__anext__()),)
        finally:
            if self._reading is this_read:
                self._reading = None
            this_read[1].set()

    def _continuation(self, revision: int) -> A:
        """Return a new counterpart for a forked child, whose parent has read up to `revision`."""
        return self._cluster.make(self._make)

    def _item(self, item: Any) -> Any:
        """Return what the thread gets for an item of the counterpart."""
        return item

    def __repr__(self) -> str:
        return repr(self._async)
