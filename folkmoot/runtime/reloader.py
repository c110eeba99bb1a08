"""Recognizes the parent process of Flask's or Django's development reloader.

That process imports the application once, and then only restarts a child after each edit. If it
led, it would keep running the old code. Both frameworks mark only the child, so the parent is
recognized by what it is doing.
"""

from __future__ import annotations

import os
import signal
import sys
import threading
from types import FrameType

from folkmoot.runtime.stacks import local_of, own_stack, thread_stack

POLL_S = 0.5
"""How often running work calls `is_reloading`. The check at its start is not enough, because
`app.run(debug=True)` starts the reloader after the application has been imported.
"""

_WERKZEUG, _DJANGO = "werkzeug._reloader", "django.utils.autoreload"
_CHILD_VARIABLES = {_WERKZEUG: "WERKZEUG_RUN_MAIN", _DJANGO: "RUN_MAIN"}


def is_reloader_parent() -> bool:
    """Whether this process is a reloader's parent, or runs a command that will make it one.

    This can read the main thread's stack. Call it when work starts, and then poll `is_reloading`.
    """
    return _is_parent_of(_running_reloader() or _planned_reloader())


def is_reloading() -> bool:
    """Whether this process is a reloader's parent that has finished loading the application."""
    return _is_parent_of(_running_reloader())


def _is_parent_of(reloader: str) -> bool:
    variable = _CHILD_VARIABLES.get(reloader)
    return variable is not None and os.environ.get(variable) != "true"


def main_stack() -> list[FrameType]:
    """Return the frames of the main thread, innermost first.

    A greenlet gets its own frames, followed by those of its thread's main greenlet.
    """
    ident = threading.main_thread().ident or 0
    main = [] if ident == threading.get_ident() else thread_stack(ident)
    return (main or own_stack())[::-1]


def _running_reloader() -> str:
    """Identify a running reloader by its SIGTERM handler, which any thread or greenlet can see."""
    module = getattr(signal.getsignal(signal.SIGTERM), "__module__", "")
    return module if module in _CHILD_VARIABLES else ""


def _planned_reloader() -> str:
    """Return the reloader that the command line starts once it has loaded the application."""
    if "flask.cli" not in sys.modules and "django.core.management" not in sys.modules:
        return ""
    for frame in main_stack():
        place = frame.f_globals.get("__name__"), frame.f_code.co_name
        if place == ("flask.cli", "run_command"):
            reloads = local_of(frame, "reload")
            if sys.modules["flask.helpers"].get_debug_flag() if reloads is None else reloads:
                return _WERKZEUG
        elif place == ("django.core.management", "execute"):
            argv = getattr(local_of(frame, "self"), "argv", [])
            # argparse accepts abbreviations of --noreload.
            if "runserver" in argv[1:2] and not any(one.startswith("--nor") for one in argv):
                return _DJANGO
    return ""
