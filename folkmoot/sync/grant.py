"""Grants as threads hold them: code that is told when its lock or leadership is lost.

A thread cannot be cancelled, so the code that a grant guards goes on when it is lost, until it

- calls anything of `folkmoot.sync`, or waits in such a call: that raises LockLost,
- asks `held.check()`, which does the same, or `held.lost`, a `threading.Event`,
- or ends: then leaving `with` raises LockLost.
"""

from __future__ import annotations

import asyncio
import threading
import warnings
from collections.abc import Awaitable, Callable, Iterable
from contextlib import AbstractAsyncContextManager, AbstractContextManager, ExitStack, suppress
from functools import partial, wraps
from inspect import (
    isasyncgenfunction,
    isawaitable,
    iscoroutine,
    iscoroutinefunction,
    isgeneratorfunction,
)
from operator import attrgetter
from types import AsyncGeneratorType, GeneratorType, TracebackType
from typing import TYPE_CHECKING, Any, Generic, NamedTuple, NoReturn, ParamSpec, Self, TypeVar
from weakref import finalize, ref

from folkmoot.api.lock_names import Key, lock_chooser, lock_timeout
from folkmoot.core.client import call_hook
from folkmoot.core.client.blocks import Statements
from folkmoot.core.diagnostics import loggers
from folkmoot.core.diagnostics.usage_hints import instead
from folkmoot.core.errors import LockTimeout, NotHeld, UsageError
from folkmoot.core.types import Duration
from folkmoot.primitives.base import grant_proxy as _held
from folkmoot.primitives.coordination import election
from folkmoot.primitives.grants import guarded_grant as _guarded_grant
from folkmoot.primitives.grants.guard import Role
from folkmoot.primitives.grants.guarded_grant import WrongFunction, claim_of
from folkmoot.primitives.grants.lease_claim import retract
from folkmoot.primitives.locking import locks
from folkmoot.primitives.locking.lock import Lock
from folkmoot.primitives.messaging import queue, schedule
from folkmoot.primitives.watching.callbacks import check_callback
from folkmoot.sync import shutdown
from folkmoot.sync.cluster import ClusterBase
from folkmoot.sync.direct.calls import borrow
from folkmoot.sync.direct.locks import DirectAcquire, DirectRelease
from folkmoot.sync.grants.holder import Holder
from folkmoot.sync.proxy import Proxy
from folkmoot.sync.runtime.blocks import Block, statement_frame, update_request
from folkmoot.sync.runtime.lost import Lost
from folkmoot.sync.runtime.statement import unless_left, watched
from folkmoot.sync.runtime.thread import (
    Caller,
    end_daemon,
    is_in_loop,
    is_left_behind,
    present_call,
    run_later,
    this_caller,
    this_process,
)

if TYPE_CHECKING:
    from folkmoot.api.cluster import Cluster as AsyncCluster
    from folkmoot.sync.direct.loan import Loan


V = TypeVar("V")
E = TypeVar("E", bound=_held.Entered)


