"""The id generator's replicated half: a counter of the ids that were given out.

Pure: no I/O, no clock, no randomness. `id_generator.py` is the other half.

A cluster that is made from a backup does not know which ids the old one gave out after it, not even
which generators there were. So each skips as many as the index of its first entry in the new
cluster, which is more than the bump (core/snapshot/new_cluster.py).
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any, Self

from folkmoot.core.state.machine import Context, command
from folkmoot.primitives.counter_machine import CounterMachine


class IdGeneratorMachine(CounterMachine):
    """What a counter does that is only added to."""

    type_name = "id_generator"
    can_be_tried = True

    def __init__(self, config: Mapping[str, Any]) -> None:
        super().__init__(config)
        self._epoch = 0
        """The cluster's, when ids were given out last."""

    @command
    def add(self, context: Context, n: int) -> tuple[int, int]:
        """Give out `n` ids. Returns (the last of them, revision)."""
        skipped = 0 if context.epoch == self._epoch else context.index
        answer = super().add(context, skipped + n)
        self._epoch = context.epoch
        return answer

    def draft(self, empty: Self, commands: Sequence[tuple[str, list[Any]]]) -> bool:
        """Copy the epoch as well."""
        empty._epoch = self._epoch
        return super().draft(empty, commands)

    def is_empty(self) -> bool:
        """Say whether it is as new."""
        return not self._epoch and super().is_empty()

    def state(self) -> Any:
        """Return the epoch as well, unless it is the first."""
        return [*super().state(), self._epoch] if self._epoch else super().state()

    def load(self, data: Any) -> None:
        """Take what `state` gave."""
        value, waiters, *epoch = data
        super().load([value, waiters])
        self._epoch = epoch[0] if epoch else 0
