"""Chooses between threads and greenlets."""

from __future__ import annotations

import sys

from folkmoot.core.errors import UsageError
from folkmoot.runtime import native
from folkmoot.sync.runtime.host import Host


def detect_host() -> Host:
    """Return the adapter for greenlets if gevent has patched this process, or else for threads.

    Raises UsageError if eventlet has patched `select`, `socket` or `thread`.
    """
    patched = getattr(sys.modules.get("eventlet.patcher"), "already_patched", ())
    if found := [module for module in ("select", "socket", "thread") if module in patched]:
        raise UsageError(
            f"folkmoot.sync does not support eventlet, which has patched {', '.join(found)} in "
            "this process: use gevent or threads instead"
        )
    if any(map(native.gevent_patches, ("_thread", "selectors", "socket"))):
        from folkmoot.sync.runtime.gevent_host import GeventHost

        return GeventHost()
    return Host()
