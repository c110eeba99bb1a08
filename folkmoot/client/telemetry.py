"""Interfaces for measuring a client's operations, and how long it awaits and holds locks.

A client without telemetry has no overhead, because it does not use the classes in `observed.py`.
"""

from __future__ import annotations

from contextlib import AbstractContextManager
from typing import Protocol

from folkmoot.client.session.effects import SessionEffects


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
    """The fencing token, or 0 if the claim has not been granted."""

    @property
    def resource(self) -> NamedResource:
        """The lock or election."""

    @property
    def ending(self) -> object:
        """How the claim was lost, or None if it was not."""


class Telemetry(Protocol):
    """Observes operations and claims. Called from the event loop, so it must not block or raise."""

    @property
    def is_active(self) -> bool:
        """Whether anything is recorded at present. Safe from any thread."""

    def operation(self, resource: NamedResource, name: str) -> AbstractContextManager[None]:
        """Return a context manager that surrounds the wait for an operation, and sees its error."""

    def claimed(self, claim: Claim) -> None:
        """Record that a lock or a leadership was requested."""

    def granted(self, claim: Claim) -> None:
        """Record that the claim was granted."""

    def ended(self, claim: Claim) -> None:
        """Record that the claim was released, lost or abandoned."""


class Recorder(Protocol):
    """Records the client's history (see `folkmoot/history`). Its methods must not raise."""

    def now(self) -> int:
        """Return the time on the history's clock."""

    def record(self, effects: SessionEffects) -> None:
        """Record the effects of one turn, before they are performed."""
