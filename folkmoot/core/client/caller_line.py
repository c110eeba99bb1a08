"""Finds the application's line for a logged warning, in both APIs."""

from __future__ import annotations

import inspect

from folkmoot.core.diagnostics.usage_hints import calling_frame
from folkmoot.core.runtime.backend import ON_BEHALF_OF


def caller_line() -> str:
    """Return the prefix "path:line: " for the current call into Folkmoot, or "" if it is unknown.

    If the event loop runs the call for a blocked thread, this is that thread's line.
    """
    frame = calling_frame(inspect.currentframe())
    frame = frame or calling_frame(getattr(ON_BEHALF_OF.get(), "frame", None))
    return f"{frame.f_code.co_filename}:{frame.f_lineno}: " if frame else ""