@instead({"async with": "with grant:", "await": "grant.release()"})
class Grant:
    """Ownership of a lock, permits, leadership or a job, with a fencing token.

    `with grant` releases it on exit, and raises `GrantLost` if it was lost. A thread cannot be
    cancelled, so long-running code should use `check()` or `lost`.

    If you call `queue.run`, `schedule.run` or `election.run` under an outer lock or leadership and
    that is lost, the running function's `lost` event is set too. `run` raises the loss after the
    function returns. A queue job is redelivered without using an attempt.

    A grant belongs to no thread, and only code inside its block receives `GrantLost` or a re-entry
    error. Other requests that the same pool thread serves are unaffected. Folkmoot tells requests
    apart by their `contextvars` context or `ThreadPoolExecutor` job. If a custom pool leaves a
    block open between jobs, run each job with `contextvars.copy_context().run()`.

    A forked child does not inherit grants. Leaving an inherited `with` block raises `NotHeld`
    (`RuntimeError` for a mutex), unless an exception such as `SystemExit` ends it.

    A `with` statement releases the grant after an interrupt such as Ctrl-C. If the interrupt
    arrives just as an `ExitStack`, a double barrier or `hand_over()` is entered or left, the grant
    can remain held until the session ends. One that arrives between `hold()` and its `with` causes
    a harmless "never entered" warning.
    """

    def __init__(
        self, cluster: ClusterBase, counterpart: _guarded_grant.Grant, _caller: Caller | None = None
    ) -> None:
        self._cluster = cluster
        self._async = counterpart
        self._body = Holder(counterpart, _caller or present_call().caller)
        self._process = self._body.process
        self._entered: Block | None = None
        self._loan: Loan | None = None
        """The loan during which it was acquired, if that was on the direct path."""
        self._forgotten: finalize[..., Any] | None = None
        if self._body.claim.scope is not None:
            self._body.claim.handle = ref(self)

    @property
    def token(self) -> int:
        """The fencing token. It is greater than that of every earlier grant of this resource."""
        return self._async.token

    @property
    def part(self) -> int:
        """The number of permits held for a semaphore, otherwise 1."""
        return self._async.part

    @property
    def fence(self) -> tuple[int, int]:
        """The `(resource ID, token)` pair used when you pass `fence=grant` to a write."""
        return self._async.fence

    @property
    def held(self) -> bool:
        """Whether the grant is still held. The non-raising form of `check()`."""
        is_held = self._process is this_process() and self._async.held
        self._body.note_check()
        return is_held

    @property
    def lost(self) -> threading.Event:
        """An event that is set when the grant is lost, but not when it is released.

        It is also set in a forked child, which inherits no grants, and when the program exits while
        a daemon thread holds the grant.
        """
        if self._process is not this_process():
            gone = Lost()  # without the parent's callbacks
            gone.set()
            return gone
        self._body.claim.handle = None
        self._body.note_use()
        return self._body.lost

    def on_lost(self, callback: Callable[[], object]) -> None:
        """Register a callback for when `lost` is set. If it already is, the callback starts now.

        Args:
            callback: Called without arguments in a new thread. An `async def` runs there in its
                own asyncio event loop.
        """
        try:
            check_callback(callback, takes_argument=False)
        except UsageError as error:  # raising would stop programs that never lose a grant
            loggers.general.warning("%r.on_lost(): %s", self, error)
        self._body.claim.handle = None
        self._body.lost.add(callback)

    def check(self) -> None:
        """Verify that the grant is still held. Does no I/O and is safe in any thread.

        Raises:
            GrantLost: The grant was lost. The subclass, such as `LockLost`, matches the primitive.
            NotHeld: The grant was released, or this is a forked child.
        """
        if self._process is not this_process():
            raise NotHeld(f"process {self._process.number} holds {self!r}, and not its fork")
        try:
            self._async.check()
        finally:
            if self._body.role is Role.MUTEX:
                self._body.note_check()

    def release(self) -> None:
        """Release the grant to the next waiter. Idempotent.

        Raises:
            NotHeld: The grant was already lost, or this is a forked child.
        """
        if self._process is not this_process():
            self.check()
        if not self._release_directly(self._raise_if_lost):
            self._cluster.clean_up(partial(self._release, this_caller()))

    def __enter__(self) -> Self:
        undo = unless_left(self)
        self.check()
        if self._body.block is None:  # otherwise `enter` raises, and the open block continues
            undo.append(self._abandon)
        self._entered = self._body.enter()
        self._confirm_entry()
        return self

    def _confirm_entry(self) -> None:
        """Leave and raise if a loss, close or hand-over came just before the critical section."""
        claim = self._body.claim
        if claim.client.leaving is not None:
            self._cluster.clean_up(self._body.report_late_entry)
        if not claim.is_held:
            self.__exit__(None, None, None)
            self.check()  # one of the two raises

    @watched
    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        try:
            self._body.close_block()
            if self._process is this_process():
                if error is not None:
                    error = _unless_stray(error)
                body_ended = partial(self._body_ended, self._process.host.local.caller, error)
                if self._release_directly(body_ended):
                    self._body.leave()
                else:
                    self._cluster.clean_up(body_ended)
            elif error is None:
                self.check()  # a fork has run its parent's body
            if self._forgotten is not None:
                self._forgotten.detach()
        except BaseException:  # Ctrl-C, perhaps: nobody leaves it again
            self._abandon()
            raise

    def _release_directly(self, then: Callable[[], Awaitable[None]]) -> bool:
        """Release it on the direct path if possible. `then` runs if the loop has to finish that."""
        if self._loan is None:
            return False
        session, claim = self._cluster._session, self._body.claim  # noqa: SLF001 - of this package
        loan, self._loan = self._loan, None
        if borrow(session.lane, session.process, is_cleanup=True) is not loan:
            return False
        release = DirectRelease(loan, claim)
        if not release.run() and release.is_published:
            self._cluster.clean_up(partial(release.finish, then))
        return release.is_published

    async def _raise_if_lost(self) -> None:
        claim = self._body.claim
        if claim.ending is not None:
            raise NotHeld(str(claim.error(claim.ending)))

    async def _body_ended(self, caller: Caller, error: BaseException | None) -> None:
        await self._before_release(caller, has_returned=error is None)
        await self._async.body_ended(error)

    async def _release(self, caller: Caller) -> None:
        await self._before_release(caller, has_returned=True)
        await self._async.release()

    async def _before_release(self, caller: Caller, *, has_returned: bool = False) -> None:
        """This thread is about to say that its work has ended."""

    def _abandon(self, *, was_received: bool = True) -> None:
        """Release it without waiting, unless it is released already."""
        self._body.close_block()
        _end_as_cancelled(self._async, self._process, was_received=was_received)
        if self._forgotten is not None:  # Python would discard a Ctrl-C that arrives while it runs
            self._forgotten.detach()

    def __reduce__(self) -> NoReturn:
        raise _guarded_grant.cannot_be_sent(self)

    def __repr__(self) -> str:
        return repr(self._async)


