"""The data types of a loaded history: resources, their calls, and the calling sessions.

Pure: no I/O, no clock, no randomness.
"""

from __future__ import annotations

import enum
import math
from contextlib import suppress
from typing import Any

import attrs

from folkmoot.core.errors import RemoteProtocolError
from folkmoot.core.protocol.codec import unpack


class _Unknown(enum.Enum):
    UNKNOWN = "unknown"

    def __repr__(self) -> str:
        return "unknown"


UNKNOWN: Any = _Unknown.UNKNOWN
"""Placeholder for a result that never arrived, or for state that no client has observed."""
NEVER = math.inf
DELETED = "delete the resource"
FENCED = "write fenced by"
"""`DELETED` and `FENCED` name synthetic calls. The real command went to the directory or to another
resource, and is copied to the resource that it deleted or used as its fence.
"""
SHOWN_MAX = 120


@attrs.frozen(repr=False)
class Digest:
    """The hash that the recorder stores in place of a long value."""

    text: str

    def __repr__(self) -> str:
        return f"<long value {self.text[:6]}>"


@attrs.define(eq=False)
class Session:
    """The facts that the history records about a session or lease."""

    id: int = 0
    alive_at: float = 0
    """When the last successful command was sent. The session may have ended at any later time."""
    took_over_at: float = NEVER
    """The log index at which it first took over the grants of another session."""
    is_lease: bool = False
    """Whether this is a lease. Any client can repeat a lease's request, and get the same grant."""


@attrs.define(eq=False)
class Call:
    """A command or a read, and its answer. Times are nanoseconds; lists have become tuples."""

    client: str
    name: str
    args: tuple[Any, ...]
    began: float
    ended: float = NEVER
    """When the response arrived, or `NEVER` if the outcome is unknown."""
    output: Any = UNKNOWN
    """The answer, or the data of the error."""
    error: str = ""
    """The error code if the call was refused, else an empty string."""
    index: int = 0
    """The call's log index, as reported by the cluster."""
    is_read: bool = False
    session: Session = attrs.field(factory=Session)
    """The session that sent it, or the lease that it acts for."""
    step: int = 0
    """The call's position in its transaction, counted from 1. It is 0 outside a transaction."""
    is_on_draft: bool = False
    """Whether an earlier command of its transaction went to the same resource."""
    event: Call | None = None
    """For a call that waited: a copy of the call, whose result is the event that ended the wait."""
    details: tuple[Any, ...] = ()
    """For such a copy: the event's further fields, such as the log time of a limiter's grant."""
    is_provisional: bool = False
    """Whether its grant needed a confirmation that is not recorded, and so may end at any time."""
    place: str = ""
    """The file name and line number at which the call was recorded."""
    config: dict[str, Any] = attrs.field(factory=dict)
    """The arguments of the proxy that made it, such as a rate."""

    @property
    def is_answered(self) -> bool:
        """Whether its outcome is known."""
        return self.ended != NEVER

    @property
    def end_of_wait(self) -> Call | None:
        """The event that ended the wait, this call if it got its result at once, or else None."""
        return self.event or (self if self.is_answered and self.output is not None else None)

    @property
    def granted_at(self) -> int:
        """The log index at which its client was told of a grant."""
        return (self.event or self).index

    def arg(self, position: int, default: Any = None) -> Any:
        """Return an argument that may have been left out."""
        return self.args[position] if position < len(self.args) else default

    def __str__(self) -> str:
        answer = f"{self.error}({shown(self.output)})" if self.error else shown(self.output)
        return f"{self.name}({', '.join(map(shown, self.args))}) -> {answer}"


@attrs.define(eq=False)
class Resource:
    """The recorded calls on one resource, which is identified by its type and name."""

    type_name: str
    name: str
    calls: list[Call] = attrs.field(factory=list)
    configs: list[dict[str, Any]] = attrs.field(factory=list)
    """The settings with which clients opened the resource. A resource that predates the recording
    may have been created with different ones.
    """
    is_new: bool = True
    """Whether it was made during the recording. If not, its first state is unknown."""
    pages: list[Call] = attrs.field(factory=list)
    """Sequential reads of a topic. They may be stale, so they are checked apart from `calls`."""

    def settings(self, name: str, default: int) -> set[int]:
        """Return the values that clients have given a setting."""
        return {config.get(name, default) for config in self.configs} or {default}

    def effective(self, *names: str) -> list[Call]:
        """Return the calls of these names that were not refused."""
        return [call for call in self.calls if call.name in names and not call.error]


def shown(value: Any) -> str:
    """Format a value for display. Bytes are decoded if possible, and long text is truncated."""
    if type(value) is tuple:
        text = f"[{', '.join(map(shown, value[:SHOWN_MAX]))}]"
    elif type(value) is dict:
        text = f"{{{', '.join(f'{key!r}: {shown(one)}' for key, one in value.items())}}}"
    else:
        with suppress(RemoteProtocolError):
            value = unpack(value) if type(value) is bytes else value
        text = repr(value)
    return text if len(text) <= SHOWN_MAX else text[: SHOWN_MAX - 3] + "..."
