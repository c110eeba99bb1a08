"""Checks that a client is used only in the process, thread and event loop that entered it.

Use from anywhere else would silently corrupt the client, so every operation checks. A check takes
about 0.25 microseconds.

A fork copies the client and its connection, but not the other threads:

1. A program opens a cluster in a background thread, and then forks its workers.
2. A worker submits a call to that thread, which does not exist in the child, and waits forever.

In the child, the client's operations therefore raise at once, as do calls into its event loop from
other threads. Nothing is sent on the connection, which belongs to the parent.

If the event loop's own thread forks, that thread exists in the child. The loop may continue there,
as under trio, or never run again, as under `multiprocessing`. A call from another thread then waits
up to TURNS_WITHIN_S for the loop to run, and raises if it does not.
"""

from __future__ import annotations

import os
import socket
import sys
import threading
from collections.abc import Callable
from contextlib import suppress
from types import SimpleNamespace
from typing import Any
from weakref import WeakSet

from folkmoot.core.errors import UsageError
from folkmoot.runtime import native
from folkmoot.runtime.backend import running_loop
from folkmoot.runtime.system.processes import at_fork

TURNS_WITHIN_S = 1.0
"""How long a call waits for the event loop to run after a fork, before assuming it never will."""
_OWNERS: WeakSet[LoopOwner] = WeakSet()


class LoopOwner:
    """The process, thread and event loop that own a client. Before `enter`, it has no owner."""

    __slots__ = ("__weakref__", "_loop", "_process", "_thread", "_trio_token", "is_fork")

    def __init__(self) -> None:
        self.is_fork = False
        """Whether this is the copy in a forked child process."""
        self._process = self._thread = 0
        self._loop: Any = None
        self._trio_token: Any = None

    def enter(self) -> None:
        """Record the calling process, thread and event loop as the owner."""
        self._process = os.getpid()
        self._thread = native.get_ident()
        self._loop = running_loop()
        if self._loop is None:
            self._trio_token = sys.modules["trio"].lowlevel.current_trio_token()
        _OWNERS.add(self)

    def check(self) -> None:
        """Raise UsageError if called from another process, thread or event loop."""
        if self.is_fork or self._thread != native.get_ident() or self._loop is not running_loop():
            raise UsageError(self._misuse())

    def check_process(self) -> None:
        """Raise UsageError in a forked child. Used by operations that any thread may call."""
        if self.is_fork:
            raise UsageError(self._misuse())

    def forked(self) -> None:
        """Mark this copy as forked, and guard its event loop against calls from other threads."""
        self.is_fork = True
        turned = threading.Event()
        is_loop_here = self._thread == native.get_ident()
        # An event loop that is closed, or whose attributes are read-only, is left unguarded.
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
        """Wrap the event loop's scheduling function `enter`, to raise if the loop is not running.

        Otherwise the caller would wait forever for its call to run.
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
                "this client was used from another thread than its event loop's: "
                "use anyio.from_thread, or open a cluster in that thread"
            )
        return "this client was used from another event loop: open a cluster in each event loop"


class _TaskSteps:
    """A trio instrument that detects that the event loop continues after a fork."""

    def __init__(self, turned: threading.Event) -> None:
        self._turned = turned

    def after_task_step(self, task: object) -> None:
        """Record that the task that forked has yielded to the event loop."""
        self._turned.set()


def _after_fork() -> None:
    for owner in list(_OWNERS):
        owner.forked()


at_fork(after_in_child=_after_fork)


def default_name() -> str:
    """Return the default client name: the host, the program and the process ID."""
    program = os.path.basename(sys.argv[0]) if sys.argv and sys.argv[0] else "python"
    return f"{socket.gethostname()} {program} {os.getpid()}"
