"""Subclasses of `ResourceHandle` and `Call` that report operations to the client's telemetry."""

from __future__ import annotations

from typing import Any, TypeVar

from folkmoot.client.resource import Call, ResourceHandle, name_of
from folkmoot.core.types import Duration

R = TypeVar("R")


class ObservedCall(Call[R]):
    """A command that is reported to telemetry."""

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
        assert telemetry is not None, f"{self.name!r} is observed without telemetry"
        if not telemetry.is_active:
            return await super().wait(timeout)
        with telemetry.operation(self.resource, self.name):
            return await super().wait(timeout)


class ObservedHandle(ResourceHandle):
    """A resource handle whose operations are reported to telemetry."""

    __slots__ = ()
    call_type = ObservedCall

    async def query(self, operation: Any, *args: Any, **options: Any) -> Any:  # type: ignore[override]
        """Read (see `ResourceHandle.query`)."""
        telemetry = self.client.telemetry
        assert telemetry is not None, f"{self!r} is observed without telemetry"
        if not telemetry.is_active:
            return await super().query(operation, *args, **options)
        with telemetry.operation(self, name_of(operation, "query")):
            return await super().query(operation, *args, **options)
