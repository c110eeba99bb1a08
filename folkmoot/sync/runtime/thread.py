"""Runs coroutines in the event loop of `folkmoot.sync` on behalf of threads and greenlets.

All clusters share one loop (`loop_thread.py`). A function that the application passes to an
operation (`map.modify`, `election.run`) runs in the waiting caller, so it cannot block the loop.

    a caller: run(function) ------post------> a task awaits function()
              waits on a lock <---release---- its result or exception

Each call knows the `with` blocks that enclose it (`blocks.py`). When a block's grant is lost, the
calls inside are cancelled and raise `GrantLost`, as do later calls until the block is left. Cleanup
calls are exempt (`call.py`). Code that makes no call is not stopped, and has to test `held.lost` or
`held.check()`.
"""

from __future__ import annotations

import sys
import threading
from collections.abc import Awaitable, Callable
from contextlib import suppress
from contextvars import copy_context
from functools import partial
from inspect import currentframe
from traceback import walk_stack
from typing import NoReturn, TypeVar

from folkmoot.core.diagnostics.usage_hints import warn
from folkmoot.core.errors import ClosedError, UsageError
from folkmoot.primitives.values.interruption import SafeThread
from folkmoot.runtime import native
from folkmoot.runtime.backend import running_loop
from folkmoot.sync.runtime.blocks import update_request
from folkmoot.sync.runtime.call import Call, present_call
from folkmoot.sync.runtime.host import Caller, Host, pass_gate
from folkmoot.sync.runtime.host_detection import detect_host
from folkmoot.sync.runtime.process import this_caller, this_process

__all__ = [
    "Call",
    "Caller",
    "end_daemon",
    "evaluate",
    "is_in_loop",
    "is_in_trio",
    "is_left_behind",
    "present_call",
    "run",
    "run_later",
    "this_caller",
    "this_process",
    "wake_loop",
    "warn_of_blocking",
]

R = TypeVar("R")


def run(
    function: Callable[[], Awaitable[R]],
    undo: Callable[[R], Awaitable[object]] | None = None,
    *,
    is_interruptible: bool = True,
) -> R:
    """Await `function()` in the event loop, block until it ends, and return or raise its outcome.

    If Ctrl-C or another exception interrupts the wait, the call is cancelled. If the function
    succeeds anyway, the loop awaits `undo(result)`, because the caller will never receive the
    result.

    Raises `GrantLost` if the grant of an enclosing block is lost, unless `is_interruptible` is
    false or the thread is allowed to clean up (see `Call._notice_loss`). Raises `UsageError` in the
    event loop's own thread. Once the program's exit is closing the sessions, any error in a thread
    other than the main one ends that thread silently.
    """
    process = this_process()
    thread = process.thread or process.start()
    caller = thread.host.local.caller
    if thread.lock_type is not threading.Lock and is_interruptible:
        _refuse_late_patch(thread.host)
    if thread.is_here:
        raise _cannot_wait()
    update_request(caller)
    blocks = process.blocks.enclosing(caller)
    call = Call(caller, thread, function, undo, blocks, is_interruptible=is_interruptible)
    del blocks  # a traceback that refers to this frame must not keep the blocks alive
    # A signal handler may raise at any point below. The call is then abandoned, whether or not it
    # has started.
    try:
        thread.post(call.start)
        return call.wait()
    except BaseException as error:
        if error is call.error:
            call.forget_error()
        elif process is this_process():
            with suppress(ClosedError):
                thread.post(call.abandon)
        if is_left_behind(caller) and (
            thread.is_closing or isinstance(error, ClosedError | SystemExit)
        ):
            raise caller.silent_exit from None
        raise


