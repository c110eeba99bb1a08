"""The lock's state machine: one session holds it at a time (see `base/grant_machine.py`).

Pure: no I/O, no clock, no randomness. Driven by the multiplexer; `lock.py` is the other half, and
says what a user may rely on.

    commands   acquire(request, timeout_ms, ttl_ms, label) -> token, or 0 where it waits
               break_lock(token or nil) -> token, or 0
    queries    describe()     peek() -> client, or nil
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Annotated, Any, ClassVar

from folkmoot.core.errors import NotHeld
from folkmoot.core.state.contract.signature import Between, Milliseconds, Request
from folkmoot.core.state.machine import Context, QueryContext, command, frees, operates, query
from folkmoot.primitives.base.grant_machine import HeldMachine, HeldState, Label
from folkmoot.primitives.base.grant_queue import Claim
from folkmoot.primitives.base.settings_machine import Changes, ConfigurableMachine

LOCK_DELAY_MAX_MS = 24 * 3600 * 1000
_DELAY = "delay"


class LockState(HeldState):
    """The answer of a lock's `describe`. Times are log time in ms."""

    lock_delay_ms: int
    delayed_until: int | None


class LockMachine(HeldMachine, ConfigurableMachine):
    """The replicated state of one lock.

    - While the delay after a lost holder runs, the size is 0, so that nobody is granted it.
    """

    type_name = "lock"
    can_be_tried = True
    configuration: ClassVar[Mapping[str, Any]] = {
        "lock_delay_ms": Annotated[int, Between(0, LOCK_DELAY_MAX_MS)]
    }

    def __init__(self, config: Mapping[str, Any]) -> None:
        """Take `lock_delay_ms`: after a holder was lost, the next grant waits so long."""
        super().__init__(config)
        self._delay_ms: int = config.get("lock_delay_ms", 0)
        self._delayed_until: int | None = None

    @command
    def acquire(
        self,
        context: Context,
        request: Request,
        timeout_ms: Milliseconds | None,
        ttl_ms: Milliseconds = 0,
        label: Label = "",
    ) -> int:
        """Take the lock (returns the token) or wait for it (returns 0; a timeout of 0: do not)."""
        return self.claim(context, request, timeout_ms, 1, ttl_ms, label)

    @command
    @frees
    @operates
    def break_lock(self, context: Context, token: int | None = None) -> int:
        """Take the lock from its holder (`token`: only from that one), and end a delay."""
        holder = self._grants.holder
        if token is not None and (holder is None or holder.token != token):
            raise NotHeld(f"token {token} does not hold the lock")
        if holder is not None or self._delayed_until is not None:
            context.accept()
        if self._delayed_until is not None:
            context.clear_deadline(_DELAY)
            self._end_delay(context)
        if holder is None:
            return 0
        self.eject(context, holder, "evicted")
        return holder.token

    @query
    def describe(self, context: QueryContext) -> LockState:
        """Say who holds, who waits in which order, and since when."""
        return {
            **self.parties(context),
            "lock_delay_ms": self._delay_ms,
            "delayed_until": self._delayed_until,
        }

    @query
    def peek(self, context: QueryContext) -> str | None:
        """Return the name of the client that is next, or None where nobody waits."""
        waiting = (claim.session for claim in self._grants.queue())
        return next((context.client_name(one) for one in waiting if context.lives(one)), None)

    def freed(self, context: Context, claims: Sequence[Claim], cause: str) -> None:
        """Begin the delay where the holder was lost."""
        super().freed(context, claims, cause)
        if cause == "expired" and self._delay_ms:
            self._grants.size = 0
            self._delayed_until = context.time + self._delay_ms
            context.set_deadline(_DELAY, self._delayed_until)

    def on_deadline(self, context: Context, key: str) -> None:
        """End the delay after a lost holder, or a claim whose timeout ran out."""
        if key == _DELAY:
            self._end_delay(context)
        else:
            super().on_deadline(context, key)

    def folkmoot_config(self) -> dict[str, int]:
        """Return the settings in effect."""
        return {"lock_delay_ms": self._delay_ms}

    def folkmoot_load_config(self, config: Mapping[str, int]) -> None:
        """Adopt settings."""
        self._delay_ms = config["lock_delay_ms"]

    def folkmoot_reconfigure(self, context: Context, changes: Changes) -> None:
        """Set the delay for future losses. A running delay keeps its end."""
        config = self.folkmoot_validate(LockMachine, changes)
        context.accept()
        self.folkmoot_load_config(config)

    @property
    def folkmoot_is_delayed(self) -> bool:
        """Whether the delay after a lost holder is running."""
        return self._delayed_until is not None

    def is_empty(self) -> bool:
        """Say whether nobody holds or waits, and no delay runs."""
        if self.folkmoot_is_configured:
            return False
        return self._delayed_until is None and super().is_empty()

    def snapshot(self) -> Any:
        """Return the state, including configured settings."""
        return self.folkmoot_wrap(super().snapshot())

    def restore(self, data: Any) -> None:
        """Load a snapshot."""
        super().restore(self.folkmoot_unwrap(data))

    def state(self) -> Any:
        """Return the delay as well."""
        return [self._delayed_until, super().state()]

    def load(self, data: Any) -> None:
        """Take what `state` gave."""
        self._delayed_until, grants = data
        super().load(grants)
        if self._delayed_until is not None:
            self._grants.size = 0  # a snapshot of 0.1.0 has no size

    def _end_delay(self, context: Context) -> None:
        self._delayed_until = None
        self._grants.size = 1
        self.grant_next(context)
