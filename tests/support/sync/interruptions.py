"""Interrupt a blocking call, or make it in another thread."""

from __future__ import annotations

import dis
import gc
import itertools
import sys
import threading
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from types import FrameType


def started(function: Callable[[], object]) -> Future[object]:
    """Call a function in a daemon thread, so that a hang does not block the process's exit."""
    future: Future[object] = Future()

    def run() -> None:
        try:
            future.set_result(function())
        except BaseException as error:  # noqa: BLE001 - the future re-raises it
            future.set_exception(error)

    threading.Thread(target=run, daemon=True).start()
    return future


class SoftTimeLimit(Exception):
    """The exception that a signal handler raises in these tests."""


def is_a_moment(frame: FrameType, event: str) -> bool:
    """Return whether to inject a signal handler's exception at this profiler event.

    Python runs handlers at the start of a function, and after a call to C or with `*args`.
    Finalizers and generator expressions are excluded, because Python may print and discard their
    exceptions.
    """
    code, caller = frame.f_code, frame.f_back
    if code.co_name in ("__del__", "<genexpr>", "remove", "_remove"):
        return False
    if code.co_qualname == "finalize.__call__":
        return False
    if event == "return" and caller is not None:
        return dis.opname[caller.f_code.co_code[caller.f_lasti]] == "CALL_FUNCTION_EX"
    return event in ("call", "c_return")


def strike(function: Callable[[], object], moment: int) -> SoftTimeLimit | None:
    """Call it, and raise at such a moment. Return that, with its frames; None: there are fewer."""
    moments, raised = itertools.count(), list[SoftTimeLimit]()

    def profile(frame: FrameType, event: str, _: object) -> None:
        if is_a_moment(frame, event) and next(moments) == moment:
            raised.append(SoftTimeLimit(frame.f_code.co_qualname, frame.f_back.f_code.co_qualname))
            raise raised[0]

    gc.disable()  # its finalizers are not of this call
    try:
        sys.setprofile(profile)
        function()
    except SoftTimeLimit:
        pass
    finally:
        sys.setprofile(None)
        gc.enable()
    return raised[0] if raised else None


def elsewhere(function, *args):
    with ThreadPoolExecutor(1) as pool:
        return pool.submit(function, *args).result()
