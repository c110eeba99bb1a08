"""The id generator's replicated half: a counter of the ids that were given out.

Pure: no I/O, no clock, no randomness. `id_generator.py` is the other half.

A cluster that is made from a backup does not know which ids the old one gave out after it, not even
which generators there were. So when it is first used there, each skips as far as the log's index
has moved since it skipped last. That is more than the bump (core/snapshot/new_cluster.py). Ids are
then ahead by the sum of all bumps and no more, like tokens: so one bump serves for both.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Annotated, Any, Self

from folkmoot.core.state.contract.signature import Between
from folkmoot.core.state.machine import Context, command, operates
from folkmoot.primitives.data.counter_machine import CounterMachine

BLOCK_MAX = 1 << 32
Block = Annotated[int, Between(0, BLOCK_MAX)]


class IdGeneratorMachine(CounterMachine):
    """What a counter does that is only added to."""

    type_name = "id_generator"
    can_be_tried = True

    def __init__(self, config: Mapping[str, Any]) -> None:
        super().__init__(config)
        self._epoch = 0
        """The cluster's, when ids were given out last."""
        self._skipped = 0
        """How many it has skipped in all: the index at which it did so last."""

    @command
    def add(self, context: Context, n: Block) -> tuple[int, int]:
        """Give out `n` ids. Returns (the last of them, revision)."""
        skipped = self._skipped if context.epoch == self._epoch else context.index
        answer = super().add(context, skipped - self._skipped + n)
        self._epoch, self._skipped = context.epoch, skipped
        return answer

    @command
    @operates
    def set(self, context: Context, value: int) -> int:
        """Set the last id. Not for whoever may take ids: a lower one gives them out again."""
        return super().set(context, value)

    @command
    @operates
    def compare_and_set(self, context: Context, expected: int, value: int) -> int | None:
        """Likewise, if it is `expected`."""
        return super().compare_and_set(context, expected, value)

    def draft(self, empty: Self, commands: Sequence[tuple[str, list[Any]]]) -> bool:
        """Copy the epoch as well."""
        empty._epoch, empty._skipped = self._epoch, self._skipped
        return super().draft(empty, commands)

    def is_empty(self) -> bool:
        """Say whether it is as new."""
        return not self._epoch and super().is_empty()

    def state(self) -> Any:
        """Return the epoch as well, unless it is the first."""
        return super().state() + ([self._epoch, self._skipped] if self._epoch else [])

    def load(self, data: Any) -> None:
        """Take what `state` gave."""
        value, waiters, *more = data
        super().load([value, waiters])
        self._epoch, self._skipped = more or (0, 0)
