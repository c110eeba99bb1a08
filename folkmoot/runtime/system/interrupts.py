"""Signals and the alarm timer. Windows has no alarm, and sends only Ctrl-C and Ctrl-Break."""

from __future__ import annotations

import os
import re
import signal
import sys
from collections.abc import Callable
from types import CodeType, FrameType


def available_signals(*names: str) -> tuple[signal.Signals, ...]:
    """Return those of the named signals that this system has."""
    return tuple(getattr(signal, name) for name in names if hasattr(signal, name))


def terminate_self() -> None:
    """Deliver SIGTERM to this process's handler. Any thread may call this."""
    if sys.platform == "win32":  # os.kill would end the process without running the handler
        signal.raise_signal(signal.SIGTERM)
    else:
        os.kill(os.getpid(), signal.SIGTERM)


def signal_thread(thread_id: int, number: int) -> None:
    """Send a signal to one of this process's threads. Windows cannot choose the thread."""
    if sys.platform == "win32":
        signal.raise_signal(number)
    else:
        signal.pthread_kill(thread_id, number)


async def on_termination(handler: Callable[[str], None]) -> None:
    """In a daemon, pass the name of each SIGTERM and SIGINT to `handler`, until cancelled.

    On Windows, this returns at once.
    """
    if sys.platform != "win32":
        import anyio

        with anyio.open_signal_receiver(signal.SIGTERM, signal.SIGINT) as signals:
            async for number in signals:
                handler(signal.Signals(number).name)


def restart_calls_after(number: int) -> None:
    """Keep a signal from making system calls fail with EINTR."""
    if sys.platform != "win32":
        signal.siginterrupt(number, False)


def set_alarm(handler: Callable[..., object], delay_s: float, interval_s: float = 0) -> bool:
    """Interrupt the main thread with `handler` later. Return False if the system cannot."""
    if sys.platform == "win32":
        return False
    signal.signal(signal.SIGALRM, handler)
    signal.setitimer(signal.ITIMER_REAL, delay_s, interval_s)
    return True


def is_alarm_set() -> bool:
    """Whether an alarm is pending."""
    if sys.platform == "win32":
        return False
    return bool(signal.getitimer(signal.ITIMER_REAL)[0])


def cancel_alarm(handler: Callable[..., object]) -> None:
    """Cancel the alarm if it would call `handler`."""
    if sys.platform != "win32" and signal.getsignal(signal.SIGALRM) is handler:
        signal.setitimer(signal.ITIMER_REAL, 0)


def is_from_signal(error: BaseException) -> bool:
    """Return whether this is Ctrl-C, or an exit that a signal handler has raised."""
    if isinstance(error, BaseExceptionGroup):
        return any(map(is_from_signal, error.exceptions))
    if not isinstance(error, SystemExit):
        return isinstance(error, KeyboardInterrupt)
    from traceback import walk_tb

    frames = [frame for frame, _ in walk_tb(error.__traceback__)]
    return any(map(_is_handler, frames[1:], frames))


def is_from_signal_in_child(error: BaseException, *, is_stopping: bool) -> bool:
    """Return whether `error` was raised by a signal handler in a worker of a process pool.

    A forked worker inherits our handlers, so this looks for them in the text of its traceback. A
    handler may have uninstalled itself, so while this process `is_stopping`, any error from a
    worker counts.
    """
    if not type(error.__cause__).__name__.endswith("RemoteTraceback"):
        return False
    frames = re.findall(r'File "(.*)", line \d+, in (\S+)', str(error.__cause__))
    return is_stopping or any((one.co_filename, one.co_name) in frames for one in _handler_codes())


def _handler_codes() -> list[CodeType]:
    codes = (getattr(signal.getsignal(one), "__code__", None) for one in signal.valid_signals())
    return [code for code in codes if code is not None]


def _is_handler(frame: FrameType, interrupted: FrameType) -> bool:
    import inspect

    # A handler may have uninstalled itself, so also recognize it by its arguments: Python passes
    # every signal handler the frame that it interrupted.
    names, rest, _, values = inspect.getargvalues(frame)
    extra = values.get(rest or "")
    arguments = [*map(values.get, names), *(extra if isinstance(extra, tuple) else ())]
    return any(one is interrupted for one in arguments) or frame.f_code in _handler_codes()
