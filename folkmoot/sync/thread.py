"""The event loop of `folkmoot.sync`, in a thread of its own, and calls into it from other threads.

All clusters that are opened through `folkmoot.sync` live in this ONE loop, whichever thread uses
them, and it runs nothing of the application: functions that are given to an operation
(`map.modify`, `election.run`) are called in the thread that called the operation, which waits for
it anyway.

    a thread: run(function) --call_soon_threadsafe--> a task awaits function()
              waits in a lock <------release--------- its result, or what it raised

A CALLER is a thread that calls into the loop. Each call knows the blocks that enclose it
(`blocks.py`). When a block's grant is lost, the calls inside are cancelled and raise LockLost (or
LeadershipLost), and so does each later call, until the guarded body is left: what cancellation is
for a task. Code that calls nothing here is not stopped; it has `held.lost` and `held.check()`.

A FORK copies neither the thread nor the sessions. The child makes a new thread with its first call,
and never touches the old event loop again, which shares its selector and sockets with the parent.
It copies what the thread had half done, though: a lock that it held, a module that it was loading.
So the thread stands still while a fork is made.
"""

from __future__ import annotations

import asyncio
import atexit
import contextvars
import os
import socket
import sys
import threading
from asyncio import _get_running_loop  # what `asyncio` offers to event loops
from collections import deque
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from importlib import import_module
from typing import Any, Generic, NoReturn, Protocol, TypeVar
from weakref import ref

import anyio
import anyio.lowlevel
import anyio.to_thread

from folkmoot.core.client.blocks import ENCLOSING
from folkmoot.core.errors import ClosedError, FolkmootError, UsageError
from folkmoot.core.usage_hints import warn
from folkmoot.sync.blocks import Block, Blocks
from folkmoot.sync.log_thread import LogThread
from folkmoot.transport.backend import ON_BEHALF_OF

R = TypeVar("R")

END_WITHIN_S = 2.0
"""The end of the program waits so long for sessions to be closed; else they expire by themselves.
"""
LEAVE_WITHIN_S = 0.5
"""The end of the program waits so long for daemon threads to leave what a lock guards."""
LOG_WITHIN_S = 0.5
"""It waits so long for handlers to take what the event loop has logged; so does a fork."""
STILL_S = 2.0
"""A fork waits so long for the event loop to stand still, if something blocks it."""
_INTERRUPTIBLE_S = 0.2 if sys.platform == "win32" else -1
"""Waiting for a lock lets Ctrl-C in at once, but on Windows only between two waits."""


class Caller:
    """A thread, as it uses this package. Only the thread itself changes it."""

    __slots__ = ("__weakref__", "thread")

    def __init__(self) -> None:
        self.thread = threading.current_thread()

    @property
    def is_alive(self) -> bool:
        """Whether it runs. `Thread.is_alive` denies that after a signal has interrupted `join`."""
        if self.thread is threading.main_thread():  # that one is listed for good
            return self.thread.is_alive()
        return self.thread in threading.enumerate()


class _Local(threading.local):
    def __init__(self) -> None:
        self.caller = Caller()


def this_caller() -> Caller:
    """Return the one that stands for this thread."""
    return this_process().local.caller


