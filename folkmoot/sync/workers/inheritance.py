"""What a forked child does about its parent's callbacks, whose threads it does not inherit."""

from __future__ import annotations

import inspect
import sys
import traceback
from functools import partial
from typing import Protocol

from folkmoot.core.runtime import native
from folkmoot.sync.process import ON_START, this_process
from folkmoot.system.processes import at_fork


class Inherited(Protocol):
    """A callback, as a forked child sees it."""

    def _after_fork(self, *, can_start: bool) -> None:
        """Restart, or report that it does not run here. Does nothing in its own process."""


RUNNING: dict[Inherited, None] = {}
"""The callbacks that run in this process, or that ran in its parent at the fork."""

_latest_hook: object = None


def watch_forks(*, run_last: bool = False) -> None:
    """Install the fork hook.

    Hooks run in the order of registration. One that starts threads must follow those that close
    the parent's files and sockets, so `run_last` replaces the hook with a new one.
    """
    global _latest_hook  # noqa: PLW0603 - a hook cannot be unregistered
    if run_last or _latest_hook is None:
        _latest_hook = object()
        at_fork(after_in_child=partial(_forked, _latest_hook))


def _forked(hook: object) -> None:
    if hook is _latest_hook and RUNNING and not _will_exec():
        # gunicorn's gevent worker patches after the fork, which fails once our thread has started.
        will_patch = "gunicorn.workers.ggevent" in sys.modules
        _notify(can_start=not will_patch or native.gevent_patches("threading"))


def _will_exec() -> bool:
    """Whether `subprocess` has forked, which runs hooks with `preexec_fn` or under gevent."""
    return any(
        frame.f_globals.get("__name__") in ("subprocess", "gevent.subprocess")
        for frame, _ in traceback.walk_stack(inspect.currentframe())
    )


def _notify(*, can_start: bool = True) -> None:
    with this_process().lock:  # a restarted callback gets here too, when it starts the loop
        for callback in list(RUNNING):
            callback._after_fork(can_start=can_start)  # noqa: SLF001 - not for applications


ON_START.append(_notify)  # also for uWSGI, which forks without running Python's hooks
