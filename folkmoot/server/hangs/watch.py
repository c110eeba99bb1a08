"""Times the calls into custom state machines, and logs the stack of each long one."""

from __future__ import annotations

import queue
import time
from collections.abc import Callable, Collection, Iterator
from contextlib import contextmanager
from types import FrameType
from typing import ClassVar, Self

from folkmoot.core.state.machine import Machine
from folkmoot.runtime import loggers, native
from folkmoot.runtime.stacks import other_stacks
from folkmoot.server.hangs.calls import MachineCall, MachineCode

INTERVAL_S = 0.5
WARN_S = 3.0


class HangWatch:
    """Samples all threads during a `with` block. Tell `code` which machines to look for."""

    of_process: ClassVar[HangWatch | None] = None
    """The watch that covers every server of this process, if Folkmoot owns the process."""

    def __init__(self, warn: Callable[[str], None] = loggers.server.warning) -> None:
        """`warn` is called in the watch's thread, once for each long call."""
        self.code = MachineCode()
        self._warn = warn
        self._interval_s = INTERVAL_S
        self._calls: dict[FrameType, MachineCall] = {}
        self._stop: native.SimpleQueue[None] = native.SimpleQueue()
        self._thread = native.new_thread(self._run, "folkmoot-hang-watch")

    def __enter__(self) -> Self:
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._stop.put(None)
        self._thread.join()

    def _run(self) -> None:
        while True:
            began, began_cpu = time.monotonic(), time.process_time()
            try:
                return self._stop.get(timeout=self._interval_s)
            except queue.Empty:
                # A late wakeup counts only as far as the process was computing, for example in a
                # call that kept the GIL. The rest of the delay was a pause, such as a SIGSTOP.
                busy_s = min(time.monotonic() - began, time.process_time() - began_cpu)
            self.check(max(self._interval_s, busy_s))

    def check(self, passed_s: float) -> None:
        """Take a sample, and add `passed_s` to the calls that were also in the previous one."""
        previous, self._calls = self._calls, {}
        for stack in other_stacks():
            if (call := self.code.find_call(stack)) is not None:
                if call.frame in previous:
                    call = previous[call.frame]
                    call.elapsed_s += passed_s
                call.stack = stack[stack.index(call.frame) :]
                self._calls[call.frame] = call
                self._observe(call)

    def _observe(self, call: MachineCall) -> None:
        if call.elapsed_s >= WARN_S and not call.is_logged:
            call.is_logged = True
            self._warn(call.describe(self._outlook(call)))

    def _outlook(self, call: MachineCall) -> str:
        return "It will not be interrupted: if it hangs, end this process and correct the machine"


@contextmanager
def logging_hangs(
    machines: Collection[type[Machine]], warn: Callable[[str], None] = loggers.server.warning
) -> Iterator[None]:
    """Report long calls during the block, unless the whole process is watched already."""
    if not machines or HangWatch.of_process is not None:
        yield
        return
    with HangWatch(warn) as watch:
        watch.code.add(machines)
        yield