class Call(Generic[R]):
    """One call of a thread into the event loop.

    - `_gate` is released by the loop: when the call has ended, or has something for the thread to
      do, which is in `_request` then.
    - `error` is what the function has raised.
    - It is cancelled by `_scope`, never by `Task.cancel`: that skips a task which has not begun,
      and breaks through shields.
    """

    __slots__ = (
        "__weakref__",
        "_called_back",
        "_caller",
        "_context",
        "_function",
        "_gate",
        "_interruption",
        "_is_abandoned",
        "_is_interruptible",
        "_is_over",
        "_request",
        "_scope",
        "_task",
        "_thread",
        "_undo",
        "_value",
        "blocks",
        "error",
    )

    def __init__(
        self,
        caller: Caller,
        thread: LoopThread,
        function: Callable[[], Awaitable[R]],
        undo: Callable[[R], Awaitable[object]] | None,
        blocks: list[Block],
        *,
        is_interruptible: bool,
    ) -> None:
        self.blocks = blocks
        """The blocks that enclose it."""
        self.error: BaseException | None = None
        self._caller = caller
        self._thread = thread
        self._function = function
        self._undo = undo
        self._is_interruptible = is_interruptible
        self._context = contextvars.copy_context()
        self._gate = threading.Lock()
        self._gate.acquire()
        self._task: asyncio.Task[None] | None = None
        self._scope: anyio.CancelScope | None = None
        """Around the function, while that runs."""
        self._is_abandoned = False
        self._is_over = False
        self._request: Callable[[], None] | None = None
        self._called_back: asyncio.Event | None = None
        """Set once the thread has done what is in `_request`, or never will."""
        self._interruption: FolkmootError | None = None
        self._value: Any = None

    @property
    def is_abandoned(self) -> bool:
        """Whether nobody waits for it any more, though it may still run."""
        return self._is_abandoned

    # In the thread that calls

    def wait(self) -> R:
        """Return what the function returned, or raise what it raised."""
        process = _PROCESS
        while True:
            while not self._gate.acquire(timeout=_INTERRUPTIBLE_S):
                pass
            request, self._request = self._request, None
            if request is None:
                break
            request()
            if process is not _PROCESS:
                raise UsageError(
                    f"process {os.getpid()} was forked in a function that process {process.number} "
                    "has called: end it there, with os._exit()"
                )
        if self.error is not None:
            raise self.error
        value: R = self._value
        return value

    # In the event loop

    @property
    def caller(self) -> Caller:
        """The thread that waits for it."""
        return self._caller

    def start(self) -> None:
        """Begin, in a task of its own."""
        self._task = self._thread.loop.create_task(self._run(), context=self._context)

    async def _run(self) -> None:
        ON_BEHALF_OF.set(self._caller)
        _PRESENT.set(ref(self))
        if self.blocks:
            ENCLOSING.set([block.subject for block in self.blocks])
            for block in self.blocks:
                block.calls.add(self.interrupt)
            self._notice_loss()
        self.error = self._interruption
        try:
            if self.error is None:
                with anyio.CancelScope() as self._scope:
                    if self._is_abandoned:  # it begins all the same: a release has to be sent
                        self._scope.cancel()
                    self._value = await self._function()
                if self._scope.cancelled_caught:
                    self.error = self._interruption or ClosedError("nobody waits for this call")
        except asyncio.CancelledError as error:
            self.error = _ended() if self._thread.is_closing else error  # else the application's
        except BaseException as error:  # noqa: BLE001 - raised in the thread
            self.error = error
        for block in self.blocks:
            block.calls.discard(self.interrupt)
        self.blocks = []
        # The task is to be freed here: in the thread, its finalizers would swallow a Ctrl-C.
        self._task, self._scope, self._is_over = None, None, True
        if self._is_abandoned:
            self._give_back()
        self._open()

    def _open(self) -> None:
        """Let the thread go on. Where it was interrupted, it has left the gate open."""
        if self._gate.locked():
            self._gate.release()

    def interrupt(self, error: FolkmootError) -> None:
        """End it with this error, unless it is to clean up."""
        if self._is_interruptible and self._interruption is None:
            self._interruption = error.with_traceback(None)
            if self._scope is not None:
                self._scope.cancel()

    def abandon(self) -> None:
        """Nobody waits any more. What it has obtained by now is given back."""
        self._is_abandoned = True
        if self._called_back is not None:
            self._called_back.set()
        if self._scope is not None:
            self._scope.cancel()
        elif self._is_over:
            self._give_back()

    def _give_back(self) -> None:
        if self._undo is not None and self.error is None:
            _keep(self._thread.loop.create_task(_quietly(self._undo, self._value)))

    async def call_back(self, function: Callable[[], Any], cancelled: Callable[[], None]) -> Any:
        """Run a function in the thread that waits for this call, and return what it returns.

        Cancelled, it calls `cancelled`, and still waits for the function, which cannot be stopped.
        What that returns or raises counts for nothing then, nor once a grant around the call is
        lost: it may have ended for that reason. Only Ctrl-C and an exit go on.
        """
        await self._end_if_interrupted()
        ended = self._called_back = asyncio.Event()
        outcome: list[Any] = [None, None]
        process = _PROCESS

        def run_there() -> None:
            try:
                outcome[0] = function()
            except BaseException as error:
                if process is not _PROCESS:
                    raise  # in a fork, that nobody waits for
                outcome[1] = error
            if process is _PROCESS:
                self._thread.post(ended.set)

        self._request = run_there
        self._open()
        try:
            try:
                await ended.wait()
            except asyncio.CancelledError:
                cancelled()
                with anyio.CancelScope(shield=True):
                    await ended.wait()
                raise
            await self._end_if_interrupted()
        except asyncio.CancelledError:
            if outcome[1] is None or isinstance(outcome[1], Exception):
                raise
        if outcome[1] is not None:
            raise outcome[1]
        return outcome[0]

    def _notice_loss(self) -> None:
        """Consult the clock, as the event loop may not have noticed a loss yet."""
        for block in self.blocks:
            if (lost := block.why_lost()) is not None:
                self.interrupt(lost)

    async def _end_if_interrupted(self) -> None:
        self._notice_loss()
        await anyio.lowlevel.checkpoint_if_cancelled()


