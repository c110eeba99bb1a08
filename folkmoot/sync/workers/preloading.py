"""Recognizes the master process of a web server, which loads the application but serves nothing."""

from __future__ import annotations

import os
import sys
from collections.abc import Callable
from typing import Any

from folkmoot.runtime.native import gevent_patches
from folkmoot.runtime.reloader import main_stack
from folkmoot.runtime.stacks import local_of, own_stack

_GUNICORN_FORK = "gunicorn.arbiter", "spawn_worker"


def is_server_master() -> bool:
    """Whether this is the master of gunicorn or uWSGI, which forks the workers."""
    uwsgi: Any = sys.modules.get("uwsgi")
    return (hasattr(uwsgi, "worker_id") and uwsgi.worker_id() == 0) or _is_gunicorn_master()


def is_new_worker_of(master_pid: int) -> bool:
    """Whether a master has just forked this process as a web worker. Call it in a fork hook.

    The master's other children, such as a process pool's, and the children of workers are not.
    """
    if os.getppid() != master_pid:
        return False
    uwsgi: Any = sys.modules.get("uwsgi")
    return (hasattr(uwsgi, "worker_id") and uwsgi.worker_id() > 0) or any(
        (frame.f_globals.get("__name__"), frame.f_code.co_name) == _GUNICORN_FORK
        for frame in own_stack()
    )


def is_master_without_greenlets() -> bool:
    """Whether this is a master whose threads are greenlets that never run.

    Since version 24, gunicorn's master waits in a way that gevent does not patch.
    """
    version = getattr(sys.modules.get("gunicorn"), "version_info", ())
    return version >= (24,) and gevent_patches("threading") and _is_gunicorn_master()


def _is_gunicorn_master() -> bool:
    if "gunicorn.arbiter" not in sys.modules:
        return False
    for frame in main_stack():
        if frame.f_globals.get("__name__") == "gunicorn.arbiter":
            # A forked worker inherits this stack, so compare process IDs. The arbiter has no `pid`
            # yet while it preloads the application.
            master = getattr(local_of(frame, "self"), "pid", None)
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
