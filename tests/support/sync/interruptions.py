"""Interrupt a blocking call, or make it in another thread."""

from __future__ import annotations

import dis
import threading
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from types import FrameType


def started(function: Callable[[], object]) -> Future[object]:
    """Call it in a thread that the tests do not wait for, should it hang."""
    future: Future[object] = Future()

    def run() -> None:
        try:
            future.set_result(function())
        except BaseException as error:  # noqa: BLE001 - for who waits
            future.set_exception(error)

    threading.Thread(target=run, daemon=True).start()
    return future


class SoftTimeLimit(Exception):
    """What a signal's handler raises."""


def is_a_moment(frame: FrameType, event: str) -> bool:
    """Whether Python runs a signal's handler here: where a function begins, and after one that is
    in C or was called with `*args`. What finalizers and generators raise, it may print and drop.
    """
    code, caller = frame.f_code, frame.f_back
    if code.co_name in ("__del__", "<genexpr>", "remove", "_remove"):
        return False
    if code.co_qualname == "finalize.__call__":
        return False
    if event == "return" and caller is not None:
        return dis.opname[caller.f_code.co_code[caller.f_lasti]] == "CALL_FUNCTION_EX"
    return event in ("call", "c_return")


def elsewhere(function, *args):
    with ThreadPoolExecutor(1) as pool:
        return pool.submit(function, *args).result()
