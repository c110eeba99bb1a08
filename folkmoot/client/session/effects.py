"""The outputs of `SessionClient`, and the record of one session.

Pure: no I/O, no clock, no randomness. `client/driver.py` performs the effects.
"""

from __future__ import annotations

from folkmoot.client.session.events import Event
from folkmoot.client.session.pipeline import SentOperation
from folkmoot.client.session.queries import AdminRequest
from folkmoot.core import lazy_attrs
from folkmoot.core.public_names import publish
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
    missed: int = 0
    """The number of changes just before this one that a slow reader of `states()` has missed."""


class SessionEffects:
    """The I/O and notifications that the driver must perform after a turn.

    Frames are sent before connections are closed, and results are delivered before notices.
    """

    __slots__ = ("admin", "answers", "connect", "disconnect", "notices", "send", "warnings")

    def __init__(self) -> None:  # created twice per operation, and attrs factories are slower
        self.send: list[tuple[int, bytes]] = []
        """Frames, each with the number of the connection that it is for."""
        self.disconnect: list[tuple[int, str]] = []
        """The connections or attempts to close, as (number, reason)."""
        self.connect: list[tuple[int, str]] = []
        """The attempts to start, as (number, address).

        The driver reports each outcome to `SessionClient.connected` or `disconnected`.
        """
        self.answers: list[SentOperation] = []
        """Commands and reads that are done."""
        self.admin: list[AdminRequest] = []
        """Admin requests that are done."""
        self.notices: list[StateChange | Event] = []
        """State changes and events, in the order in which they happened."""
        self.warnings: list[tuple[str, str]] = []
        """Warnings for the application's log, as (event name, text)."""


@lazy_attrs.define
class ClientSession:
    """One session, from before it is requested until it ends.

    - `id` is 0 until the first SESSION frame.
    - `announced` is true once the application knows of the session, and so may hold grants in it.
    - `doomed` is true if the client has declared the session lost, usually at its local deadline,
      but has yet to close it on the cluster.
    """

    secret: bytes
    requested_at: float | None = None
    """When OPEN_SESSION was first sent. The session timeout is counted from this time, because the
    first request may have opened the session even if only a retry was answered.
    """
    id: int = 0
    announced: bool = False
    doomed: bool = False

    @property
    def owns(self) -> bool:
        """Whether the application may hold grants in this session."""
        return self.announced and not self.doomed


publish(globals())
