"""Detects a call into a custom state machine that does not return.

A background server that hung while starting would hold the directory's locks forever, even after
its code was corrected, so it exits. A trial that an operator has started only warns.
"""

from __future__ import annotations

import sys
import threading
import traceback
from collections.abc import Callable, Collection, Iterator
from contextlib import contextmanager
from types import FrameType

INTERVAL_S = 0.5
CALL_MAX_S = 30
IMPORT_MAX_S = 300


@contextmanager
def watching(
    modules: Collection[str], on_hang: Callable[[str], None], on_tick: Callable[[], None]
) -> Iterator[None]:
    """During the block, report a call into these modules that lasts too long.

    Both callbacks run in another thread. `on_hang` gets a description with the stack.
    """
    watched, done = threading.get_ident(), threading.Event()

    def watch() -> None:
        call: FrameType | None = None
        elapsed_s = 0.0  # counted in ticks, so that a pause of the process adds nothing
        while not done.wait(INTERVAL_S):
            on_tick()
            stack = list(traceback.walk_stack(sys._current_frames()[watched]))  # noqa: SLF001
            while stack and stack[-1][0].f_globals.get("__name__") not in modules:
                stack.pop()
            previous, call = call, stack[-1][0] if stack else None
            elapsed_s = elapsed_s + INTERVAL_S if call is previous else 0.0
            if call is None:
                continue
            limit_s = IMPORT_MAX_S if call.f_code.co_name == "<module>" else CALL_MAX_S
            if elapsed_s >= limit_s:
                lines = "".join(traceback.StackSummary.extract(reversed(stack[-20:])).format())
                on_hang(
                    f"{call.f_code.co_qualname} has not returned after {limit_s} s. Nothing is "
                    f"lost: correct the machine, or go back to its previous code\n\n{lines}"
                )

    thread = threading.Thread(target=watch)
    thread.start()
    try:
        yield
    finally:
        done.set()
        thread.join()
