"""The semaphore's replicated half: a part is a number of permits (see `base/grant_machine.py`).

Pure: no I/O, no clock, no randomness. `semaphore.py` is the other half.

    commands   acquire(request, timeout_ms, permits, ttl_ms, label) -> token, or 0 where it waits
               drain(request) -> [token, permits]     keep(token, permits)
               resize(permits) -> how many there were
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Annotated, Any, ClassVar

from folkmoot.core.errors import LimitExceeded
from folkmoot.core.state.contract.signature import Between, Milliseconds, Request
from folkmoot.core.state.machine import Context, command, frees, operates
from folkmoot.primitives.base.grant_machine import Label, SharedMachine
from folkmoot.primitives.base.settings_machine import Changes, ConfigurableMachine

PERMITS_MAX = 1 << 31
Permits = Annotated[int, Between(1, PERMITS_MAX)]


class SemaphoreMachine(SharedMachine, ConfigurableMachine):
    """So many permits; after `resize` more may be held than there are."""

    type_name = "semaphore"
    type_version = 2
    """Since 2, one that was resized to the size that it was made with is kept as well."""
    can_be_tried = True
    configuration: ClassVar[Mapping[str, Any]] = {"permits": Permits}

    def __init__(self, config: Mapping[str, Any]) -> None:
        super().__init__(config)
        self._permits = self._grants.size = config.get("permits", 1)
        self._is_pinned = False
        """It was resized, so it is kept: the next client could make it anew with another."""

    @command
    def acquire(
        self,
        context: Context,
        request: Request,
        timeout_ms: Milliseconds | None,
        permits: Permits = 1,
        ttl_ms: Milliseconds = 0,
        label: Label = "",
    ) -> int:
        """Take permits, all at once (returns the token), or wait for them (returns 0)."""
        if permits > self._grants.size:
            raise LimitExceeded(f"{permits} permits are wanted, and there are {self._grants.size}")
        return self.claim(context, request, timeout_ms, permits, ttl_ms, label)

    @command
    def drain(self, context: Context, request: Request) -> tuple[int, int]:
        """Take all permits that are free. Returns (token, permits), or (0, 0) where none are."""
        free = self._grants.size - self._grants.held
        token = self.claim(context, request, 0, free) if free > 0 else 0
        return token, free if token else 0

    @command
    @frees
    def keep(self, context: Context, token: int, permits: Permits) -> None:
        """Give back all but so many of the permits that are held under a token."""
        self.reduce(context, token, permits)

    @command
    @operates
    def resize(self, context: Context, permits: Annotated[int, Between(0, PERMITS_MAX)]) -> int:
        """Change how many there are; return how many there were.

        Who waits for more than that is told, and waits no longer.
        """
        before = self._grants.size
        context.accept()  # it has no condition, so it refuses no transaction
        self._grants.size = permits
        if context.version >= 2:
            self._is_pinned = True
        if permits < before:
            wanting = [claim for claim in self._grants.queue() if claim.part > permits]
            context.worked(self._grants.queued)
            self._grants.eject_all(context, wanting, "resized")
        if permits != before:
            self.grant_next(context)
        return before

    def folkmoot_config(self) -> dict[str, int]:
        """Return the settings in effect."""
        return {"permits": self._grants.size}

    def folkmoot_load_config(self, config: Mapping[str, int]) -> None:
        """Adopt settings."""
        self._grants.size = config["permits"]

    def folkmoot_reconfigure(self, context: Context, changes: Changes) -> None:
        """Resize the semaphore."""
        self.resize(context, self.folkmoot_validate(SemaphoreMachine, changes)["permits"])

    def is_empty(self) -> bool:
        """Say whether nobody holds or waits, and nobody has said how many permits there are."""
        if self.folkmoot_is_configured:
            return False
        return not self._is_pinned and self._grants.size == self._permits and super().is_empty()

    def snapshot(self) -> Any:
        """Return the state, including configured settings."""
        return self.folkmoot_wrap(super().snapshot())

    def restore(self, data: Any) -> None:
        """Load a snapshot."""
        super().restore(self.folkmoot_unwrap(data))

    def state(self) -> Any:
        """Return who holds and waits, in the form of version 1 unless it is pinned."""
        return {"resized": super().state()} if self._is_pinned else super().state()

    def load(self, data: Any) -> None:
        """Take what `state` gave."""
        self._is_pinned = type(data) is dict
        super().load(data["resized"] if self._is_pinned else data)
