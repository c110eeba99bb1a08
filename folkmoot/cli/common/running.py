"""Runs one command in an event loop, and cancels it on a signal.

Ctrl-C, SIGTERM and SIGHUP all cancel the command, which closes its session. Its grants and waits
are therefore released immediately, instead of when the session expires. `folkmoot server` has its
own event loop and shutdown sequence.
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
from folkmoot.runtime.system import shell

TO_END = (signal.SIGTERM, signal.SIGINT)
"""The signals after which a child process under a grant must exit. The other handled signals are
only forwarded to it.
"""
READER_INTERVAL_S = 0.25
"""How often a streaming command checks whether its output still has a reader."""


class Signals:
    """Passes each received signal to `deliver`, a replaceable handler. Start `run` as a task."""

    def __init__(self, first: Callable[[int], None]) -> None:
        self.deliver = first
        self.told_to_end = False
        """Whether a signal in `TO_END` has arrived, regardless of which handler received it."""

    async def run(self, *, task_status: TaskStatus[None] = anyio.TASK_STATUS_IGNORED) -> None:
        """Pass signals to `deliver` until cancelled."""
        with receiving(HANDLED) as signals:
            task_status.started()
            async for number in signals:
                self.told_to_end |= number in TO_END
                self.deliver(number)


def run(main: Callable[[Signals], Awaitable[int]], *, is_stream: bool = False) -> int:
    """Run `main` and return its exit code, or 128 + n if signal n cancelled it.

    With `is_stream`, the command also ends once its output pipe has no reader, except on Windows.
    Otherwise it would only notice at the next write, which may be hours away.
    """

    async def until_stopped() -> int:
        stopped: list[int] = []

        def stop(number: int) -> None:
            stopped.append(number)
            tasks.cancel_scope.cancel()

        def handle_during_writes(number: int) -> None:
            """Let a signal end the command even while a blocked write stalls the event loop."""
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
                handle_during_writes(number)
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
    """Await `main(*args)`. If signal n arrives first, cancel `main` and return 128 + n.

    This applies until `main` installs its own handlers. The default handlers raise in whichever
    task is running, which breaks its task group. A second signal still raises that way, in case
    `main` is in a blocking call. For asyncio only.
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
        return  # standard output is an in-memory stream, as in a test
    while not shell.has_lost_reader(output):  # noqa: ASYNC110
        await anyio.sleep(READER_INTERVAL_S)
    stop(signal.Signals["SIGPIPE"])