class Term(Grant, Generic[V]):
    """The grant for one leadership term."""

    _async: election.Term[V]

    @property
    def number(self) -> int:
        """The leader's candidate number."""
        return self._async.number

    def proclaim(self, value: V | None, *, timeout: Duration | None = None) -> int:
        """Publish a new value for the leader. Watchers receive `Proclaimed`.

        Args:
            value: The value that other clients see for the leader.
            timeout: Seconds to wait for the response. `None` means no limit.

        Returns:
            The revision of the change.

        Raises:
            NotHeld: The term has ended.
        """
        return self._cluster.run(lambda: self._async.proclaim(value, timeout=timeout))

    def resign(self) -> None:
        """End the term now, like `release()`. The rest of the block runs unguarded."""
        self.release()


class Task(Grant, Generic[V]):
    """The grant for a job that is being processed.

    `with task` acknowledges the job if the block succeeds. It fails the job if the block raises an
    `Exception`, or calls `sys.exit()` with a failing code. Ctrl-C, or an exit from a signal
    handler, puts the job back without counting the attempt.

    While the cluster closes or the program exits, a block that returns is acknowledged only if it
    has not noticed `lost`. Otherwise it may have stopped halfway, so the job is put back.
    """

    _async: queue.Task[V]

    @property
    def id(self) -> int:
        """The job's ID, as returned by `Queue.put()`."""
        number: int = self._async.id
        return number

    @property
    def attempt(self) -> int:
        """The number of this delivery, starting at 1."""
        attempt: int = self._async.attempt
        return attempt

    @property
    def value(self) -> V:
        """The job's value, or an `Undecodable` if it cannot be decoded."""
        return self._async.value

    def fail(
        self, *, delay: Duration | None = None, is_hopeless: bool = False, reason: str = ""
    ) -> None:
        """Schedule the job for a retry, or dead-letter it if no attempts remain.

        Args:
            delay: Seconds until the retry. The default is the queue's `retry_delay`, doubled after
                each attempt until it reaches one hour.
            is_hopeless: Dead-letter the job immediately.
            reason: Text stored with a dead-lettered job, truncated to 200 bytes.

        Raises:
            NotHeld: The job was already lost.
        """
        self._cluster.clean_up(
            lambda: self._async.fail(delay=delay, is_hopeless=is_hopeless, reason=reason)
        )

    def put_back(self) -> None:
        """Return the job for immediate redelivery without counting the attempt."""
        self._cluster.clean_up(self._async.put_back)

    async def _before_release(self, caller: Caller, *, has_returned: bool = False) -> None:
        # A job that knew of a request to stop may have returned halfway.
        task = self._async
        task._has_returned = has_returned  # noqa: SLF001 - its counterpart
        task._was_told |= self._body.may_be_aware  # noqa: SLF001
        if is_left_behind(caller) and self._body.claim.is_held and not task._is_done:  # noqa: SLF001
            await _stay_behind([task])


