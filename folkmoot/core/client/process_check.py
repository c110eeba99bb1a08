"""The process, thread and event loop that a client was entered in, and belongs to.

Used anywhere else it would corrupt itself in silence; so every use looks, and says what is wrong.
The look costs a quarter of a microsecond.

A FORK copies the client without the thread that runs it, and with the parent's connection:

    1. a program opens a cluster, in a thread of its own, and then forks its workers
    2. a worker calls into that thread, which does not exist there: it would wait for ever

So in the child everything that a client offers raises at once, and so does its event loop when
another thread calls into it; nothing is sent on the connection, which is the parent's.

Who forks in the event loop's own thread has that thread in the child, and the loop may go on there
(trio), or never turn again, as the thread does something else (a process of `multiprocessing`). So
a call from another thread waits there until the loop has turned once, and for TURNS_WITHIN_S.
"""

from __future__ import annotations

import os
import socket
import sys
import threading
from asyncio import _get_running_loop  # what `asyncio` offers to event loops; None under trio
from collections.abc import Callable
from contextlib import suppress
from types import SimpleNamespace
from typing import Any
from weakref import WeakSet

from folkmoot.core.errors import UsageError
from folkmoot.core.runtime import native
from folkmoot.system.processes import at_fork

TURNS_WITHIN_S = 1.0
"""An event loop that has not turned for so long after a fork is taken for one that never will."""
_HOMES: WeakSet[LoopOwner] = WeakSet()


class LoopOwner:
    """The process and thread that a client runs in, from `enter` on; before that it may be carried
    anywhere.
    """

    __slots__ = ("__weakref__", "_loop", "_process", "_thread", "_trio_token", "is_fork")

    def __init__(self) -> None:
        self.is_fork = False
        """This is a copy of it, in a child process."""
        self._process = self._thread = 0
        self._loop: Any = None
        self._trio_token: Any = None

    def enter(self) -> None:
        """It is this process, thread and event loop."""
        self._process = os.getpid()
        self._thread = native.get_ident()
        self._loop = _get_running_loop()
        if self._loop is None:
            self._trio_token = sys.modules["trio"].lowlevel.current_trio_token()
        _HOMES.add(self)

    def check(self) -> None:
        """Raise UsageError, saying which, in another process, thread or event loop."""
        if (
            self.is_fork
            or self._thread != native.get_ident()
            or self._loop is not _get_running_loop()
        ):
            raise UsageError(self._misuse())

    def check_process(self) -> None:
        """Raise UsageError in another process: for what any thread may do."""
        if self.is_fork:
            raise UsageError(self._misuse())

    def forked(self) -> None:
        """Take note that this is the child of a fork."""
        self.is_fork = True
        turned = threading.Event()
        is_loop_here = self._thread == native.get_ident()
        # An event loop that takes no attribute is left as it is, and so is one that has ended.
        with suppress(AttributeError, TypeError, RuntimeError):
            if self._loop is not None:
                if is_loop_here:
                    self._loop.call_soon(turned.set)
                self._loop.call_soon_threadsafe = self._gate(
                    self._loop.call_soon_threadsafe, turned, is_loop_here=is_loop_here
                )
            else:
                if is_loop_here:
                    sys.modules["trio"].lowlevel.add_instrument(_TaskSteps(turned))
                queue = self._trio_token._reentry_queue  # noqa: SLF001 - there is no other way
                gate = self._gate(queue.run_sync_soon, turned, is_loop_here=is_loop_here)
                self._trio_token._reentry_queue = SimpleNamespace(run_sync_soon=gate)  # noqa: SLF001

    def _gate(
        self, enter: Callable[..., object], turned: threading.Event, *, is_loop_here: bool
    ) -> Callable[..., object]:
        """Return what takes calls into the event loop instead of `enter`, and refuses in vain ones.

        A caller that hands a call to a loop that does not run would wait for ever.
        """

        def call(*args: object, **kwargs: object) -> object:
            is_inside = is_loop_here and self._thread == native.get_ident()
            if is_inside or turned.wait(TURNS_WITHIN_S if is_loop_here else 0):
                return enter(*args, **kwargs)
            raise UsageError(self._misuse())

        return call

    def _misuse(self) -> str:
        if self.is_fork:
            return (
                f"this client belongs to process {self._process} and was used in its fork "
                f"{os.getpid()}: open a cluster in each process, after the fork, or use "
                "folkmoot.sync, whose clusters may be opened before"
            )
        if native.get_ident() != self._thread:
            return (
                "this client was used from another thread than the one that it runs in: "
                "use anyio.from_thread, or open a cluster in that thread"
            )
        return "this client was used from another event loop than the one that it runs in"


class _TaskSteps:
    """Sees a trio loop go on after a fork, as an instrument of it."""

    def __init__(self, turned: threading.Event) -> None:
        self._turned = turned

    def after_task_step(self, task: object) -> None:
        """Note that the task that forked has let the others go on."""
        self._turned.set()


def _after_fork() -> None:
    for home in list(_HOMES):
        home.forked()


at_fork(after_in_child=_after_fork)


def default_name() -> str:
    """What a client is called that has no name: host, program and process."""
    program = os.path.basename(sys.argv[0]) if sys.argv and sys.argv[0] else "python"
    return f"{socket.gethostname()} {program} {os.getpid()}"
