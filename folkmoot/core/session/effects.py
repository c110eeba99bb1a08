"""Effects of a client's session: sends, connects, notices; and the session itself.

Pure: no I/O, no clock, no randomness. Made by `core/session/session.py`, performed by
`core/client/client.py`.
"""

from __future__ import annotations

from folkmoot.core import lazy_attrs
from folkmoot.core.session.events import Event
from folkmoot.core.session.pipeline import SentOperation
from folkmoot.core.session.queries import AdminRequest
from folkmoot.core.types import ConnectionState


@lazy_attrs.frozen
class StateChange:
    """The client has entered `state`."""

    state: ConnectionState
    cause: str
    session_id: int
    """The affected session's ID, or 0 if there has been no session yet."""
    index: int = 0
    """The log index at which the session ended, or 0 if unknown."""


class SessionEffects:
    """Effects of one input, to be carried out in the order of the fields."""

    __slots__ = ("admin", "answers", "connect", "disconnect", "notices", "send", "warnings")

    def __init__(self) -> None:  # created twice per operation, and attrs factories are slower
        self.send: list[tuple[int, bytes]] = []
        """Frames, each with the number of the connection that it is for."""
        self.disconnect: list[tuple[int, str]] = []
        """Drop these connections (or attempts), for these reasons."""
        self.connect: list[tuple[int, str]] = []
        """Start attempts at these addresses, by these numbers; `connected` or `disconnected` tells
        what became of each.
        """
        self.answers: list[SentOperation] = []
        """Commands and reads that are done."""
        self.admin: list[AdminRequest] = []
        """Admin requests that are done."""
        self.notices: list[StateChange | Event] = []
        """In the order in which they happened."""
        self.warnings: list[str] = []
        """What the application's log is to say."""


@lazy_attrs.define
class ClientSession:
    """One session, from when it is wanted to its end.

    - `id` is 0 until the first SESSION frame.
    - `announced`: the application knows of it, so may own something through it.
    - `doomed`: its local deadline has passed; the cluster is still to be told.
    """

    secret: bytes
    asked_at: float | None = None
    """When it was asked for first: a later asking may find it open since then."""
    id: int = 0
    announced: bool = False
    doomed: bool = False

    @property
    def owns(self) -> bool:
        """Whether anything may be owned through it."""
        return self.announced and not self.doomed
