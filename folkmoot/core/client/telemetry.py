"""What an application measures of its client: operations, and locks that are waited for and held.

A client without telemetry pays nothing for it: its resources and calls are of the plain classes.
"""

from __future__ import annotations

from contextlib import AbstractContextManager
from typing import Protocol

from folkmoot.core.session.effects import SessionEffects


class NamedResource(Protocol):
    """The part of a `ResourceHandle` that telemetry uses."""

    @property
    def name(self) -> str:
        """The resource's name."""

    @property
    def type_name(self) -> str:
        """The state machine's type name."""


class Claim(Protocol):
    """A lock or a leadership that is waited for, or held."""

    token: int
    """Its fencing token; 0: it was not granted."""

    @property
    def resource(self) -> NamedResource:
        """The lock or election."""

    @property
    def ending(self) -> object:
        """How it was lost; None: it was not."""


class Telemetry(Protocol):
    """Is told what happens. Called from the event loop, so it must not block or raise."""

    @property
    def is_active(self) -> bool:
        """Whether anything is recorded at present. Safe from any thread."""

    def operation(self, resource: NamedResource, name: str) -> AbstractContextManager[None]:
        """An operation: entered when it is waited for, left with what it has raised."""

    def claimed(self, claim: Claim) -> None:
        """A lock or a leadership is asked for."""

    def granted(self, claim: Claim) -> None:
        """It was granted."""

    def ended(self, claim: Claim) -> None:
        """It was released or lost, or the claim was given up."""


class Recorder(Protocol):
    """Writes the client's history down (see `folkmoot/history`). It must not raise."""

    def now(self) -> int:
        """Return the time on the history's clock."""

    def record(self, effects: SessionEffects) -> None:
        """Write down a turn of the client, before its effects are carried out."""
