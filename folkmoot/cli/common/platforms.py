"""Differences between operating systems that affect the command line."""

import signal
import sys


def available_signals(*names: str) -> tuple[signal.Signals, ...]:
    """Return those of the named signals that this system has."""
    return tuple(getattr(signal, name) for name in names if hasattr(signal, name))


def require_posix(action: str) -> None:
    """Raise `UsageError` on Windows."""
    if sys.platform == "win32":
        from folkmoot.core.errors import UsageError

        raise UsageError(f"{action} needs Linux or macOS: on Windows, use WSL or a container")