_PRESENT: contextvars.ContextVar[ref[Call[Any]]] = contextvars.ContextVar("folkmoot_call")
"""Weak, as the call has this context: each would be left to the garbage collector, and every next
one built in cold memory.
"""


def present_call() -> Call[Any]:
    """Return the call for which this task of the event loop works."""
    call = _PRESENT.get()()
    assert call is not None, "a call lives while its task does"
    return call


_KEPT: set[asyncio.Task[Any]] = set()


def _keep(task: asyncio.Task[Any]) -> None:
    """Hold a task until it is done: asyncio does not."""
    _KEPT.add(task)
    task.add_done_callback(_KEPT.discard)


async def _quietly(function: Callable[[Any], Awaitable[object]], value: object) -> None:
    with suppress(FolkmootError):  # it ends with its session
        await function(value)


def _ended() -> ClosedError:
    return ClosedError("the event loop of folkmoot.sync has ended with the program")


class _Loop(asyncio.SelectorEventLoop):
    """An event loop that a fork leaves alone, also when the child's interpreter ends: closing it
    there would take the parent's sockets out of the selector that both share.
    """

    def __init__(self) -> None:
        super().__init__()
        self._process = os.getpid()

    def is_closed(self) -> bool:
        return os.getpid() != self._process or super().is_closed()

    async def getaddrinfo(self, *args: Any, **options: Any) -> Any:
        """Look a name up without asyncio's executor: that ends as soon as the main thread returns,
        and other threads may work on for days.
        """
        look_up = partial(socket.getaddrinfo, *args, **options)
        try:
            return await anyio.to_thread.run_sync(look_up, abandon_on_cancel=True)
        except RuntimeError:  # no thread can be started; some versions of Python refuse it then
            return look_up()