class Firing(Grant):
    """The grant for one occurrence of a scheduled job."""

    _async: schedule.Firing

    @property
    def due(self) -> float:
        """The scheduled time, as a Unix timestamp."""
        return self._async.due


class Locks:
    """Several locks acquired together: `with cluster.locks("a", "b") as held`."""

    def __init__(self, cluster: ClusterBase, make: Callable[[AsyncCluster], locks.Locks]) -> None:
        make(cluster.session().cluster)  # or it raises, before anything is entered
        self._cluster = cluster
        self._make = make
        self._grants = locks.Grants[Grant]()
        self._stack = ExitStack()

    def obtain(self) -> locks.Grants[Grant]:
        """Acquire all the locks without guarding a block. Prefer `with`.

        Returns:
            The grants, keyed by lock name. You must release each one.

        Raises:
            LockTimeout: The timeout expired. None of the locks is held.
            Deadlock: Waiting would complete a cycle of holders that wait for each other.
        """
        cluster, make = self._cluster, self._make
        return obtain_all(cluster, Grant, lambda: make(cluster.session().cluster).obtain())

    def __enter__(self) -> locks.Grants[Grant]:
        """Wait for all of them, at most for the timeout; return the grants by name."""
        if self._grants:
            raise UsageError("these locks were entered before: ask the cluster for them again")
        unless_left(self).append(self._give_back_all)
        try:
            self._grants = self.obtain()
            with ExitStack() as stack:
                for grant in self._grants.values():
                    _release_when_forgotten(grant)
                    stack.enter_context(grant)
                self._stack = stack.pop_all()
        except BaseException:  # Ctrl-C, perhaps: then nobody leaves it
            for grant in self._grants.values():
                _retract(grant)
            raise
        return self._grants

    def _give_back_all(self) -> None:
        for grant in self._grants.values():
            _give_back(grant)

    @watched
    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        self._stack.__exit__(kind, error, trace)


def _unless_stray(error: BaseException) -> BaseException:
    """Return a block's error, but count a cancellation that `asyncio.run()` leaked as a failure.

    A real cancellation reaches a block only in a running loop, or from anyio, which adds a message.
    """
    is_in_loop = asyncio._get_running_loop()  # noqa: SLF001 - the public form raises
    if isinstance(error, asyncio.CancelledError) and not (error.args or is_in_loop):
        return RuntimeError("the block raised CancelledError, although nothing had cancelled it")
    return error


G = TypeVar("G", bound=Grant)
P = ParamSpec("P")
R = TypeVar("R")


@instead({"async with": "with ... as held:", "await": "with ... as held:"})
class Guarded(Generic[G]):
    """A single-use context manager that acquires a grant and guards its block."""

    _on_collection: Callable[[], object] = int
    """Warns until the object is used. After that it is `int`, a C function with no effect."""
    # Only C functions: Python would discard a signal handler's exception in a `def __del__`.
    __del__ = property(attrgetter("_on_collection"))

    def __init__(
        self,
        cluster: ClusterBase,
        kind: Callable[[ClusterBase, Any], G],
        make: Callable[[], _guarded_grant.Guarded[Any]],
        title: str,
        _request: LockRequest | None = None,
    ) -> None:
        self._cluster = cluster
        self._kind = kind
        self._request = _request
        self._make: Callable[[], _guarded_grant.Guarded[Any]] | None = make
        self._title = title
        self._grant: G | None = None
        text = f"{title} was never entered, so nothing was guarded: write `with`"
        self._on_collection = partial(warnings.warn, text, RuntimeWarning)

    def obtain(self) -> G:
        """Acquire the grant without guarding a block.

        Returns:
            The grant. You must enter or release it.

        Raises:
            UsageError: This object was already used.
        """
        make, self._make, self._on_collection = self._make, None, int
        if make is None:
            raise UsageError(f"{self._title} was entered before: create a new one for each block")
        self._grant = obtain(self._cluster, self._kind, lambda: make().obtain(), self._request)
        return self._grant

    def __enter__(self) -> G:
        undo, grant = unless_left(self), None
        try:
            grant = self.obtain()
            undo.append(lambda: _give_back(grant))
            _release_when_forgotten(grant)
            return grant.__enter__()
        except BaseException:  # Ctrl-C, perhaps: then nobody leaves it
            _retract(grant)
            raise

    @watched
    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        assert self._grant is not None, f"{self._title} is left and was not entered"
        self._grant.__exit__(kind, error, trace)

    def __repr__(self) -> str:
        return self._title


