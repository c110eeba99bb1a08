"""The list's state machine. Its state is a sequence of encoded values, and the subscriptions.

Pure: no I/O, no clock, no randomness. The proxy is in `list.py`.

    commands   insert(at, values) -> length     set(at, value)     pop(at) -> value     clear()
               remove(value) -> bool
    queries    slice(start, stop) -> [values, length]     index(value) -> position or nil
    events     inserted [at, values]    set [at, value, old]    removed [at, old]    cleared nil

A list never exceeds `LENGTH_MAX` values or `BYTES_MAX` bytes, because it must fit in one snapshot
record and in one response.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from typing import Annotated, Any, Self

from folkmoot.core.errors import LimitExceeded, OutOfBounds
from folkmoot.core.state.contract.signature import INDEX_MAX, Between, Count, Value
from folkmoot.core.state.machine import ITEM_BYTES, Context, QueryContext, command, frees, query
from folkmoot.primitives.watching.subscription_table import WatchedMachine

BYTES_MAX = 1 << 20
"""The maximum total size of a list's encoded values."""
LENGTH_MAX = 10_000
COMPARED = 50
"""The number of value comparisons that count as one unit of work in `context.worked`."""
Position = Annotated[int, Between(-INDEX_MAX, INDEX_MAX)]
"""A zero-based index into the list. Negative indexes count from the end, as in Python."""


class ListMachine(WatchedMachine):
    """A sequence of encoded values.

    - `_size_bytes` is the total size of `_values`.
    """

    type_name = "list"
    can_be_tried = True

    def __init__(self, config: Mapping[str, Any]) -> None:
        super().__init__(config)
        self._values: list[bytes] = []
        self._size_bytes = 0

    @command
    def insert(
        self, context: Context, at: Position | None, values: Annotated[list[Value], Count(1000)]
    ) -> int:
        """Insert values before position `at`, or append if it is None. Returns the new length."""
        size_bytes = sum(map(len, values))
        self._check_limits(len(values), size_bytes)
        # Accept even an empty insertion: a command that is not accepted aborts its transaction.
        context.accept()
        if values:
            length = len(self._values)
            where = length if at is None else min(max(0, at if at >= 0 else length + at), length)
            self._values[where:where] = values
            self._size_bytes += size_bytes
            self.tell(context, "inserted", [where, values])
        return len(self._values)

    @command
    def set(self, context: Context, at: Position, value: Value) -> None:
        """Set the value at a position."""
        where = self._find(at)
        old = self._values[where]
        self._check_limits(0, len(value) - len(old))
        context.accept()
        self._values[where] = value
        self._size_bytes += len(value) - len(old)
        self.tell(context, "set", [where, value, old])

    @command
    @frees
    def pop(self, context: Context, at: Position) -> bytes:
        """Remove the value at a position, and return it."""
        return self._remove(context, self._find(at))

    @command
    @frees
    def remove(self, context: Context, value: bytes) -> bool:
        """Remove the first occurrence of `value`, and return whether there was one."""
        context.worked(len(self._values) // COMPARED)
        if value not in self._values:
            return False
        self._remove(context, self._values.index(value))
        return True

    @command
    @frees
    def clear(self, context: Context) -> None:
        """Remove all values."""
        context.accept()
        if self._values:
            context.folkmoot_note_deletion("clear", len(self._values))
            self._values, self._size_bytes = [], 0
            self.tell(context, "cleared")

    @query
    def slice(self, context: QueryContext, start: int, stop: int) -> tuple[list[bytes], int]:
        """Return (values from `start` to `stop`, the length).

        A negative `start` counts from the end, and selects at most one value.
        """
        if start < 0:
            return self._values[start : start + 1 or None], len(self._values)
        return self._values[start : max(0, stop)], len(self._values)

    @query
    def index(self, context: QueryContext, value: bytes) -> int | None:
        """Return the position of the first occurrence of `value`, or None if there is none."""
        return self._values.index(value) if value in self._values else None

    @property
    def folkmoot_contents(self) -> Iterable[tuple[str, bytes]]:
        """The values, with empty keys, which a restore compares with the size limits."""
        return (("", value) for value in self._values)

    @property
    def folkmoot_count(self) -> int:
        """The number of values, which is recorded if the resource is deleted."""
        return len(self._values)

    @property
    def stored_bytes(self) -> int:
        """The total size of the values, including a fixed overhead for each."""
        return self._size_bytes + ITEM_BYTES * len(self._values)

    def draft(self, empty: Self, commands: Sequence[tuple[str, list[Any]]]) -> bool:
        """Copy the values into `empty` for a transaction's dry run."""
        empty._values, empty._size_bytes = self._values.copy(), self._size_bytes
        return all(name in ("insert", "set", "pop", "remove", "clear") for name, _ in commands)

    def is_empty(self) -> bool:
        """Return whether the list has no values."""
        return not self._values

    def state(self) -> Any:
        """Return the values."""
        return self._values

    def load(self, data: Any) -> None:
        """Restore the values from the result of `state`."""
        self._values = data
        self._size_bytes = sum(map(len, data))

    def _find(self, at: int) -> int:
        length = len(self._values)
        if not -length <= at < length:
            raise OutOfBounds(f"there is no position {at} in a list of {length}", length)
        return at % length

    def _remove(self, context: Context, at: int) -> bytes:
        context.accept()
        value = self._values.pop(at)
        self._size_bytes -= len(value)
        self.tell(context, "removed", [at, value])
        return value

    def _check_limits(self, count: int, size_bytes: int) -> None:
        if len(self._values) + count > LENGTH_MAX or self._size_bytes + size_bytes > BYTES_MAX:
            raise LimitExceeded(
                f"a list has at most {LENGTH_MAX} values and {BYTES_MAX} bytes: use a map, a queue "
                "or a topic for more"
            )