class LoopThread:
    """The event loop, and the thread that runs it until the program ends."""

    def __init__(self) -> None:
        self.loop = _Loop()  # here, as it logs: see `log_thread._is_enabled`
        self.is_ending = False
        """Whether the program ends: nobody waits for other threads any more."""
        self.is_closing = False
        """Whether its sessions are being closed, then."""
        self._posted: deque[Callable[[], object]] = deque()
        self._wake: Callable[[], object]
        self._is_ready = threading.Event()
        self._failure: Exception | None = None
        """Why it could not start: no descriptors are left, say."""
        self._is_stopped = False
        self._resumed = threading.Event()
        self._stopping: asyncio.Event
        self._thread = threading.Thread(target=self._run, name="folkmoot.sync", daemon=True)
        self._thread.start()
        self._is_ready.wait()
        if self._failure is not None:
            raise self._failure
        self.logs = LogThread(lambda: self.is_here and _PROCESS.thread is self)

    @property
    def is_here(self) -> bool:
        """Whether this is the thread that asks."""
        return self._thread.ident == threading.get_ident()

    def post(self, function: Callable[[], object]) -> None:
        """Call `function()` in the event loop, soon. Raises ClosedError once that has ended."""
        if self._is_stopped or sys.is_finalizing():  # then Python has frozen all daemon threads
            raise _ended()
        self._posted.append(function)
        self._wake()

    def pause(self) -> None:
        """Have it stand still, between two of its steps, until `resume`; for STILL_S at most."""
        standing, self._resumed = threading.Event(), threading.Event()
        resumed = self._resumed

        def stand_still() -> None:
            standing.set()
            resumed.wait(STILL_S)

        with suppress(ClosedError):
            self.post(stand_still)
            standing.wait(STILL_S)

    def resume(self) -> None:
        """Go on."""
        self._resumed.set()

    def stop(self) -> None:
        """End it, and all that still runs in it. From another thread."""
        self.post(self._stopping.set)
        self._is_stopped = True
        self._thread.join(END_WITHIN_S)

    def _run(self) -> None:
        # A call brings its caller's context along, in which `anyio.run` may have noted that trio
        # runs. anyio asks sniffio, if that is installed, and there a thread's word comes first.
        with suppress(ImportError, AttributeError):
            import_module("sniffio").thread_local.name = "asyncio"
        try:
            with asyncio.Runner(loop_factory=lambda: self.loop) as runner:
                runner.run(self._serve())
        except Exception as error:
            if self._is_ready.is_set():
                raise
            self._failure = error
            self._is_ready.set()

    async def _serve(self) -> None:
        loop = self.loop
        self._stopping = asyncio.Event()
        if hasattr(os, "eventfd"):  # a third less than what asyncio does: one read, no exception
            descriptor = os.eventfd(0, os.EFD_NONBLOCK | os.EFD_CLOEXEC)
            self._wake = partial(os.eventfd_write, descriptor, 1)

            def woken() -> None:
                os.eventfd_read(descriptor)
                self._take_posted()

            loop.add_reader(descriptor, woken)
        else:
            self._wake = partial(loop.call_soon_threadsafe, self._take_posted)
        self._is_ready.set()
        await self._stopping.wait()

    def _take_posted(self) -> None:
        while self._posted:
            self._posted.popleft()()


class Process:
    """What there is once per process: the thread, once it is needed."""

    def __init__(self) -> None:
        self.number = os.getpid()
        self.thread: LoopThread | None = None
        self.lock = threading.RLock()
        self.local = _Local()
        self.blocks = Blocks()

    def start(self) -> LoopThread:
        """Return the thread; start it if this is the first call."""
        with self.lock:
            if self.thread is None:
                if sys.is_finalizing():
                    raise _ended()
                started = LoopThread()
                if self.thread is None:
                    self.thread = started
                else:  # a signal's handler has called in between
                    started.stop()
                _end_with_multiprocessing()
            return self.thread


_PROCESS = Process()
_CHILD_OF: dict[Process, Process] = {}
"""Has those of the parent and its parents: kept, so that nothing in them is ever closed."""


