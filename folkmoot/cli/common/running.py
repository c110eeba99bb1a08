"""The event loop of one command, and what ends it early.

Ctrl-C, SIGTERM and SIGHUP mean the same: the command is cancelled, so that its session is closed.
What it held or waited for is free at once, and not when the session would have expired.

`folkmoot server` has a loop of its own, and an end of its own.
"""

from __future__ import annotations

import asyncio
import signal
import sys
from collections.abc import Awaitable, Callable
from types import FrameType

import anyio
from anyio.abc import TaskStatus

from folkmoot.cli.common import blocked_output
from folkmoot.cli.common.signals import HANDLED, TO_STOP, handling, heeded, receiving
from folkmoot.system import shell

TO_END = (signal.SIGTERM, signal.SIGINT)
"""What ends a command that runs under a grant, too. The others it may use as it likes."""
READER_INTERVAL_S = 0.25
"""How often a stream looks whether its reader is still there."""


class Signals:
    """Hands each signal that comes to us to the handler that is set now. Run as a task."""

    def __init__(self, first: Callable[[int], None]) -> None:
        self.deliver = first
        self.told_to_end = False
        """Whether one of TO_END has come, whichever handler took it."""

    async def run(self, *, task_status: TaskStatus[None] = anyio.TASK_STATUS_IGNORED) -> None:
        """Hand signals on until cancelled."""
        with receiving(HANDLED) as signals:
            task_status.started()
            async for number in signals:
                self.told_to_end |= number in TO_END
                self.deliver(number)


def run(main: Callable[[Signals], Awaitable[int]], *, is_stream: bool = False) -> int:
    """Run `main` to its end; return its exit code, or 128 + n where signal n ended it.

    A stream also ends when the reader of its output has gone: the next event may be hours away.
    """

    async def until_stopped() -> int:
        stopped: list[int] = []

        def stop(number: int) -> None:
            stopped.append(number)
            tasks.cancel_scope.cancel()

        def heed_while_writing(number: int) -> None:
            """The loop, which would take the signal, does not turn while a write waits."""
            wake_loop = signal.getsignal(number)

            def handle(number: int, frame: FrameType | None) -> None:
                if signals.deliver is stop:
                    blocked_output.give_up_soon()
                if callable(wake_loop):
                    wake_loop(number, frame)

            signal.signal(number, handle)

        code = 0
        signals = Signals(stop)
        async with anyio.create_task_group() as tasks:
            await tasks.start(signals.run)
            for number in heeded(HANDLED):
                heed_while_writing(number)
            if is_stream:
                tasks.start_soon(_wait_for_reader_to_go, stop)
            code = await main(signals)
            tasks.cancel_scope.cancel()
        return 128 + stopped[0] if stopped else code

    try:
        return anyio.run(until_stopped)
    finally:
        blocked_output.stop_giving_up()


async def cancel_on_signal(main: Callable[..., Awaitable[int]], *args: object) -> int:
    """Await `main(*args)`. Until it installs its own handlers, signal n cancels it: 128 + n.

    The default handlers raise in whichever task is running, which breaks its task group. A second
    signal still does so, in case a step blocks. For asyncio only.
    """
    loop, received = asyncio.get_running_loop(), list[int]()

    def handle(number: int) -> None:
        if received:
            raise KeyboardInterrupt(number)
        received.append(number)
        loop.call_soon_threadsafe(scope.cancel)

    with anyio.CancelScope() as scope, handling(TO_STOP, handle):
        return await main(*args)
    return 128 + received[0]


async def _wait_for_reader_to_go(stop: Callable[[int], None]) -> None:
    try:
        output = sys.stdout.fileno()
    except OSError:
        return  # it is kept in memory, as in a test
    while not shell.has_lost_reader(output):  # noqa: ASYNC110
        await anyio.sleep(READER_INTERVAL_S)
    stop(signal.Signals["SIGPIPE"])
