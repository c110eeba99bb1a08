"""The latch's replicated half: how much was counted, of how much, and who waits for the rest.

Pure: no I/O, no clock, no randomness. `latch.py` is the other half.

Who counts and who waits need not know of each other, nor come in an order: the total is what the
first command says that has one. It may come last.

    commands   count_down(n, key, total) -> the rest, or nil while the total is not known
               wait(request, total) -> [0, revision], or nil     reset(total)
    queries    describe()
    events     changed REST              to subscribers; who waited: see `base/waiting_machine.py`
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
"""Keys that one latch counts; all of them are one record of a compaction."""
Count = Annotated[int, Between(0, COUNT_MAX)]


class LatchState(WaitersState):
    """The answer of a latch's `describe`."""

    count: int | None
    done: int


class LatchMachine(WaitingMachine):
    """Nobody waits while as much is counted as there is in all.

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
        """Count `n`, or 1 for a key that was not counted. Returns the rest."""
        self._check(total)
        if key and key in self._keys:
            n = 0
        elif key and len(self._keys) >= KEYS_MAX:
            raise LimitExceeded(f"{KEYS_MAX} keys were counted: count more without keys")
        context.accept()  # also a key that comes again: its transaction is to go on
        if n or self._is_news(total):
            if key and n:
                self._keys[key] = None
                self._keys_bytes += _bytes_of(key)
            self._done = min(self._done + n, COUNT_MAX)
            self._changed(context, total)
        return self._rest()

    @command
    def reset(self, context: Context, total: Count) -> None:
        """Count anew, and up to so much."""
        context.accept()  # it has no condition, so it refuses no transaction
        if (self._total, self._done) != (total, 0):
            self._total, self._done, self._keys, self._keys_bytes = total, 0, {}, 0
            self._changed(context, None)

    @command
    def wait(
        self, context: Context, request: Request, total: Count | None = None
    ) -> tuple[int, int] | None:
        """Wait until all is counted."""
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
        """Return the rest, what was counted, and who waits."""
        return {
            "count": self._rest(),
            "done": self._done,
            **self.waiters(context),
        }

    def draft(self, empty: Self, commands: Sequence[tuple[str, list[Any]]]) -> bool:
        """Copy what was counted: all keys, since their number decides whether one more fits."""
        empty._total, empty._done, empty._keys = self._total, self._done, self._keys.copy()
        return all(name == "count_down" for name, _ in commands)

    @property
    def stored_bytes(self) -> int:
        """What the keys take."""
        return self._keys_bytes

    def is_empty(self) -> bool:
        """Say whether nothing was counted or said, and nobody waits."""
        return self._total is None and not self._done and not self._waits

    def state(self) -> Any:
        """Return what was counted, and who waits."""
        return [self._total, self._done, list(self._keys), *self.waits()]

    def load(self, data: Any) -> None:
        """Take what `state` gave."""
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
