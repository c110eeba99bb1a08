"""Recognizes the master process of a web server, which loads the application but serves nothing."""

from __future__ import annotations

import os
import sys
import threading
import traceback
from collections.abc import Callable
from typing import Any


def is_server_master() -> bool:
    """Whether this is the master of gunicorn or uWSGI, which forks the workers."""
    uwsgi: Any = sys.modules.get("uwsgi")
    if hasattr(uwsgi, "worker_id") and uwsgi.worker_id() == 0:
        return True
    if "gunicorn.arbiter" not in sys.modules:
        return False
    stacks = sys._current_frames()  # noqa: SLF001 - documented, despite its name
    main = stacks.get(threading.main_thread().ident or 0) or sys._getframe()  # noqa: SLF001
    for frame, _ in traceback.walk_stack(main):
        if frame.f_globals.get("__name__") == "gunicorn.arbiter":
            # A worker inherits this stack. The arbiter records its process after preloading.
            master = getattr(frame.f_locals.get("self"), "pid", None)
            return master in (None, os.getpid()) or frame.f_code.co_name == "reexec"
    return False


def after_uwsgi_fork(function: Callable[[], object]) -> None:
    """Call a function in each worker of uWSGI, which forks without running Python's hooks."""
    uwsgi: Any = sys.modules.get("uwsgi")
    if hasattr(uwsgi, "worker_id"):
        earlier = getattr(uwsgi, "post_fork_hook", None)

        def hook() -> None:
            if earlier is not None:
                earlier()
            function()

        uwsgi.post_fork_hook = hook
