"""Makes a running call into a state machine raise MachineTimeout.

An exception from a signal handler is not enough, for three reasons:

* The machine may be inside a call to Folkmoot, such as `context.publish`, which must not be left
  half done. A trace function then raises at the machine's next line.
* The machine may catch the exception and continue its loop. Later attempts therefore also set the
  trace function, which raises again inside the `except` clause.
* The machine may catch the exception and return, or reject the command. That outcome would depend
  on timing, so replicas would diverge unnoticed. A profile function replaces it with the timeout.
"""

from __future__ import annotations

import sys
from collections.abc import Sequence
from types import FrameType, TracebackType

from folkmoot.core.state.machine_faults import MachineTimeout
from folkmoot.runtime.stacks import stack_of
from folkmoot.server.hangs.calls import MachineCode, is_folkmoot


class Interrupted(BaseException):
    """Unwinds the machine's frames. `except Exception` does not catch it."""


class Interruption:
    """The attempts to end one call, whose outermost frame is `frame`."""

    def __init__(self, frame: FrameType, code: MachineCode, limit_s: float) -> None:
        self.frame = frame
        self._code, self._limit_s = code, limit_s
        self._place: Interrupted | None = None
        """Has the call's stack at the first attempt as its traceback, for the server's log."""
        self._traced: Sequence[FrameType] = ()

    def attempt(self, current: FrameType | None) -> None:
        """Interrupt the call if it still runs. Call this from a signal handler, with its frame."""
        stack = stack_of(current)
        if self.frame not in stack:
            return
        frames = self._interruptible(stack[stack.index(self.frame) :])
        sys.setprofile(self._on_profile)
        # Tracing can skip a `finally` clause, so the first attempt avoids it if possible.
        if self._place is not None or current not in frames:
            self._traced = frames
            self._trace()
        self._place = self._place or Interrupted().with_traceback(_traceback(frames))
        if current in frames:
            raise Interrupted

    def _interruptible(self, stack: Sequence[FrameType]) -> list[FrameType]:
        """Return the frames of the machine, and of the libraries that it has called itself."""
        frames, is_machines = [], False
        for frame in stack:
            is_machines = self._code.owns(frame) or (is_machines and not is_folkmoot(frame))
            if is_machines:
                frames.append(frame)
        return frames

    def _trace(self) -> None:
        for frame in self._traced:
            frame.f_trace = self._on_trace
        sys.settrace(lambda *_: None)  # enables tracing, but not for new frames

    def _on_trace(self, frame: FrameType, event: str, _: object) -> None:
        if event == "line":
            raise Interrupted

    def _on_profile(self, frame: FrameType, event: str, _: object) -> None:
        """Handle the end of a frame. Python removes a profile or trace function that raises."""
        if event != "return":
            return
        if frame is self.frame:
            if self._traced:
                sys.settrace(None)
            raise MachineTimeout(
                f"{frame.f_code.co_qualname} has not returned after {self._limit_s:g} s "
                "(machine_timeout_s)"
            ) from self._place
        if frame in self._traced:
            self._trace()  # the frame's caller may catch the exception too


def _traceback(frames: Sequence[FrameType]) -> TracebackType | None:
    inner = None
    for frame in reversed(frames):
        line = frame.f_lineno or frame.f_code.co_firstlineno
        inner = TracebackType(inner, frame, frame.f_lasti, line)
    return inner