class LockRequest(NamedTuple):
    """The arguments of a `Lock.acquire()` that may take the direct path."""

    lock: Proxy[Any]
    timeout: Duration | None = None
    ttl: Duration | None = None
    label: str = ""


def obtain(
    cluster: ClusterBase,
    kind: Callable[[ClusterBase, Any], G],
    ask: Callable[[], Any],
    request: LockRequest | None = None,
) -> G:
    """Wait for a grant, and return it as a thread holds it. `request` describes what `ask` does.

    Call this directly, and without `*` or `**`: otherwise a signal handler can raise as it returns.
    """
    if request is not None and type(request.lock._found) is Lock:  # noqa: SLF001 - its counterpart
        loan = request.lock._borrow()  # noqa: SLF001
        if loan is not None:
            return _obtain_directly(loan, ask, request)  # type: ignore[return-value]

    async def ask_one() -> dict[str, Any]:
        return {"": await ask()}

    return obtain_all(cluster, kind, ask_one)[""]


def _obtain_directly(loan: Loan, ask: Callable[[], Any], request: LockRequest) -> Grant:
    lock, timeout, ttl, label = request
    cluster, session = lock._cluster, lock._session  # noqa: SLF001 - of this package
    caller = session.process.host.local.caller
    update_request(caller, is_acquiring=True)
    direct = DirectAcquire(loan, lock._found._resource, caller, timeout)  # noqa: SLF001
    try:
        counterpart = direct.send(_held.claim_options(ttl, label))
        if counterpart is not None:
            grant = Grant(cluster, counterpart, caller)
            grant._loan = loan  # noqa: SLF001 - of this module
            if direct.commit():
                return grant
        if direct.is_published:
            return obtain(cluster, Grant, direct.finish)
        session.back_off()
        return obtain(cluster, Grant, ask)
    except BaseException:
        direct.abandon()
        raise


def obtain_all(
    cluster: ClusterBase,
    kind: Callable[[ClusterBase, Any], G],
    ask: Callable[[], Awaitable[dict[str, Any]]],
) -> locks.Grants[G]:
    """Wait for several grants, and return them as a thread holds them."""

    obtained = locks.Grants[G]()

    async def wait() -> None:
        found, caller = await ask(), present_call().caller
        # A body that was asked to leave may need another lock to clean up, but no other job.
        is_job = any(isinstance(one, queue.Task) for one in found.values())
        if found and is_left_behind(caller) and (is_job or not shutdown.waits_for(present_call())):
            await _stay_behind(found.values())
        for name, counterpart in found.items():
            obtained[name] = kind(cluster, counterpart)

    async def give_back(_: None) -> None:
        for grant in obtained.values():
            _retract(grant)

    update_request(this_caller(), is_acquiring=True)
    cluster.run(wait, give_back)
    return obtained


def obtain_any(
    cluster: ClusterBase, what: Iterable[Any], timeout: Duration | None
) -> tuple[int, Any]:
    """Wait for the first of several things; return its position, and what it gives, as a thread
    has it.
    """
    waits = [_wait_of(one) for one in what]
    found: tuple[int, Any] = 0, None

    async def ask() -> dict[str, Any]:
        nonlocal found
        found = await cluster.session().cluster.wait_any(*waits, timeout=timeout)
        return {"": found[1]} if isinstance(found[1], _guarded_grant.Grant) else {}

    grants = obtain_all(cluster, thread_grant, ask)
    return found[0], grants.get("", found[1])


def _wait_of(what: Any) -> Any:
    """Return what the event loop knows a resource, or a method that waits for it, by."""
    if isinstance(what, partial):
        keywords = {name: getattr(one, "_async", one) for name, one in what.keywords.items()}
        return partial(_wait_of(what.func), *what.args, **keywords)
    if isinstance(what, Proxy):
        return what._async  # noqa: SLF001 - what it stands for
    owner = getattr(what, "__self__", None)
    return getattr(owner._async, what.__name__) if isinstance(owner, Proxy) else what  # noqa: SLF001


