"""What an application measures of its client: operations, and locks that are waited for and held.

A client without telemetry pays nothing for it: its resources and calls are of the plain classes.
"""

from __future__ import annotations

from contextlib import AbstractContextManager
from typing import Any, Protocol, TypeVar

from folkmoot.core.client.resource import Call, ResourceHandle, name_of
from folkmoot.core.session.effects import SessionEffects
from folkmoot.core.types import Duration

R = TypeVar("R")


class Claim(Protocol):
    """A lock or a leadership that is waited for, or held."""

    resource: ResourceHandle
    token: int
    """Its fencing token; 0: it was not granted."""

    @property
    def ending(self) -> object:
        """How it was lost; None: it was not."""


class Telemetry(Protocol):
    """Is told what happens. Called from the event loop, so it must not block or raise."""

    def operation(self, resource: ResourceHandle, name: str) -> AbstractContextManager[None]:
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


class ObservedCall(Call[R]):
    """A command of which telemetry hears."""

    __slots__ = ("name",)

    def __init__(
        self,
        resource: ResourceHandle,
        name: str,
        args: tuple[Any, ...],
        fence: tuple[int, int] | None,
    ) -> None:
        super().__init__(resource, name, args, fence)
        self.name = name

    async def wait(self, timeout: Duration | None = None) -> R:
        """Return the answer (see `Call.wait`)."""
        telemetry = self.resource.client.telemetry
        assert telemetry is not None, f"{self.name!r} is observed, and nobody listens"
        with telemetry.operation(self.resource, self.name):
            return await super().wait(timeout)


class ObservedHandle(ResourceHandle):
    """A resource of which telemetry hears."""

    __slots__ = ()
    call_type = ObservedCall

    async def query(self, operation: Any, *args: Any, **options: Any) -> Any:  # type: ignore[override]
        """Read (see `ResourceHandle.query`)."""
        telemetry = self.client.telemetry
        assert telemetry is not None, f"{self!r} is observed, and nobody listens"
        with telemetry.operation(self, name_of(operation, "query")):
            return await super().query(operation, *args, **options)