def run(
    function: Callable[[], Awaitable[R]],
    undo: Callable[[R], Awaitable[object]] | None = None,
    *,
    is_interruptible: bool = True,
) -> R:
    """Await `function()` in the event loop, while this thread waits; return its result.

    Interrupted by Ctrl-C, it is cancelled, and `undo` awaited with what it has returned by then.

    Raises what it raises; LockLost or LeadershipLost where a grant that guards this code is lost
    (never if not `is_interruptible`); UsageError in the event loop's own thread; SystemExit, in
    place of any error, in a thread that the program's end has left behind without sessions.
    """
    process = this_process()
    caller, thread = process.local.caller, process.thread or process.start()
    if thread.is_here:
        raise UsageError("this runs in the event loop of folkmoot.sync, and may not wait for it")
    blocks = process.blocks.enclosing(caller)
    call = Call(caller, thread, function, undo, blocks, is_interruptible=is_interruptible)
    del blocks  # a traceback must not keep them open
    # A signal's handler may raise between any two steps: what has begun is abandoned then.
    try:
        thread.post(call.start)
        return call.wait()
    except BaseException as error:
        if error is not call.error and process is _PROCESS:
            with suppress(ClosedError):
                thread.post(call.abandon)
        if is_left_behind(caller) and (thread.is_closing or isinstance(error, ClosedError)):
            end_daemon()
        raise


def end_daemon() -> NoReturn:
    """End a thread that the program has left behind, without a traceback.

    It must not wait for the process to be gone: the end may need a lock that it holds, as that of a
    logging handler, or may join it.
    """
    raise SystemExit


def this_process() -> Process:
    """Return the one that stands for this process: another one in a fork."""
    process = _PROCESS
    if process.number != os.getpid():  # uWSGI forks without telling Python
        _forked(process)
    return _PROCESS


def is_in_loop() -> bool:
    """Whether this is the event loop's thread."""
    thread = this_process().thread
    return thread is not None and thread.is_here


def run_later(function: Callable[[], Awaitable[object]]) -> None:
    """Await `function()` in the event loop, if that runs, and wait for nothing."""
    thread = this_process().thread
    if thread is not None:

        async def call(_: object) -> None:
            await function()

        with suppress(ClosedError):
            thread.post(lambda: _keep(thread.loop.create_task(_quietly(call, None))))


def is_left_behind(caller: Caller) -> bool:
    """Whether the program ends around this thread. It need not be a daemon: a signal ends Python's
    wait for the others.
    """
    is_ending = _PROCESS.thread is not None and _PROCESS.thread.is_ending
    return is_ending and caller.thread is not threading.main_thread()


class AtTheEnd(Protocol):
    """What is done about the sessions when the program ends. In the event loop."""

    def ask_holders(self, me: Caller) -> bool:
        """Ask the other threads to give back what they hold; tell whether there are any."""

    def end_waits(self, me: Caller) -> bool:
        """Revoke the grants of other threads that wait in a call; tell whether there are any."""

    async def close(self) -> None:
        """Close all."""


_AT_THE_END: list[AtTheEnd] = []


def before_the_end(sessions: AtTheEnd) -> None:
    """Have these closed when the program ends, in a bounded time."""
    _AT_THE_END.append(sessions)


def _end_with_multiprocessing() -> None:
    """Have a worker of a pool close its sessions: it ends without Python's `atexit`."""
    for package in ("multiprocessing", "billiard"):  # Celery's is the second
        if f"{package}.util" in sys.modules:
            util: Any = import_module(f"{package}.util")  # another thread may still be loading it
            if hasattr(util, "Finalize") and hasattr(util, "register_after_fork"):
                _finalize_with(util, package, _PROCESS)
                # A forkserver's child forgets finalizers after it has loaded the main module.
                util.register_after_fork(_PROCESS, partial(_finalize_with, util, package))


def _finalize_with(util: Any, package: str, process: Process) -> None:
    if process is _PROCESS:
        util.Finalize(None, _end_in_worker, (package,), exitpriority=0)


