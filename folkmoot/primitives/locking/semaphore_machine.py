"""The semaphore's state machine: a `SharedMachine` with one unit of capacity for each permit.

Pure: no I/O, no clock, no randomness. `semaphore.py` is the client side.

    state      the size, whether it was resized, the holders, the waiters, and the last token
    commands   acquire(request, timeout_ms, permits, ttl_ms, label) -> token, or 0 if not granted
               drain(request) -> [token, permits]     keep(token, permits)
               resize(permits) -> the previous size
               inherited: release, withdraw, extend, evict and others (`base/grant_machine.py`),
               and folkmoot_configure (`base/settings_machine.py`)
    queries    describe(), and the inherited folkmoot_get_settings()
    events     see `base/grant_machine.py`

Invariants:

* A new grant never raises the number of held permits above the size that its request was made
  under, or that an operator has set since.
* No waiter requests more permits than that size.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Annotated, Any, ClassVar

from folkmoot.core.errors import LimitExceeded
from folkmoot.core.state.contract.signature import Between, Milliseconds, Request
from folkmoot.core.state.machine import Context, command, frees, operates
from folkmoot.primitives.base.grant_machine import RESIZED, Label, SharedMachine
from folkmoot.primitives.base.grant_queue import Claim, GrantQueue
from folkmoot.primitives.base.setting_table import Setting, SettingTable
from folkmoot.primitives.base.settings_machine import Changes, ConfigurableMachine

PERMITS_MAX = 1 << 31
Permits = Annotated[int, Between(1, PERMITS_MAX)]
SETTINGS = SettingTable(permits=Setting(Between(1, PERMITS_MAX), default=1))


class _PermitQueue(GrantQueue):
    """A queue whose waiters keep the size that they were queued under."""

    __slots__ = ()

    def size_for(self, claim: Claim) -> int:
        return claim.setting or self.size


class SemaphoreMachine(SharedMachine, ConfigurableMachine):
    """The replicated state of one semaphore. After `resize`, held permits can exceed the size."""

    type_name = "semaphore"
    type_version = 2
    """From version 2, an unused semaphore is kept after any resize, even to its original size."""
    can_be_tried = True
    configuration: ClassVar[Mapping[str, Any]] = SETTINGS
    folkmoot_limited = frozenset({"acquire", "drain"})

    def __init__(self, config: Mapping[str, Any]) -> None:
        super().__init__(config)
        self._permits = self._grants.size = SETTINGS.with_defaults(config)["permits"]

    def queue(self, size: int) -> GrantQueue:
        """Return a new queue of claims."""
        return _PermitQueue(size=size)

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
        """Grant all the permits and return the token, or queue the request and return 0.

        If `timeout_ms` is 0, a request that cannot be granted returns 0 without being queued. Raise
        LimitExceeded if `permits` exceeds the semaphore's size.
        """
        if permits > self._grants.size:
            raise LimitExceeded(f"{permits} permits are wanted, and there are {self._grants.size}")
        return self.claim(context, request, timeout_ms, permits, ttl_ms, label)

    @command
    def drain(self, context: Context, request: Request) -> tuple[int, int]:
        """Grant all free permits. Return (token, permits), or (0, 0) if none can be granted."""
        free = self._grants.size - self._grants.held
        token = self.claim(context, request, 0, free) if free > 0 else 0
        return token, free if token else 0

    @command
    @frees
    def keep(self, context: Context, token: int, permits: Permits) -> None:
        """Shrink the grant with this token to at most `permits`, and release the rest."""
        self.reduce(context, token, permits)

    @command
    @operates
    def resize(self, context: Context, permits: Annotated[int, Between(0, PERMITS_MAX)]) -> int:
        """Set the number of permits, and return the previous number.

        Waiters that requested more than the new number are removed and notified.
        """
        before = self._grants.size
        # Accept even an unchanged size, or an enclosing transaction would count as refused.
        context.accept()
        self.folkmoot_impose(context, {"permits": permits})
        context.folkmoot_override("permits")
        if context.version >= 2:
            self.folkmoot_is_pinned = True
        return before

    def folkmoot_config(self) -> dict[str, int]:
        """Return the settings in effect."""
        return {"permits": self._grants.size}

    def folkmoot_load_config(self, config: Mapping[str, int]) -> None:
        """Load the settings that `folkmoot_config` returned."""
        self._grants.size = config["permits"]

    def folkmoot_reconfigure(self, context: Context, changes: Changes) -> None:
        """Resize the semaphore."""
        self.resize(context, self.folkmoot_validate(SemaphoreMachine, changes)["permits"])

    def folkmoot_impose(self, context: Context, config: Mapping[str, Any]) -> None:
        """Change the size for all waiters too, and remove those that want more."""
        grants, permits = self._grants, config["permits"]
        before, had_others = grants.size, bool(grants.with_setting)
        grants.drop_settings(context)
        grants.size = permits
        if permits != before:
            self.folkmoot_tell_adjustment(context, RESIZED, permits)
        if permits < before or had_others:
            wanting = [claim for claim in grants.queue() if claim.part > permits]
            context.worked(grants.queued)
            grants.eject_all(context, wanting, "resized")
        if permits != before or had_others:
            self.grant_next(context)

    def folkmoot_bind(self, context: Context, config: Mapping[str, Any]) -> None:
        """Change the size for later requests."""
        if config["permits"] != self._grants.size:
            self._grants.keep_setting(self._grants.size)
            self.folkmoot_tell_adjustment(context, RESIZED, config["permits"])
        self._permits = self._grants.size = config["permits"]

    def folkmoot_adopted(self, context: Context) -> None:
        """Report the size to the watchers that came first, which saw the default."""
        if self._grants.size != 1:
            self.folkmoot_tell_adjustment(context, RESIZED, self._grants.size)

    @property
    def folkmoot_waiter_count(self) -> int:
        """The number of queued requests."""
        return self._grants.queued

    def is_empty(self) -> bool:
        """Return whether the semaphore has no claims, and was neither resized nor reconfigured."""
        if self.folkmoot_is_configured:
            return False
        return (
            not self.folkmoot_is_pinned
            and self._grants.size == self._permits
            and super().is_empty()
        )

    def snapshot(self) -> Any:
        """Return the state, including configured settings."""
        return self.folkmoot_wrap(super().snapshot())

    def restore(self, data: Any) -> None:
        """Load a snapshot."""
        super().restore(self.folkmoot_unwrap(data))

    def state(self) -> Any:
        """Return the grant queue as plain data.

        It is wrapped in a dict only after a resize under machine version 2, so that version 1 can
        read every other snapshot.
        """
        return {"resized": super().state()} if self.folkmoot_is_pinned else super().state()

    def load(self, data: Any) -> None:
        """Load the result of `state()`."""
        self.folkmoot_is_pinned = type(data) is dict
        super().load(data["resized"] if self.folkmoot_is_pinned else data)
