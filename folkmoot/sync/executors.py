"""The executors of `concurrent.futures` at exit: their shutdown hooks, threads and pending calls.

Python has no public interface for any of these, so this module reads CPython's private names.
Without those of the hooks or threads, it leaves the shutdown to Python, and jobs get their grace
after the exit handlers. Without those of the calls, it treats every executor thread as busy.
"""

# ruff: noqa: SLF001 - see above

from __future__ import annotations

import inspect
import sys
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import CancelledError, Future
from contextlib import suppress
from functools import partial
from importlib import import_module
from typing import Any

from folkmoot.runtime.stacks import local_of, thread_stack
from folkmoot.runtime.system.clocks import monotonic

THREADS, PROCESSES = "concurrent.futures.thread", "concurrent.futures.process"


def intercept_shutdown(postpone: Callable[[], bool]) -> None:
    """Have Python call `postpone` before it shuts each kind of executor down. Idempotent.

    If that returns True, the executors keep working until `shut_down` is called.
    """
    # Each executor module registers its shutdown hook on import. That raises `RuntimeError` once
    # the main thread has ended.
    with suppress(RuntimeError, ImportError, AttributeError):
        originals = [import_module(name)._python_exit for name in (THREADS, PROCESSES)]
        owns(threading.main_thread())  # a missing name must fail here, and not during the exit
        hooks = vars(threading).get("_threading_atexits", [])
        for index, hook in enumerate(hooks):
            if _function_of(hook) in originals:
                hooks[index] = partial(_call_unless, postpone, hook)


def _function_of(hook: Callable[[], object]) -> object:
    if inspect.isfunction(hook):  # since Python 3.13, the hook is a lambda instead of a `partial`
        return inspect.getclosurevars(hook).nonlocals.get("func")
    return getattr(hook, "func", None)


def _call_unless(postpone: Callable[[], bool], hook: Callable[[], object]) -> None:
    if not postpone():
        hook()


def shut_down(*kinds: str) -> None:
    """Make all executors of these kinds refuse new calls, and wait for their threads."""
    for kind in kinds:
        sys.modules[kind]._python_exit()


def owns(thread: threading.Thread) -> bool:
    """Return whether a thread belongs to an executor, and so may not end before `shut_down`."""
    return thread in sys.modules[THREADS]._threads_queues or _manages_processes(thread)


def _manages_processes(thread: threading.Thread) -> bool:
    return thread in sys.modules[PROCESSES]._threads_wakeups


def wait_for_calls(threads: list[threading.Thread], deadline: float) -> list[threading.Thread]:
    """Wait for the calls submitted to these executor threads so far. Return the late threads.

    Later calls do not count, because jobs that share an executor can keep it busy forever.
    """
    late: set[threading.Thread] = set()
    # Wait for queued calls before running ones, so that a call cannot be missed as it moves from a
    # queue to a thread.
    for find in (_queued_calls, _running_calls):
        try:
            pending = [(thread, one) for thread in threads for one in find(thread)]
        except (AttributeError, LookupError, TypeError):  # a private name has changed
            pending = [(thread, thread) for thread in threads]
        late |= {thread for thread, one in pending if not _ends_by(deadline, one)}
    return [thread for thread in threads if thread in late]


def _ends_by(deadline: float, work: Future[Any] | threading.Thread) -> bool:
    timeout_s = max(deadline - monotonic(), 0)
    if isinstance(work, threading.Thread):
        work.join(timeout_s)
        return not work.is_alive()
    with suppress(CancelledError, TimeoutError):
        work.exception(timeout_s)
    return work.done()


def _queued_calls(thread: Any) -> Iterator[Future[Any] | threading.Thread]:
    if _manages_processes(thread):
        yield from (item.future for item in thread.pending_work_items.copy().values())
        return
    # Copy the attributes, because a thread deletes `_target` and `_args` when it ends.
    module, attributes = sys.modules[THREADS], vars(thread).copy()
    if attributes.get("_target") is module._worker and not module._threads_queues[thread].empty():
        # The executor's queue cannot be inspected, so submit a no-op. Once that has run, all
        # earlier calls have left the queue.
        with suppress(RuntimeError):
            if (executor := attributes["_args"][0]()) is not None:
                yield module.ThreadPoolExecutor.submit(executor, int)
                return
        yield thread  # its executor was dropped or shut down, so it ends after the last call


def _running_calls(thread: Any) -> Iterator[Future[Any]]:
    for frame in thread_stack(thread.ident):
        is_call = frame.f_code is sys.modules[THREADS]._WorkItem.run.__code__
        if is_call and (item := local_of(frame, "self")) is not None:
            yield item.future
