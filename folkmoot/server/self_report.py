"""A server's report of its host, settings and recent events, for `folkmoot doctor` and `debug`.

Users share this report with others, so it must contain no value, key or secret. It therefore does
not copy the server's log output, where errors from custom machines can include any data.
"""

from __future__ import annotations

import os
import platform
import ssl
import sys
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from functools import cache
from traceback import walk_tb
from typing import Any

import attrs

from folkmoot.core.config import NodeConfig
from folkmoot.core.diagnostics.limits import LimitWarning, describe, without_names
from folkmoot.core.diagnostics.trace import TraceEvent
from folkmoot.runtime.system import host

EVENTS_MAX, EVENT_CHARACTERS_MAX = 500, 1000
_PACKAGES = "anyio", "attrs", "cryptography", "msgpack", "trio", "uvloop"


class RecentEvents:
    """A server's most recent events, with their Unix times."""

    def __init__(self, unix_clock: Callable[[], float]) -> None:
        self.events: deque[tuple[float, str]] = deque(maxlen=EVENTS_MAX)
        self._unix_clock = unix_clock

    def add(self, text: str) -> None:
        """Record a message from the server itself, which must not contain user data."""
        self.events.append((self._unix_clock(), _encodable(text[:EVENT_CHARACTERS_MAX])))

    def trace(self, event: TraceEvent) -> None:
        """Record an event. If an exception caused it, keep only the types and the call stack."""
        cause = getattr(event, "cause", None)
        if isinstance(cause, BaseException):
            places = [
                f"{at.f_code.co_qualname}:{line}" for at, line in walk_tb(cause.__traceback__)
            ]
            self.add(f"{type(event).__name__}: {type(cause).__name__} in {' > '.join(places)}")
        elif isinstance(event, LimitWarning):
            self.add(describe(without_names([event.reading])[0], event.unix_s))
        else:
            self.add(str(event))


def settings_of(config: NodeConfig) -> dict[str, Any]:
    """Return all settings but the secret ones."""
    return attrs.asdict(
        config,
        filter=lambda field, _: bool(field.repr),
        value_serializer=lambda _, __, one: (
            _encodable(str(one)) if isinstance(one, str | os.PathLike) else one
        ),
    )


def host_facts() -> dict[str, Any]:
    """Describe the host and the Python environment. Unavailable values are None."""
    return {
        "system": f"{platform.system()} {platform.release()} {platform.machine()}",
        "python": f"{sys.implementation.name} {platform.python_version()}",
        "openssl": ssl.OPENSSL_VERSION,
        "packages": package_versions(),
        "cores": os.cpu_count(),
        **host.usage(),
    }


def memory_use() -> tuple[int, int] | None:
    """Return the bytes that this process uses, and how many more it may take.

    Returns None except on Linux, because other systems grow their swap space on demand.
    """
    try:
        usage = host.usage() if host.HAS_FIXED_MEMORY else {}
    except (ImportError, OSError):  # no descriptor is free, which must not stop the server
        return None
    used, free = usage.get("resident_bytes"), usage.get("memory_free_bytes")
    return (int(used), int(free)) if used and free is not None else None


@cache
def package_versions() -> dict[str, str]:
    """Return the versions of the installed dependencies, as of the first call."""
    try:
        from importlib import metadata  # slow to import, and many servers are never asked
    except (ImportError, OSError):  # no descriptor is free
        return {}
    found = {}
    for name in _PACKAGES:
        with suppress(metadata.PackageNotFoundError):
            found[name] = metadata.version(name)
    return found


def _encodable(text: str) -> str:
    """Escape characters that UTF-8 cannot encode, such as those from undecodable file names."""
    return text.encode(errors="backslashreplace").decode()
