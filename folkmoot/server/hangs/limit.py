"""Enforces `machine_timeout_s` in a process that Folkmoot owns.

The watch's thread decides that a call is overdue, and a signal handler raises in the main thread.
A CPU timer also runs that handler regularly. A regular expression keeps the GIL but runs signal
handlers, and any Python code in a handler gives the watch's thread a turn.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import ExitStack
from types import FrameType
from typing import Self

from folkmoot.runtime import loggers
from folkmoot.runtime.system import cpu_timers
from folkmoot.server.hangs.calls import MachineCall, Purpose
from folkmoot.server.hangs.interruption import Interruption
from folkmoot.server.hangs.watch import WARN_S, HangWatch

_CPU_TICK_S = 0.05
_SAMPLES_MIN = 10
"""A call is sampled this often before it is overdue, so that one pause cannot make it overdue."""


class CallLimit(HangWatch):
    """Also interrupts operations after `limit_s`, unless that is 0. Enter it in the main thread."""

    def __init__(
        self,
        limit_s: float,
        warn: Callable[[str], None] = loggers.server.warning,
        on_sample: Callable[[], None] = lambda: None,
    ) -> None:
        """Both callbacks run in the watch's thread."""
        super().__init__(warn)
        self._limit_s, self._on_sample = limit_s, on_sample
        if limit_s:
            self._interval_s = min(self._interval_s, max(limit_s / _SAMPLES_MIN, 0.01))
        self._interruption: Interruption | None = None
        self._is_attempt_due = False
        self._stall_timer = cpu_timers.StallTimer(WARN_S)

    def __enter__(self) -> Self:
        with ExitStack() as stack:
            self._signal = stack.enter_context(cpu_timers.ticking(self._on_signal, _CPU_TICK_S))
            stack.enter_context(self._stall_timer)
            super().__enter__()
            self._timers = stack.pop_all()
        HangWatch.of_process = self
        return self

    def __exit__(self, *_: object) -> None:
        HangWatch.of_process = None
        with self._timers:
            super().__exit__()

    def check(self, passed_s: float) -> None:
        """Take a sample, and interrupt an overdue call."""
        self._stall_timer.restart()
        self._on_sample()
        super().check(passed_s)
        if self._interruption and self._interruption.frame not in self._calls:
            self._interruption = None  # its frame holds the broken machine's state

    def _observe(self, call: MachineCall) -> None:
        super()._observe(call)
        if self._is_limited(call) and call.elapsed_s >= self._limit_s:
            if self._interruption is None or self._interruption.frame is not call.frame:
                self._interruption = Interruption(call.frame, self.code, self._limit_s)
            self._is_attempt_due = True
            self._signal()

    def _is_limited(self, call: MachineCall) -> bool:
        return self._limit_s > 0 and call.purpose is Purpose.OPERATION

    def _outlook(self, call: MachineCall) -> str:
        if self._is_limited(call):
            return f"It will be interrupted after {self._limit_s:g} s (machine_timeout_s)"
        return super()._outlook(call)

    def _on_signal(self, _: int, frame: FrameType | None) -> None:
        if self._is_attempt_due and (interruption := self._interruption):
            self._is_attempt_due = False
            interruption.attempt(frame)
