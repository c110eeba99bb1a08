"""The base of what a server tells its log: what happened, as data.

Pure: no I/O, no clock, no randomness. Each room has its own events beside what they are about.
"""

from __future__ import annotations

from typing import ClassVar

import attrs

from folkmoot.core import lazy_attrs


@lazy_attrs.frozen
class TraceEvent:
    """Base of every event. As text: the class's name, then field=value."""

    severity: ClassVar[str] = "debug"
    """How a server logs it."""

    def __str__(self) -> str:
        values = [f"{f.name}={getattr(self, f.name)}" for f in attrs.fields(type(self))]
        return " ".join([type(self).__name__, *values])