def thread_grant(cluster: ClusterBase, counterpart: Any) -> Grant:
    """Return the blocking form of an async grant."""
    if isinstance(counterpart, election.Term):
        return Term(cluster, counterpart)
    if isinstance(counterpart, queue.Task):
        return Task(cluster, counterpart)
    return Grant(cluster, counterpart)


def _give_back(grant: Grant | None) -> None:
    if grant is not None:
        grant._abandon()  # noqa: SLF001 - of this module


def _retract(grant: Grant | None) -> None:
    """Give back a grant that never reached its caller, unless another call of a lease has it."""
    if grant is not None:
        grant._abandon(was_received=False)  # noqa: SLF001 - of this module


def _end_as_cancelled(
    counterpart: _guarded_grant.Grant, process: object, *, was_received: bool = True
) -> None:
    """End a grant as a cancelled body does: unlike `release`, also one that is revoked."""

    async def drop() -> None:
        if not was_received:
            retract(claim_of(counterpart))
        await counterpart.body_ended(asyncio.CancelledError())

    if process is this_process():  # a fork holds nothing of its parent's
        run_later(drop)


def _release_when_forgotten(grant: Grant) -> None:
    """Give back what was obtained for a `with` that is never left: an ExitStack was forgotten."""
    forgotten = finalize(grant, _end_as_cancelled, grant._async, this_process())  # noqa: SLF001
    forgotten.atexit = False
    grant._forgotten = forgotten  # noqa: SLF001


async def _stay_behind(counterparts: Iterable[_guarded_grant.Grant]) -> None:
    """Give these back unused, and end the daemon thread."""
    for counterpart in counterparts:
        retract(claim_of(counterpart))
        with suppress(NotHeld):
            await counterpart.put_back()
    end_daemon()


def counterpart_of(grant: Any) -> Any:
    """Return what the event loop knows a grant by; anything else as it is, to be refused there."""
    return grant._async if isinstance(grant, Grant) else grant  # noqa: SLF001


def release_through(proxy: Proxy[Any], grant: object) -> None:
    """Implement `proxy.release(grant)`.

    A finalizer in the loop's thread has acquired nothing, so without an argument it releases the
    client's only grant that has no block.
    """
    if grant is None and is_in_loop():
        resource = proxy._async._resource  # noqa: SLF001 - its counterpart
        claims = [one for one in resource.client.requests.of(resource) if one.is_granted]
        bare = [one for one in claims if one.is_held and not one.has_block]
        if len(bare) != 1:
            raise NotHeld(
                f"a finalizer called release() on {proxy!r}, of which this client has {len(bare)} "
                "grants outside `with` blocks: call release() on the grant instead"
            )
        grant = _guarded_grant.Grant(bare[0])
    proxy.cluster.clean_up(lambda: proxy._async.release(counterpart_of(grant)))  # noqa: SLF001


def call_here(function: Callable[[V], R]) -> Callable[[V], Awaitable[R]]:
    """Return what calls a function in this thread, for a call that this thread waits for."""

    async def call(value: V) -> R:
        result: R = await present_call().call_back(lambda: function(value), lambda: None)
        return result

    return call


def finished_answer(function: Callable[..., Any], answer: R) -> R:
    """Return a function's answer. Raises where its body is yet to run, without the grant."""
    if isawaitable(answer) and not (asyncio.isfuture(answer) and answer.done()):
        if iscoroutine(answer):
            answer.close()
        raise WrongFunction(
            f"{function!r} is `async def`, which threads do not run: write `def`, or use "
            "`folkmoot` in place of `folkmoot.sync`"
        )
    # A decorator need not say what it wraps, so the answer tells. A context manager may hide it.
    inner: object = answer
    if isinstance(answer, AbstractContextManager | AbstractAsyncContextManager):
        inner = getattr(answer, "gen", None) or getattr(answer, "thing", None)  # of contextlib
    if isinstance(inner, GeneratorType | AsyncGeneratorType) and inner.__name__ != "<genexpr>":
        raise WrongFunction(
            f"{function!r} gives a generator, whose body would not run now: write it without "
            "`yield`, or return a list"
        )
    return answer


