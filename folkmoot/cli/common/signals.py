"""The signal handlers of a command, from its start to the end of the interpreter.

A signal normally interrupts the command like Ctrl-C. Once the command is ending, because it has
returned or has already been signalled, it gets GRACE_S to clean up and exit with its own code.

Handlers are only ever swapped. asyncio's `remove_signal_handler` and Python's finalization restore
the default action instead, which kills the process.
"""

from __future__ import annotations

import atexit
import signal
import sys
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from typing import TYPE_CHECKING, NoReturn

from folkmoot.cli.common.platforms import available_signals

if TYPE_CHECKING:
    import socket

TO_STOP = available_signals("SIGTERM", "SIGINT", "SIGHUP")
HANDLED = (*TO_STOP, *available_signals("SIGQUIT", "SIGUSR1", "SIGUSR2"))
GRACE_S = 5.0


class _Process:
    is_ours = False
    """False if another program runs a command: that program gets its own handlers back."""
    was_signalled = False


def heeded(signals: Sequence[signal.Signals]) -> list[signal.Signals]:
    """Leave out those that the process was started to ignore, as `nohup` does with SIGHUP."""
    return [one for one in signals if signal.getsignal(one) is not signal.SIG_IGN]


@contextmanager
def as_program() -> Iterator[None]:
    """Run a command in the block. The process must exit after it."""
    _Process.is_ours = True
    for number in TO_STOP:
        if signal.getsignal(number) is signal.SIG_DFL:
            signal.signal(number, _interrupt)
    if sys.platform == "win32":
        yield
        return
    signal.signal(signal.SIGCHLD, signal.SIG_DFL)  # if it is ignored, exit codes are lost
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
        import anyio

        while True:
            await anyio.wait_readable(self._wakeups)
            if (number := self._wakeups.recv(1)[0]) in self._numbers:
                return number


@contextmanager
def receiving(numbers: Sequence[signal.Signals]) -> Iterator[Receiver]:
    """Deliver these signals to the event loop during the block, unless they are ignored."""
    import socket

    with ExitStack() as stack:
        reader, writer = map(stack.enter_context, socket.socketpair())
        writer.setblocking(False)
        previous = signal.set_wakeup_fd(writer.fileno(), warn_on_full_buffer=False)
        stack.callback(signal.set_wakeup_fd, previous)
        stack.enter_context(handling(numbers, lambda number: None))
        for number in heeded(numbers):
            signal.siginterrupt(number, False)
        yield Receiver(numbers, reader)


def _interrupt(number: int, frame: object = None) -> NoReturn:
    raise KeyboardInterrupt(number)


def _interrupt_later(number: int, frame: object) -> None:
    if not signal.getitimer(signal.ITIMER_REAL)[0]:
        signal.signal(signal.SIGALRM, lambda *_: _interrupt(number))
        signal.setitimer(signal.ITIMER_REAL, GRACE_S)


def _ignore_all() -> None:
    """Finalization resets every handler, but leaves ignored signals ignored."""
    for number in (*HANDLED, signal.SIGALRM):
        signal.signal(number, signal.SIG_IGN)
