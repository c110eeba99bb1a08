"""What a history consists of, once it is read: the calls of each resource.

Pure: no I/O, no clock, no randomness.
"""

from __future__ import annotations

import enum
import math
from contextlib import suppress
from typing import Any

import attrs

from folkmoot.core.errors import RemoteProtocolError
from folkmoot.transport.codec import unpack


class _Unknown(enum.Enum):
    UNKNOWN = "unknown"

    def __repr__(self) -> str:
        return "unknown"


UNKNOWN: Any = _Unknown.UNKNOWN
"""An answer that never came, or a part of a state that nobody has seen."""
NEVER = math.inf
DELETED = "delete the resource"
FENCED = "write fenced by"
"""Names for calls that went elsewhere, and are listed with the resource that they are about."""
SHOWN_MAX = 120


@attrs.frozen(repr=False)
class Digest:
    """Stands for a long value."""

    text: str

    def __repr__(self) -> str:
        return f"<long value {self.text[:6]}>"


@attrs.define(eq=False)
class Session:
    """What the history says of a session, or of a lease."""

    id: int = 0
    alive_at: float = 0
    """When it sent the last command that succeeded. It may have ended at any time since."""
    took_over_at: float = NEVER
    """The log index at which it first took over the grants of another session."""
    is_lease: bool = False
    """A lease can repeat a request, from any client, and is then told of the same grant again."""


@attrs.define(eq=False)
class Call:
    """A command or a read, and its answer. Times are nanoseconds; lists have become tuples."""

    client: str
    name: str
    args: tuple[Any, ...]
    began: float
    ended: float = NEVER
    """NEVER where the outcome is unknown."""
    output: Any = UNKNOWN
    """The answer, or the data of the error."""
    error: str = ""
    """The code with which it was refused."""
    index: int = 0
    """Its place in the log, according to the cluster."""
    is_read: bool = False
    session: Session = attrs.field(factory=Session)
    """The session that sent it, or the lease that it acts for."""
    step: int = 0
    """Its place in a transaction, from 1; 0 outside of one."""
    is_on_draft: bool = False
    """Whether an earlier command of its transaction went to the same resource."""
    event: Call | None = None
    """If it had to wait: the same call, with the event that ended the wait as its answer."""
    is_provisional: bool = False
    """Whether its grant needed a confirmation that is not recorded, and so may end at any time."""
    place: str = ""
    """File and line."""

    @property
    def is_answered(self) -> bool:
        """Whether its outcome is known."""
        return self.ended != NEVER

    @property
    def end_of_wait(self) -> Call | None:
        """The event that it waited for, or itself if it got its answer at once."""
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
    """All that was done under one name."""

    type_name: str
    name: str
    calls: list[Call] = attrs.field(factory=list)
    configs: list[dict[str, Any]] = attrs.field(factory=list)
    """What clients have opened it with. That of an older resource may not be among them."""
    is_new: bool = True
    """Whether it was made during the recording. If not, its first state is unknown."""
    pages: list[Call] = attrs.field(factory=list)
    """Sequential reads of a topic. They may be stale, so they have no place among the calls."""

    def settings(self, name: str, default: int) -> set[int]:
        """Return the values that clients have given a setting."""
        return {config.get(name, default) for config in self.configs} or {default}

    def effective(self, *names: str) -> list[Call]:
        """Return the calls of these names that were not refused."""
        return [call for call in self.calls if call.name in names and not call.error]


def shown(value: Any) -> str:
    """Write a value for people: decoded where the default codec has made it, and not too long."""
    if type(value) is tuple:
        text = f"[{', '.join(map(shown, value[:SHOWN_MAX]))}]"
    elif type(value) is dict:
        text = f"{{{', '.join(f'{key!r}: {shown(one)}' for key, one in value.items())}}}"
    else:
        with suppress(RemoteProtocolError):
            value = unpack(value) if type(value) is bytes else value
        text = repr(value)
    return text if len(text) <= SHOWN_MAX else text[: SHOWN_MAX - 3] + "..."
