"""The latch's state machine.

Pure: no I/O, no clock, no randomness. `latch.py` is the client side.

The first command that includes a `total` sets the initial count. Clients can count down or wait
before that, so they can start in any order.

    state      the total if known, the amount counted down, the idempotency keys, and the waiters
    commands   count_down(n, key, total) -> the remaining count, or nil if the total is unknown
               wait(request, total) -> [0, revision], or nil if the caller has to wait
               reset(total)     withdraw(request)
    queries    describe()
    events     changed, with the remaining count    to watchers
               done [request, 0]                    to waiters

Invariants: there are no waiters while the remaining count is 0, and only `reset` changes a total
that has been set.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Annotated, Any, Self

from folkmoot.core.errors import ConditionFailed, LimitExceeded
from folkmoot.core.state.contract.signature import Between, Key, Request
from folkmoot.core.state.machine import ITEM_BYTES, Context, QueryContext, command, query
from folkmoot.primitives.base.waiting_machine import WaitersState, WaitingMachine

COUNT_MAX = 1 << 53
KEYS_MAX = 10_000
"""The most idempotency keys of one latch. They must all fit in one snapshot record."""
Count = Annotated[int, Between(0, COUNT_MAX)]


class LatchState(WaitersState):
    """The result of a latch's `describe` query."""

    count: int | None
    done: int


class LatchMachine(WaitingMachine):
    """The replicated state of one latch.

    - `_done` is at least the number of `_keys`.
    """

    type_name = "latch"
    can_be_tried = True

    def __init__(self, config: Mapping[str, Any]) -> None:
        super().__init__(config)
        self._total: int | None = None
        self._done = 0
        self._keys: dict[str, None] = {}
        self._keys_bytes = 0

    @command
    def count_down(
        self, context: Context, n: Count = 1, key: Key = "", total: Count | None = None
    ) -> int | None:
        """Count down by `n`, unless `key` was already counted.

        Return the remaining count, or None if the total is not known yet.
        """
        self._check(total)
        if key and key in self._keys:
            n = 0
        elif key and len(self._keys) >= KEYS_MAX:
            raise LimitExceeded(f"{KEYS_MAX} keys were counted: count more without keys")
        context.accept()  # even for a repeated key, so that an enclosing transaction proceeds
        if n or self._is_news(total):
            if key and n:
                self._keys[key] = None
                self._keys_bytes += _bytes_of(key)
            self._done = min(self._done + n, COUNT_MAX)
            self._changed(context, total)
        return self._rest()

    @command
    def reset(self, context: Context, total: Count) -> None:
        """Restart the countdown from `total`, and forget the counted keys."""
        # Accept even if nothing changes, or an enclosing transaction would count as refused.
        context.accept()
        if (self._total, self._done) != (total, 0):
            self._total, self._done, self._keys, self._keys_bytes = total, 0, {}, 0
            self._changed(context, None)

    @command
    def wait(
        self, context: Context, request: Request, total: Count | None = None
    ) -> tuple[int, int] | None:
        """Complete the request now if the remaining count is 0, or else keep it waiting."""
        self._check(total)
        rest = self._rest() if self._total is not None else _rest(total, self._done)
        is_news = self._is_news(total)
        if rest != 0:
            self.let_wait(context, request)
        elif is_news:
            context.accept()
        if is_news:
            self._changed(context, total)
        return self.answer_now(context, request, 0) if rest == 0 else None

    @query
    def describe(self, context: QueryContext) -> LatchState:
        """Return the remaining count, the amount counted down, and the waiters."""
        return {
            "count": self._rest(),
            "done": self._done,
            **self.waiters(context),
        }

    def draft(self, empty: Self, commands: Sequence[tuple[str, list[Any]]]) -> bool:
        """Copy the counts into `empty` for a transaction's dry run. Return whether that suffices.

        All keys are copied, because their number decides whether one more is allowed.
        """
        empty._total, empty._done, empty._keys = self._total, self._done, self._keys.copy()
        return all(name == "count_down" for name, _ in commands)

    @property
    def stored_bytes(self) -> int:
        """The size of the idempotency keys."""
        return self._keys_bytes

    def is_empty(self) -> bool:
        """Return whether the latch has no total, has not been counted down, and has no waiters."""
        return self._total is None and not self._done and not self._waits

    def state(self) -> Any:
        """Return the total, the amount counted down, the keys and the waiters."""
        return [self._total, self._done, list(self._keys), *self.waits()]

    def load(self, data: Any) -> None:
        """Load the result of `state()`."""
        self._total, self._done, keys, *waits = data
        self._keys, self._keys_bytes = dict.fromkeys(keys), sum(map(_bytes_of, keys))
        self.load_waits(waits)

    def _rest(self) -> int | None:
        return _rest(self._total, self._done)

    def _is_news(self, total: int | None) -> bool:
        return self._total is None and total is not None

    def _check(self, total: int | None) -> None:
        if None not in (total, self._total) and total != self._total:
            raise ConditionFailed(
                f"it counts {self._total} in all, not {total}: was it used before? Take another "
                f"name for each time, or reset({total}) it first",
            )

    def _changed(self, context: Context, total: int | None) -> None:
        if self._total is None:
            self._total = total
        rest = self._rest()
        self.tell(context, "changed", rest)
        if rest == 0:
            self.answer_all(context, 0)


def _bytes_of(key: str) -> int:
    return ITEM_BYTES + len(key.encode())


def _rest(total: int | None, done: int) -> int | None:
    return None if total is None else max(0, total - done)
