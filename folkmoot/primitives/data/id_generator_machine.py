"""The ID generator's state machine: a counter whose value is the last reserved ID.

Pure: no I/O, no clock, no randomness. The proxy is in `id_generator.py`.

The commands, events and invariants are those of `counter_machine.py`, except that `add` cannot
subtract, and setting the value needs admin permission.

A cluster restored from a backup does not know which IDs were issued after the backup, or even which
generators existed. A restore starts a new epoch and advances the log index by a large amount, the
*bump* (core/snapshot/new_cluster.py). On its first `add` in a new epoch, each generator skips as
many IDs as the log index has advanced since its previous skip, which is more than the bump. Each
bump thus advances IDs once, as it does fencing tokens, so the same bump protects both.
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
    """A counter that reserves blocks of IDs, and skips ahead after a restore from backup."""

    type_name = "id_generator"
    can_be_tried = True

    def __init__(self, config: Mapping[str, Any]) -> None:
        super().__init__(config)
        self._epoch = 0
        """The cluster's epoch (its number of restores and recoveries) at the latest `add`."""
        self._skipped = 0
        """The total number of IDs skipped, which equals the log index of the latest skip."""

    @command
    def add(self, context: Context, n: Block) -> tuple[int, int]:
        """Reserve `n` IDs, skipping ahead first in a new epoch. Returns (last ID, revision)."""
        skipped = self._skipped if context.epoch == self._epoch else context.index
        answer = super().add(context, skipped - self._skipped + n)
        self._epoch, self._skipped = context.epoch, skipped
        return answer

    @command
    @operates
    def set(self, context: Context, value: int) -> int:
        """Set the last reserved ID. Only admins may, because a lower value reissues IDs."""
        return super().set(context, value)

    @command
    @operates
    def compare_and_set(self, context: Context, expected: int, value: int) -> int | None:
        """Set the last reserved ID if it equals `expected`. Needs admin permission, like `set`."""
        return super().compare_and_set(context, expected, value)

    def draft(self, empty: Self, commands: Sequence[tuple[str, list[Any]]]) -> bool:
        """Copy the counter, the epoch and the skip count for a transaction's dry run."""
        empty._epoch, empty._skipped = self._epoch, self._skipped
        return super().draft(empty, commands)

    def is_empty(self) -> bool:
        """Return whether the state equals that of a new generator."""
        return not self._epoch and super().is_empty()

    def state(self) -> Any:
        """Return the counter's state, plus the epoch and skip count unless the epoch is 0."""
        return super().state() + ([self._epoch, self._skipped] if self._epoch else [])

    def load(self, data: Any) -> None:
        """Restore the generator from the result of `state`."""
        value, waiters, *more = data
        super().load([value, waiters])
        self._epoch, self._skipped = more or (0, 0)
