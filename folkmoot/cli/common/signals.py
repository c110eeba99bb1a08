"""The signal handlers of a command, from its start to the end of the interpreter.

A signal normally interrupts the command like Ctrl-C. Once the command is ending, because it has
returned or has already been signalled, it gets GRACE_S to clean up and exit with its own code.

Handlers are only ever swapped. asyncio's `remove_signal_handler` and Python's finalization restore
the default action instead, which kills the process.
"""

from __future__ import annotations

import atexit
import signal
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from typing import TYPE_CHECKING, NoReturn

from folkmoot.runtime.system.interrupts import (
    available_signals,
    is_alarm_set,
    restart_calls_after,
    set_alarm,
)

if TYPE_CHECKING:
    import socket

TO_STOP = available_signals("SIGTERM", "SIGINT", "SIGHUP", "SIGBREAK")
HANDLED = (*TO_STOP, *available_signals("SIGQUIT", "SIGUSR1", "SIGUSR2"))
GRACE_S = 5.0


class _Process:
    is_ours = False
    """Whether the CLI owns this process. If another program calls a command, this is False, and
    that program's signal handlers are restored afterwards.
    """
    was_signalled = False


def heeded(signals: Sequence[signal.Signals]) -> list[signal.Signals]:
    """Return the signals that are not ignored. For example, `nohup` makes SIGHUP ignored."""
    return [one for one in signals if signal.getsignal(one) is not signal.SIG_IGN]


@contextmanager
def as_program() -> Iterator[None]:
    """Install the CLI's signal handlers around a command. The process must exit after the block."""
    _Process.is_ours = True
    for number in TO_STOP:
        if signal.getsignal(number) is signal.SIG_DFL:
            signal.signal(number, _interrupt)
    for number in available_signals("SIGCHLD"):
        signal.signal(number, signal.SIG_DFL)  # if it is ignored, exit codes are lost
    atexit.register(_ignore_all)  # registered first, so that it runs last
    yield
    for number in heeded(TO_STOP):
        signal.signal(number, _interrupt_later)


@contextmanager
def handling(numbers: Sequence[signal.Signals], handler: Callable[[int], None]) -> Iterator[None]:
    """Call `handler` for these signals during the block, unless they are ignored."""

    def handle(number: int, frame: object) -> None:
        _Process.was_signalled = True
        handler(number)

    previous = {number: signal.signal(number, handle) for number in heeded(numbers)}
    try:
        yield
    finally:
        is_ending = _Process.is_ours and _Process.was_signalled
        for number, before in previous.items():
            signal.signal(number, _interrupt_later if is_ending else before)


class Receiver:
    """An endless async iterator of signal numbers."""

    def __init__(self, numbers: Sequence[signal.Signals], wakeups: socket.socket) -> None:
        self._numbers, self._wakeups = numbers, wakeups

    def __aiter__(self) -> Receiver:
        return self

    async def __anext__(self) -> int:
        from folkmoot.runtime.system.event_loop import receive

        while True:
            if (number := (await receive(self._wakeups, 1))[0]) in self._numbers:
                return number


@contextmanager
def receiving(numbers: Sequence[signal.Signals]) -> Iterator[Receiver]:
    """Deliver these signals to the event loop during the block, unless they are ignored."""
    import socket

    with ExitStack() as stack:
        reader, writer = map(stack.enter_context, socket.socketpair())
        reader.setblocking(False)
        writer.setblocking(False)
        previous = signal.set_wakeup_fd(writer.fileno(), warn_on_full_buffer=False)
        stack.callback(signal.set_wakeup_fd, previous)
        stack.enter_context(handling(numbers, lambda number: None))
        for number in heeded(numbers):
            restart_calls_after(number)
        yield Receiver(numbers, reader)


def _interrupt(number: int, frame: object = None) -> NoReturn:
    raise KeyboardInterrupt(number)


def _interrupt_later(number: int, frame: object) -> None:
    if not is_alarm_set() and not set_alarm(lambda *_: _interrupt(number), GRACE_S):
        _interrupt(number)


def _ignore_all() -> None:
    """Ignore signals during interpreter shutdown, so that they cannot change the exit code.

    Finalization resets every handler to the default action, but leaves ignored signals ignored.
    """
    for number in (*HANDLED, *available_signals("SIGALRM")):
        signal.signal(number, signal.SIG_IGN)
