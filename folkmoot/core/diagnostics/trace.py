"""The base class of the events that pure code emits for the server to log.

Pure: no I/O, no clock, no randomness. Each package defines its own events.
"""

from __future__ import annotations

from typing import ClassVar

import attrs

from folkmoot.core import lazy_attrs


@lazy_attrs.frozen
class TraceEvent:
    """An event to log. Its default text is the class name, followed by field=value pairs."""

    severity: ClassVar[str] = "debug"
    """The log level, as the name of a `logging.Logger` method."""

    def __str__(self) -> str:
        values = [f"{f.name}={getattr(self, f.name)}" for f in attrs.fields(type(self))]
        return " ".join([type(self).__name__, *values])