def evaluate(function: Callable[[], R]) -> R:
    """Call the regular function `function()` in the event loop, and return its result.

    This is cheaper than `run`, because it creates no task. The function must not acquire anything
    that needs releasing: if the caller is interrupted, the function still runs and its result is
    dropped.
    """
    process = this_process()
    thread = process.thread or process.start()
    if thread.is_here:
        return function()
    gate, context = thread.host.new_gate(), copy_context()
    results: list[R] = []
    errors: list[BaseException] = []

    def in_loop() -> None:
        try:
            results.append(context.run(function))
        except BaseException as error:  # noqa: BLE001 - raised in the caller
            errors.append(error)
        gate.release()

    try:
        thread.post(in_loop)
    except ClosedError:
        if is_left_behind(caller := this_caller()):
            raise caller.silent_exit from None
        raise
    pass_gate(gate)
    if errors:
        raise errors.pop()
    return results.pop()


def _is_loop_elsewhere() -> bool:
    thread = this_process().thread
    return thread is not None and not thread.is_here and not thread.is_closing


def _is_exposed_to_signals() -> bool:
    # Under gevent, a handler runs in whichever greenlet the signal interrupts.
    is_main = threading.current_thread() is threading.main_thread()
    return (is_main or native.gevent_patches("_thread")) and _is_loop_elsewhere()


SafeThread.is_elsewhere, SafeThread.is_needed = _is_loop_elsewhere, _is_exposed_to_signals
SafeThread.evaluate = evaluate


def _cannot_wait() -> UsageError:
    codes = (frame.f_code for frame, _ in walk_stack(currentframe()))
    finalizer = next((code.co_qualname for code in codes if code.co_name == "__del__"), None)
    return UsageError(
        f"{finalizer or 'this'} runs in the event loop of folkmoot.sync, and may not wait for it: "
        "a finalizer can only release, revoke and delete, and a codec cannot use the cluster. Make "
        "this call from your own thread"
    )


def _refuse_late_patch(host: Host) -> None:
    if type(detect_host()) is not type(host):
        raise UsageError(
            "gevent patched this process after folkmoot.sync had started its thread: call "
            "gevent.monkey.patch_all() before the first request to a cluster"
        )


def end_daemon() -> NoReturn:
    """Raise `SystemExit`, to end a thread silently while the program exits.

    Blocking the thread until the process ends could deadlock: an exit handler may join the thread,
    or need a lock that it holds, such as a logging handler's.
    """
    raise SystemExit


def is_in_loop() -> bool:
    """Whether this is the event loop's thread."""
    thread = this_process().thread
    return thread is not None and thread.is_here


def run_later(function: Callable[[], Awaitable[object]]) -> None:
    """Start `function()` as a task of the event loop, without waiting for it.

    A `FolkmootError` from the function is ignored. Does nothing if the loop is not running.
    """
    thread = this_process().thread
    if thread is not None:
        with suppress(ClosedError):
            thread.post(partial(thread.start_cleanup, function))


def wake_loop() -> None:
    """Wake the event loop, if it is running, so that it takes back the sockets that it has lent to
    calling threads (see `sync/direct/loan.py`).
    """
    thread = this_process().thread
    if thread is not None:
        with suppress(ClosedError):
            thread.post(int)


def is_left_behind(caller: Caller) -> bool:
    """Return whether the program is exiting and `caller` is not the main thread.

    Such a caller is usually a daemon thread. It can be any thread if a signal has interrupted
    Python's wait for the non-daemon threads.
    """
    thread = this_process().thread
    return thread is not None and thread.is_ending and not caller.is_main


def warn_of_blocking() -> None:
    """Warn if a blocking call would stall an application's asyncio or trio loop in this thread."""
    in_trio = "trio" in sys.modules and is_in_trio()
    in_asyncio = running_loop() is not None and not is_in_loop()
    # Jupyter and marimo run every cell inside an event loop. Cells run one at a time, so blocking
    # is harmless.
    if (in_trio or in_asyncio) and sys.modules.keys().isdisjoint(("ipykernel", "marimo")):
        warn(
            "folkmoot.sync blocks the event loop that runs in this thread: use folkmoot.open() and "
            "await there, or call this in a thread (asyncio.to_thread, trio.to_thread)",
            RuntimeWarning,
        )


def is_in_trio() -> bool:
    """Whether a trio task runs in this thread. trio must be in `sys.modules`."""
    try:
        return bool(sys.modules["trio"].lowlevel.in_trio_task())
    except AttributeError:  # another thread is still importing trio
        return False