def _end_in_worker(package: str) -> None:
    """Other processes call this, too, from an `atexit` function which may come before those of the
    application. They have `_end` in its own turn, and so does a worker that was spawned.
    """
    module: Any = sys.modules[package]
    is_worker = module.current_process()._parent_pid is not None  # noqa: SLF001 - both have it
    if is_worker and module.get_start_method(allow_none=True) != "spawn":
        _end_after_threads()


def _end_after_threads() -> None:
    """Unlike `atexit`, multiprocessing calls this BEFORE it waits for the threads that are no
    daemons. Some end only once it does (those of an executor), so another thread waits for them.
    """

    def others() -> list[threading.Thread]:
        me = threading.current_thread()
        return [t for t in threading.enumerate() if t is not me and not t.daemon and t.is_alive()]

    def wait_and_end() -> None:
        while found := others():
            found[0].join()
        _end()

    if others():
        threading.Thread(target=wait_and_end, name="folkmoot.sync ends", daemon=False).start()
    else:
        _end()


def _end() -> None:
    thread, me = this_process().thread, this_caller()
    if thread is None or thread.is_closing:
        return

    async def finish() -> None:
        thread.is_ending = True
        # Daemon threads work until the process is gone: closed now, the sessions would hand their
        # locks to others too early. Left open, they expire after that.
        thread.is_closing = await _have_left(me)
        # Who waits in a call cannot look at `lost`. Not earlier: the call may be its cleaning up.
        if not thread.is_closing and [one for one in _AT_THE_END if one.end_waits(me)]:
            thread.is_closing = await _have_left(me)
        if thread.is_closing:
            with anyio.move_on_after(END_WITHIN_S):
                for sessions in _AT_THE_END:
                    await sessions.close()

    run(finish, is_interruptible=False)
    if thread.is_closing:
        thread.stop()
    thread.logs.flush(LOG_WITHIN_S)


async def _have_left(me: Caller) -> bool:
    """Wait a while for other threads to leave what grants guard; tell whether all have."""
    with anyio.move_on_after(LEAVE_WITHIN_S):
        while _ask_to_leave(me):  # noqa: ASYNC110 - threads tell nobody
            await anyio.sleep(0.01)
        return True
    return False


def _ask_to_leave(me: Caller) -> bool:
    """Ask the code of other threads that holds grants to leave; tell whether some still runs."""
    return bool([one for one in _AT_THE_END if one.ask_holders(me)])


def _before_fork() -> None:
    this_process().lock.acquire()
    thread = _PROCESS.thread
    if thread is not None and not thread.is_here:
        thread.pause()
        thread.logs.flush(LOG_WITHIN_S)


def _after_fork() -> None:
    if _PROCESS.thread is not None:
        _PROCESS.thread.resume()
    _PROCESS.lock.release()


def _forked(parent: Process | None = None) -> None:
    global _PROCESS  # noqa: PLW0603 - a fork is another process
    _PROCESS = _CHILD_OF.setdefault(parent or _PROCESS, Process())  # two threads may notice it


def warn_of_blocking() -> None:
    """Say so where an event loop of the application runs in this thread: it stands still."""
    in_trio = "trio" in sys.modules and _is_in_trio()
    # A notebook's cells run in an event loop, one at a time.
    if (in_trio or _get_running_loop() is not None) and "ipykernel" not in sys.modules:
        warn(
            "folkmoot.sync blocks the event loop that runs in this thread: use folkmoot.open() and "
            "await there, or call this in a thread (asyncio.to_thread, trio.to_thread)",
            RuntimeWarning,
        )


def _is_in_trio() -> bool:
    try:
        return bool(sys.modules["trio"].lowlevel.in_trio_task())
    except AttributeError:  # another thread is still loading it
        return False


atexit.register(_end)
if hasattr(os, "register_at_fork"):
    os.register_at_fork(before=_before_fork, after_in_parent=_after_fork, after_in_child=_forked)
