"""Warns once if uvicorn will end this process without closing its background work.

After its own shutdown, uvicorn restores the previous SIGTERM handler and raises the signal again,
so exit handlers do not run. Work usually starts before the application is complete, so the check
waits until uvicorn serves it.
"""

from __future__ import annotations

import signal
import sys
from typing import Any

from folkmoot.primitives.watching.callbacks import Loop
from folkmoot.runtime import loggers, real_time
from folkmoot.sync.runtime.process import Process, this_process

_POLL_S = 0.5
_POLLS = 240
_SILENCED: set[Process] = set()


def silence() -> None:
    """Suppress any further warning about uvicorn's shutdown in this process."""
    _SILENCED.add(this_process())


def applies_to_caller() -> bool:
    """Return whether background work that starts now needs the check for uvicorn.

    The check is skipped if the application appears to close the work itself: the work starts during
    the ASGI lifespan's startup, or the application has its own SIGTERM handler and does not run
    under gunicorn.
    """
    if (server := _server()) is not None:
        is_in_lifespan = hasattr(server, "lifespan") and not server.started
        return not is_in_lifespan
    # A SIGTERM handler under gunicorn proves nothing, because its uvicorn workers reset it.
    return not callable(signal.getsignal(signal.SIGTERM)) or "gunicorn" in sys.modules


async def warn_if_served(work: Loop) -> None:
    """If uvicorn starts serving within two minutes, warn that SIGTERM will cut `work` off.

    There is no warning if the work is closed first, or `silence()` has been called.
    """
    for _ in range(_POLLS):
        # Read `started` before `_SILENCED`. The ASGI lifespan calls `silence()` before serving
        # starts, so the opposite order could miss that call and warn wrongly.
        is_served = getattr(_server(), "started", False)
        if work.is_closed or this_process() in _SILENCED:
            return
        if is_served:
            silence()
            loggers.general.warning(
                "uvicorn skips exit handlers, so SIGTERM will cut off %s unless the lifespan "
                "closes it. Wrap the application in folkmoot.integrations.asgi.with_shutdown(), "
                "and leave uvicorn's lifespan enabled",
                work.title,
            )
            return
        await real_time.sleep(_POLL_S)


def _server() -> Any:
    """Return the uvicorn server that handles SIGTERM, if any."""
    owner = getattr(signal.getsignal(signal.SIGTERM), "__self__", None)
    server_type = getattr(sys.modules.get("uvicorn.server"), "Server", ())
    return owner if isinstance(owner, server_type) else None