async def run_under(grant: G, function: Callable[[G], R]) -> R:
    """Call `function(grant)` as the grant's block, in the thread that waits for this task."""
    holder = grant._body  # noqa: SLF001 - of this module
    return await holder.run(
        lambda: finished_answer(function, call_hook.current.call(function, grant))
    )


def call_under(
    cluster: ClusterBase, function: Callable[[Any], R], kind: Callable[[ClusterBase, Any], Grant]
) -> Callable[[Any], Awaitable[R]]:
    """Return what calls `function(grant)` in the thread that waits for this: its guarded body."""

    async def lead(counterpart: Any) -> R:
        term, call = kind(cluster, counterpart), present_call()
        if is_left_behind(call.caller):
            await _stay_behind([counterpart])
        has_returned = False

        def in_thread(grant: Grant) -> R:
            nonlocal has_returned
            answer = finished_answer(function, function(grant))
            has_returned = True
            return answer

        try:
            return await run_under(term, in_thread)
        finally:
            await term._before_release(call.caller, has_returned=has_returned)  # noqa: SLF001

    return lead


class Entered(Proxy[E]):
    """What can be entered by itself, with `with lock:`."""

    def __init__(self, cluster: ClusterBase, make: Callable[[AsyncCluster], E]) -> None:
        super().__init__(cluster, make)
        self._statements = Statements[object]()
        self._held: dict[object, Grant] = {}
        """The grants of its open `with` statements, by claim."""

    def __enter__(self) -> Grant:
        undo, frame = unless_left(self), statement_frame()
        request = LockRequest(self)
        grant = obtain(self._cluster, Grant, lambda: self._async.hold().obtain(), request)
        claim = grant._body.claim  # noqa: SLF001 - of this module
        try:
            undo.append(lambda: self._undo_enter(claim, grant))
            self._held[claim] = grant
            self._statements.add(claim, frame)
            return grant.__enter__()
        except BaseException:
            self._undo_enter(claim, grant)
            raise

    @watched
    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        frame = statement_frame()
        claim = self._statements.take_only(frame)
        if claim is None:
            blocks = this_process().blocks.enclosing(this_caller())
            claim = self._statements.take(frame, [one.subject for one in blocks])
        if claim is None:
            raise UsageError(
                f"{self!r} has {len(self._held)} open blocks, and this code entered none of them: "
                "enter and leave the object that its hold() returns"
            )
        self._held.pop(claim).__exit__(kind, error, trace)

    def _undo_enter(self, claim: object, grant: Grant) -> None:
        self._statements.discard(claim)
        self._held.pop(claim, None)
        _give_back(grant)


def exclusive(
    lock_named: Callable[[str], Entered[Any]],
    name: str,
    key: Key | None,
    timeout: Duration | None,
    *,
    skip: bool,
) -> Callable[[Callable[P, Any]], Callable[P, Any]]:
    """Return what lets a function run under a lock (see `Cluster.exclusive`)."""
    chooser = lock_chooser(lock_named, name, key)
    timeout = lock_timeout(name, timeout, skip=skip)

    def ask(lock: Entered[Any]) -> Any:
        return lock._async.acquire(timeout=timeout)  # noqa: SLF001 - of this module

    def decorate(function: Callable[P, Any]) -> Callable[P, Any]:
        if iscoroutinefunction(function):
            raise UsageError(
                f"{function!r} is `async def`: use exclusive() of a cluster from folkmoot.open()"
            )
        if isgeneratorfunction(function) or isasyncgenfunction(function):
            raise UsageError(
                f"{function!r} is a generator, whose body would run without the lock: write "
                "`with cluster.lock(...)` in it"
            )
        choose = chooser(function)

        @wraps(function)
        def call(*args: P.args, **options: P.kwargs) -> Any:
            lock = choose(args, options)
            request = LockRequest(lock, timeout)
            try:
                # Not `lock.acquire`: a signal's handler may run in its wrapper, as that returns.
                grant = obtain(lock.cluster, Grant, partial(ask, lock), request)
            except LockTimeout:
                if skip:
                    return None
                raise
            try:
                with grant:
                    return finished_answer(function, function(*args, **options))
            except BaseException:  # Ctrl-C, perhaps, as it was entered
                _give_back(grant)
                raise

        return call

    return decorate
